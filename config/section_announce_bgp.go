package config

import (
	"net/netip"
	"strconv"
	"strings"
)

// BGPSettings announces VIPs to routers.
type BGPSettings struct {
	// AS number of this node.
	AS uint32 `yaml:"as" need:"true" range:"1..4294967294"`
	// Routers that get a route for each VIP while this node is ready. lbd accepts no routes from them.
	Peers []BGPPeer `yaml:"peers" need:"true" range:"1..16"`
}

// BGPPeer is a router.
type BGPPeer struct {
	// IP address of the router. lbd connects to its port 179, and listens on no port itself.
	Address netip.Addr `yaml:"address" need:"true"`
	// AS number of the router.
	AS uint32 `yaml:"as" need:"true" range:"1..4294967294"`
	// File with the password of the session (TCP MD5, RFC 2385), which the router has as well.
	PasswordFile string `yaml:"password_file"`
	// Detect failures within a second by BFD, which the router must support. Without it, a router
	// sends traffic to a dead node for up to 90 s.
	BFD bool `yaml:"bfd"`
	// Communities of the routes, such as `65000:100` or `65000:1:2`.
	Communities []string `yaml:"communities" range:"0..32"`
	// Set this if the router is more than one hop away.
	Multihop bool `yaml:"multihop"`
	// Address of this node for the session. Default: selected by the kernel.
	Source netip.Addr `yaml:"source"`
}

func (v *validator) bgp(b *BGPSettings) {
	seen := map[netip.Addr]bool{}
	for i := range b.Peers {
		p := &b.Peers[i]
		switch {
		case !p.Address.IsValid(): // reported
			continue
		case p.Address.IsUnspecified() || p.Address.IsMulticast():
			v.errorf(&p.Address, CodeAddress, "", "%s is not the address of a router", p.Address)
		case seen[p.Address]:
			v.errorf(&p.Address, CodeAddress, "remove one of them", "the router %s is listed twice", p.Address)
		case p.Source.IsValid() && p.Source.Is4() != p.Address.Is4():
			v.errorf(&p.Source, CodeAddress, "use an address of the same family", "%s cannot be the source of a session with %s", p.Source, p.Address)
		}
		seen[p.Address] = true
		if p.PasswordFile != "" {
			v.absolute(&p.PasswordFile)
		}
		for j := range p.Communities {
			v.community(&p.Communities[j])
		}
	}
}

// community checks a community (RFC 1997) or a large one (RFC 8092).
func (v *validator) community(text *string) {
	parts, bits := strings.Split(*text, ":"), 16
	if len(parts) == 3 {
		bits = 32
	}
	valid := len(parts) == 2 || len(parts) == 3
	for _, part := range parts {
		_, err := strconv.ParseUint(part, 10, bits)
		valid = valid && err == nil
	}
	if !valid {
		v.errorf(text, CodeText, "write two numbers up to 65535, such as 65000:100, or three up to 4294967295", "%q is not a community", *text)
	}
}

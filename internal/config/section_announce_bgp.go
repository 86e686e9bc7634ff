package config

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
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
	// IP address of the router. lbd connects to port 179 on the router, and does not listen for BGP itself.
	Address netip.Addr `yaml:"address"`
	// Interface with a link to the router, instead of `address` (unnumbered BGP). lbd finds the link-local
	// IPv6 address of the router, and announces IPv4 VIPs with an IPv6 next hop (RFC 8950).
	Interface string `yaml:"interface"`
	// AS number of the router.
	AS uint32 `yaml:"as" need:"true" range:"1..4294967294"`
	// File with the session's password (TCP MD5, RFC 2385). The router needs the same password.
	PasswordFile string `yaml:"password_file"`
	// Detect failures within 1.5 s with BFD, which the router must support. Without it, a router sends traffic to a
	// dead node for up to 90 s.
	BFD bool `yaml:"bfd"`
	// Time between two BFD packets. The router may ask for a longer one.
	BFDInterval time.Duration `yaml:"bfd_interval" default:"300ms" range:"50ms..5s"`
	// Number of intervals without a BFD packet after which the router removes the routes. For example, with a value of
	// 5, lbd can stall for 4 intervals without losing its routes.
	BFDMultiplier int `yaml:"bfd_multiplier" default:"5" range:"2..255"`
	// BGP communities to attach to the routes, such as `65000:100` or `65000:1:2`.
	Communities []string `yaml:"communities" range:"0..32"`
	// Set this if the router is more than one hop away.
	Multihop bool `yaml:"multihop"`
	// Source address of this node in the session. Default: selected by the kernel.
	Source netip.Addr `yaml:"source"`
	// VIPs to announce to this router, as addresses or networks. Default: all.
	VIPs []string `yaml:"vips" range:"1..256"`
}

// Name identifies a router by its interface or its address.
func (p BGPPeer) Name() string {
	if p.Interface != "" {
		return p.Interface
	}
	return p.Address.String()
}

// Selects reports whether the router gets the route to a VIP.
func (p BGPPeer) Selects(vip netip.Addr) bool {
	return len(p.VIPs) == 0 || slices.ContainsFunc(p.VIPs, func(text string) bool { return addressOrNetwork(text).Contains(vip) })
}

// addressOrNetwork parses an address or a network. It returns the zero Prefix if the text is neither.
func addressOrNetwork(text string) netip.Prefix {
	if a, err := netip.ParseAddr(text); err == nil {
		return plainPrefix(netip.PrefixFrom(a, a.BitLen()))
	}
	p, _ := netip.ParsePrefix(text)
	return plainPrefix(p)
}

// links returns the local interfaces that lead to the routers. It returns nil if any router is configured by its
// address, because that router's interface is unknown.
func (b *BGPSettings) links() (all []string) {
	for _, p := range b.Peers {
		if p.Interface == "" {
			return nil
		}
		all = append(all, p.Interface)
	}
	return all
}

func (v *validator) bgp(b *BGPSettings) {
	seen := map[string]bool{}
	for i := range b.Peers {
		p := &b.Peers[i]
		switch {
		case v.has(&p.Interface):
			v.unnumbered(p, seen[p.Name()])
		case !v.has(&p.Address):
			v.errorf(p, CodeMissing, "add address, or interface for unnumbered BGP", "address is missing")
			continue
		case !p.Address.IsValid(): // the decoder has reported the error
			continue
		case p.Address.IsUnspecified() || p.Address.IsMulticast():
			v.errorf(&p.Address, CodeAddress, "", "%s is not the address of a router", p.Address)
		case seen[p.Name()]:
			v.errorf(&p.Address, CodeAddress, "remove one of them", "the router %s is listed twice", p.Address)
		case p.Source.IsValid() && p.Source.Is4() != p.Address.Is4():
			v.errorf(&p.Source, CodeAddress, "use an address of the same family",
				"%s cannot be the source of a session with %s", p.Source, p.Address)
		}
		seen[p.Name()] = true
		for j, text := range p.VIPs {
			if n := addressOrNetwork(text); !n.IsValid() || n != n.Masked() {
				v.errorf(&p.VIPs[j], CodeNetwork, "such as 192.0.2.10 or 192.0.2.0/24", "%q is neither an address nor a network", text)
			}
		}
		if p.PasswordFile != "" {
			v.absolute(&p.PasswordFile)
		}
		for j := range p.Communities {
			v.community(&p.Communities[j])
		}
	}
}

// unnumbered checks a router that is named by an interface.
func (v *validator) unnumbered(p *BGPPeer, twice bool) {
	v.interfaceName(&p.Interface)
	switch {
	case v.has(&p.Address):
		v.errorf(&p.Address, CodeAddress, "remove one; a link-local address is written fe80::1%eth0",
			"a router takes either an address or an interface, not both")
	case twice:
		v.errorf(&p.Interface, CodeAddress, "remove one of them", "the router at %s is listed twice", p.Interface)
	case v.has(&p.Source):
		v.errorf(&p.Source, CodeAddress, "remove source", "a session on an interface always uses its link-local address")
	case p.Multihop:
		v.errorf(&p.Multihop, CodeAddress, "remove multihop", "a router on an interface is always one hop away")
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
		v.errorf(text, CodeText, "write two numbers up to 65535, such as 65000:100, or three up to 4294967295",
			"%q is not a community", *text)
	}
}

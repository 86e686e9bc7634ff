package bgp

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
)

// hops returns the next hops to which the router should send packets for IPv4 and IPv6 VIPs. A result is the zero
// address if that family has no next hop.
func (p *peer) hops(local netip.Addr, s *Session) (ipv4, ipv6 netip.Addr) {
	ipv4, ipv6 = p.speaker.nextHops(local)
	// An unnumbered session prefers its link-local address as the next hop, because the router may have no route to the
	// interface's other addresses.
	unnumbered := p.config.Interface != ""
	if local.Is6() && local.IsLinkLocalUnicast() && (unnumbered || !ipv6.IsValid()) {
		ipv6 = local.WithZone("")
	}
	if s.ExtendedHop && (unnumbered || !ipv4.IsValid()) {
		ipv4 = ipv6
	}
	return ipv4, ipv6
}

// nextHops finds the interface that has the session's local address, and picks the next hops from that interface's
// addresses.
func nextHops(local netip.Addr) (ipv4, ipv6 netip.Addr) {
	interfaces, _ := net.Interfaces() // if the listing fails, only the local address is a next hop
	for _, i := range interfaces {
		// Match the zone as well as the address, because all VLANs on a network card share one link-local address.
		if local.Zone() != "" && local.Zone() != i.Name {
			continue
		}
		if all := addressesOf(&i); slices.Contains(all, local.WithZone("")) {
			return chooseHops(local, all, i.Flags&net.FlagLoopback != 0)
		}
	}
	return chooseHops(local, nil, false)
}

// chooseHops picks one IPv4 and one IPv6 next hop. It takes the first suitable address of each family, and tries the
// session's local address before the others.
//
// Global unicast addresses are always suitable. A link-local IPv4 address is suitable if it is the session's own
// address, or if it is on a non-loopback interface.
func chooseHops(local netip.Addr, others []netip.Addr, loopback bool) (ipv4, ipv6 netip.Addr) {
	for _, a := range append([]netip.Addr{local}, others...) {
		switch {
		case a.Is4() && (a.IsGlobalUnicast() || a.IsLinkLocalUnicast() && (!loopback || a == local)):
			ipv4 = cmp.Or(ipv4, a)
		case a.Is6() && a.IsGlobalUnicast():
			ipv6 = cmp.Or(ipv6, a)
		}
	}
	return ipv4, ipv6
}

func addressesOf(i *net.Interface) (all []netip.Addr) {
	addresses, _ := i.Addrs() // an interface that is gone has no addresses
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p.Addr())
		}
	}
	return all
}

// missingHop explains why a router gets no routes of a family.
func (p *peer) missingHop(family string, s *Session) api.Problem {
	problem := api.Problem{Subject: p.subject(),
		Text: "gets no routes to " + family + " VIPs, because the interface of the session has no " + family + " address that it can reach",
		Do: "add an " + family +
			" address to this interface, or set `source` to an address on another interface; the router uses it as the next hop"}
	const extend = "enable extended next hops (RFC 8950) for this neighbor on the router " +
		"(FRR: capability extended-nexthop; BIRD: extended next hop on)"
	switch {
	case p.config.Interface != "":
		problem.Do = extend
	case family == "IPv4" && s.OverIPv6 && !s.ExtendedHop:
		problem.Do = "add an IPv4 address to this interface, or " + extend
	}
	return problem
}

package l4

import (
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/bpf"
)

// routeReplies tells the NAT program which interface leads to a VIP's clients.
//
// The program can look up routes only if the host has IP forwarding on. Otherwise it replies on the interface where the
// client's packet arrived. That is the wrong interface if a peer has tunnelled the packet over a private network
// between the nodes.
func (d *Datapath) routeReplies(s *bpf.NATService, vip netip.Addr) {
	var tunnel netlink.Link
	for index := range d.tunnels {
		tunnel = d.host.At(index)
	}
	// Override the interface only if exactly one leads to the peers. If several do, assume that they are uplinks, which
	// lead to the clients too.
	if tunnel == nil || len(d.tunnels) > 1 {
		return
	}
	clients := d.interfaceToClients(vip, tunnel)
	if clients == tunnel {
		return
	}
	// Find the subnet of the tunnel's interface. If it has none, use a prefix that contains only the VIP, and so
	// matches no client.
	network := netip.PrefixFrom(vip, vip.BitLen())
	for _, p := range d.host.Addresses(tunnel) {
		if p.Addr().Is4() == vip.Is4() && p.Addr().IsGlobalUnicast() {
			network = p
			break
		}
	}
	s.Tunnel, s.Clients = uint32(tunnel.Attrs().Index), uint32(clients.Attrs().Index)
	s.Network, s.Mask = bpf.AddressOf(network.Addr()), bpf.Address(net.CIDRMask(128-vip.BitLen()+network.Bits(), 128))
}

// These addresses are used to look up the default routes. They are reserved for benchmarks (RFC 2544, RFC 5180), so no
// more specific route should match them.
var (
	remote4 = netip.MustParseAddr("198.19.255.254")
	remote6 = netip.MustParseAddr("2001:2::1")
)

// interfaceToClients returns the interface on which a VIP's clients arrive. It prefers the interface in the VIP's
// subnet, then the interface of the default route, and then any interface other than the tunnel's.
func (d *Datapath) interfaceToClients(vip netip.Addr, tunnel netlink.Link) netlink.Link {
	var candidates []netlink.Link
	routed := routedAt(d.host, d.inlets())
	for _, l := range d.host.Links {
		if routed[l.Attrs().Index] {
			candidates = append(candidates, l)
		}
	}
	for _, l := range candidates {
		if _, contains := d.host.Network(l, vip); contains {
			return l
		}
	}
	remote := remote6
	if vip.Is4() {
		remote = remote4
	}
	clients := d.clientInterfaces()
	for _, l := range d.interfacesTo(remote) {
		if slices.Contains(candidates, l) && (l != tunnel || slices.Contains(clients, l)) {
			return l
		}
	}
	for _, l := range clients {
		if l != tunnel && len(d.host.Addresses(l)) > 0 && !slices.Contains(d.host.Below(tunnel), l) {
			return l
		}
	}
	return tunnel
}

package l4

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/netdev"
)

// An inlet is an interface at which packets from clients or peers arrive. The Report has an entry for each inlet.
type inlet struct {
	name       string       // as configured, so it may be an alternative name
	link       netlink.Link // nil if the interface does not exist
	named      bool         // listed in Options.Interfaces, not added automatically
	toBackends bool         // only backends and their agents send packets here
	forNAT     bool         // one of the natCards, and nothing else
}

// inlets returns the interfaces whose packets the XDP program must see:
//   - the configured interfaces
//   - those that announce VIPs, or lead to routers
//   - those that carry the tunnel between nodes
//   - those on which backends answer searches (see search.go)
//   - those on which XDP translates the replies of backends (see nat_cards.go)
func (d *Datapath) inlets() (all []inlet) {
	if len(d.options.Interfaces)+len(d.uplinks) == 0 {
		return nil
	}
	names := slices.Concat(d.clientNames(), d.tunnelInterfaces())
	needed := slices.Concat(names, d.searchInterfaces())
	for i, name := range slices.Concat(needed, d.natCardNames()) {
		in := inlet{name, d.host.Named(name), i < len(d.options.Interfaces), i >= len(names), i >= len(needed)}
		if !slices.ContainsFunc(all, func(o inlet) bool { return o.name == name || !in.named && in.link != nil && o.link == in.link }) {
			all = append(all, in)
		}
	}
	return all
}

// tunnelInterfaces returns the names of the interfaces on which tunnel packets arrive. Normally this is the interface
// with the node's address. If the address is on lo, the packets arrive on the interfaces that lead to the peers.
//
// An interface can lose its addresses and routes while its link is down, and would then no longer be found. So the
// interfaces found by earlier calls are remembered.
func (d *Datapath) tunnelInterfaces() []string {
	if !d.options.Clustered {
		return nil
	}
	maps.DeleteFunc(d.tunnels, func(index int, _ bool) bool { return d.host.At(index) == nil })
	if l := d.host.Holder(d.planner.address); l != nil {
		d.tunnels = map[int]bool{l.Attrs().Index: true}
	} else if d.hasAddress(d.planner.address) {
		for _, peer := range d.otherPeers() {
			for _, l := range d.interfacesTo(peer) {
				d.tunnels[l.Attrs().Index] = true
			}
		}
	}
	var names []string
	for _, index := range slices.Sorted(maps.Keys(d.tunnels)) {
		names = append(names, d.host.At(index).Attrs().Name)
	}
	return names
}

func (d *Datapath) hasAddress(address netip.Addr) bool {
	return slices.ContainsFunc(d.host.Links, func(l netlink.Link) bool {
		return slices.ContainsFunc(d.host.Addresses(l), func(p netip.Prefix) bool { return p.Addr() == address })
	})
}

// interfacesTo returns the Ethernet interfaces of all next hops of the route to an address.
func (d *Datapath) interfacesTo(address netip.Addr) (links []netlink.Link) {
	options := &netlink.RouteGetOptions{FIBMatch: true, OifIndex: d.upkeep.vrf}
	// On error, such as no route, the list is empty.
	routes, _ := d.network.RouteGetWithOptions(address.AsSlice(), options)
	for _, r := range routes {
		for _, hop := range append(r.MultiPath, &netlink.NexthopInfo{LinkIndex: r.LinkIndex}) {
			if l := d.host.At(hop.LinkIndex); l != nil && netdev.IsEthernet(l) {
				links = append(links, l)
			}
		}
	}
	return links
}

// clientInterfaces returns the interfaces on which the kernel's IP stack receives client packets. For example, if a
// bond's port is configured, it returns the bond.
func (d *Datapath) clientInterfaces() (links []netlink.Link) {
	for _, name := range slices.Concat(d.options.Announce, d.clientNames()) {
		if l := d.host.Named(name); l != nil && !slices.Contains(links, d.host.Top(l)) {
			links = append(links, d.host.Top(l))
		}
	}
	return links
}

// readHost updates the snapshot of the interfaces. After an error, the previous snapshot is kept.
func (d *Datapath) readHost() error {
	host, err := netdev.Read(d.network)
	if err == nil {
		d.host = host
	}
	return err
}

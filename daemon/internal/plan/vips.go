package plan

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// A VIP is partially deployed while it is configured on only some members. The other members could not serve its
// connections, so each node keeps the new connections that it receives, instead of forwarding them by row.
//
// This carries a risk. Other nodes cannot find such a connection until it is published as a pinned flow. If the router
// sends its packets to another node before then, the connection breaks. So a VIP must not count as partially deployed
// just because gossip is slow.

// MarkVIPs marks the VIPs whose new connections stay on the receiving node.
func MarkVIPs(f Observed, withdrawn []steering.VIP, s *steering.Steering) (notes []string) {
	notes = planFailover(f, withdrawn, s)
	lack := missingAt(f, s.VIPs)
	for _, v := range s.VIPs {
		switch {
		case slices.Contains(withdrawn, v): // no mark is needed, because this node takes no new connections
		case f.Withdrawal.LocalOnly: // add no note, because the status already reports this
			s.LocalOnly = append(s.LocalOnly, v)
		case lack[v] != nil && !slices.Contains(f.AddedVIPs, v):
			s.LocalOnly = append(s.LocalOnly, v)
			notes = append(notes,
				fmt.Sprintf("VIP %s is not configured on %s, so each node serves the new connections that it receives",
					v, strings.Join(lack[v], ", ")))
		case slices.Contains(f.RecentlyLocalOnly, v):
			s.RecentlyLocalOnly = append(s.RecentlyLocalOnly, v)
		}
	}
	return notes
}

// missingAt maps each VIP to the live members that lack it. A member that has published no record is joining, and is
// assumed to have all VIPs.
func missingAt(f Observed, vips []steering.VIP) map[steering.VIP][]string {
	found := map[steering.VIP][]string{}
	for _, p := range f.Peers {
		served, published := f.Served[p.Name]
		if p.Self || !p.Listed || !p.State.Serves() || !published {
			continue
		}
		for _, v := range vips {
			if !slices.Contains(served, v) {
				found[v] = append(found[v], p.Name)
			}
		}
	}
	return found
}

// announced returns the VIPs to announce to routers. The result is empty while the node is starting or draining, just
// as /readyz fails then. A withdrawn node keeps the VIPs that no other node serves.
func announced(f Observed, d Desired) []netip.Addr {
	switch {
	case !d.Ready || d.State.Draining || AwaitsJoin(f.Epochs, f.Config.Node.Name):
		return nil
	case f.Withdrawal.Withdrawn:
		return slices.DeleteFunc(slices.Clone(d.Servable), func(a netip.Addr) bool { return !slices.Contains(f.Withdrawal.Kept, a) })
	}
	return d.Servable
}

// servable returns the sorted VIP addresses at which at least one listener or service can serve. A single listener or
// service is enough, because an IP route covers all ports of the address. Services count only if the XDP program is
// attached.
func servable(f Observed) (all []netip.Addr) {
	for _, l := range f.Config.Listeners {
		if _, drains := f.Overrides.Listeners[l.Name]; !drains && !IsLocal(l.Bind.Addr(), f.Addresses) {
			all = append(all, l.Bind.Addr())
		}
	}
	for _, s := range f.Config.Services {
		if a := s.Bind.Addr(); f.forwards() && !IsLocal(a, f.Addresses) {
			all = append(all, a)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// DeadPeers returns the members that answer neither gossip nor heartbeats. Such members are assumed to have no
// connections left.
func DeadPeers(f Observed) (names, notes []string) {
	for _, p := range f.Peers {
		if p.Self || p.State.Serves() {
			continue
		}
		if slices.Contains(f.Silent, p.Address) {
			names = append(names, p.Name)
			if slices.Contains(f.CutOff, p.Address) {
				notes = append(notes,
					fmt.Sprintf("node %s is cut off and may be alive, so segments of unknown connections are dropped, not reset", p.Name))
			}
		} else if f.Clustered && ListedEver(f.Epochs, p.Name) && f.Fastpath != "off" && p.State == api.PeerDead {
			notes = append(notes,
				fmt.Sprintf("node %s does not answer gossip, but its fast path responds, so it keeps its open connections", p.Name))
		}
	}
	return names, notes
}

// AwaitsJoin reports whether the node knows of a cluster that it has not joined yet. Such a node cannot forward packets
// to the members, because they would drop the packets.
func AwaitsJoin(epochs []steering.Epoch, name string) bool {
	return len(epochs) > 0 && !ListedEver(epochs, name)
}

// ListedEver reports whether one of the epochs has a member with this name.
func ListedEver(epochs []steering.Epoch, name string) bool {
	return slices.ContainsFunc(epochs, func(e steering.Epoch) bool {
		return slices.ContainsFunc(e.Members, func(m steering.Member) bool { return m.Name == name })
	})
}

// ownAndRouters returns the addresses that the node uses for gossip and BGP, and those of its numbered routers.
func ownAndRouters(c *config.Config) (own, routers []netip.Addr) {
	if c.Cluster != nil {
		own = append(own, c.Cluster.Bind.Addr())
	}
	if c.Announce.BGP != nil {
		for _, p := range c.Announce.BGP.Peers {
			own, routers = append(own, p.Source), append(routers, p.Address)
		}
	}
	isUnset := func(a netip.Addr) bool { return !a.IsValid() }
	return slices.DeleteFunc(own, isUnset), slices.DeleteFunc(routers, isUnset)
}

// wildcards returns the listeners that bind all addresses.
func wildcards(c *config.Config) (all []steering.VIP) {
	for _, l := range c.Listeners {
		if l.Bind.Addr().IsUnspecified() && l.Bind.Port() != 0 {
			all = append(all, vipsOf(l)...)
		}
	}
	return all
}

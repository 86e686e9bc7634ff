package plan

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// Draining a listener closes only one port of a VIP. An IP route covers the whole address, so the router keeps sending
// that port's packets to this node. The node still serves its established connections. It forwards new connections to
// other members that serve the VIP, and uses a separate set of rows to choose among them.
//
// When the drain is cancelled, the forwarded connections are still open on those members. So for a while, the node
// keeps forwarding segments that match none of its own connections. It can stop once the members have published their
// connections as pinned flows.

// planFailover selects the VIPs whose new connections go to other members, and the members that receive those
// connections. Each of these members must serve all of the selected VIPs.
func planFailover(f Observed, withdrawn []steering.VIP, s *steering.Steering) (notes []string) {
	var to []string
	first := true
	may := func(v steering.VIP) bool {
		serve := failoverNodes(f, v)
		if !first {
			serve = slices.DeleteFunc(serve, func(name string) bool { return !slices.Contains(to, name) })
		}
		if len(serve) == 0 {
			return false
		}
		to, first = serve, false
		return true
	}
	for _, v := range s.VIPs {
		if !slices.Contains(withdrawn, v) {
			continue
		}
		if may(v) {
			s.Withdrawn = append(s.Withdrawn, v)
		} else {
			notes = append(notes, fmt.Sprintf("VIP %s drains on this node and no other node serves it, so new connections are rejected", v))
		}
	}
	for _, v := range s.VIPs {
		if slices.Contains(f.RecentlyWithdrawn, v) && !slices.Contains(withdrawn, v) && may(v) {
			s.RecentlyWithdrawn = append(s.RecentlyWithdrawn, v)
		}
	}
	s.FailoverTo = to
	return notes
}

// failoverNodes returns the other members that serve a VIP. If a member's VIPs are unknown, it is assumed to serve them
// all. This happens in two cases:
//   - The member is starting, and has not published its VIPs yet.
//   - This supervisor is new, and gossip has not reported the member yet. Connections that the previous supervisor
//     forwarded to the member must keep going there.
func failoverNodes(f Observed, v steering.VIP) (names []string) {
	for _, p := range f.Peers {
		served, published := f.Served[p.Name]
		if !p.Self && p.Listed && p.State.Serves() && p.Weight > 0 && (!published || slices.Contains(served, v)) {
			names = append(names, p.Name)
		}
	}
	for _, m := range CurrentMembers(f.Epochs) {
		if m.Weight > 0 && !slices.ContainsFunc(f.Peers, func(p api.Peer) bool { return p.Name == m.Name }) {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// CurrentMembers returns the members of the newest epoch, or nil without one.
func CurrentMembers(epochs []steering.Epoch) []steering.Member {
	if len(epochs) == 0 {
		return nil
	}
	return epochs[0].Members
}

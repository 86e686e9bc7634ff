package node

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
)

// spreadTime is how long peers count as having a VIP that is new in the cluster. Until a
// peer has it, connections of its rows fail to open, as they did before the change.
const spreadTime = 2 * time.Second

// vipsTopic has the VIPs that a node serves.
var vipsTopic = gossip.Topic[[]steering.VIP]{Spec: gossip.VIPs}

// publishVIPs publishes the VIPs that this node serves. A node that is neither ready nor a
// member has no record, because the epoch in which it joins may reach peers before its next one.
func (n *Node) publishVIPs(d plan.Desired) {
	vips := []steering.VIP{} // an empty list is published as well
	if d.Ready {
		for _, v := range d.Steering.VIPs {
			if !slices.Contains(d.Withdrawn, v) {
				vips = append(vips, v)
			}
		}
	} else {
		vips = append(vips, plan.NATVIPs(d.Steering.Services)...) // they need no worker
	}
	var err error
	if d.Ready || isMember(d.Steering) {
		err = vipsTopic.Publish(n.o.Cluster, vips)
	} else {
		err = vipsTopic.Withdraw(n.o.Cluster)
	}
	if err != nil {
		n.log.Warn("publish the VIPs of this node", "err", err)
	}
}

func isMember(s steering.Steering) bool {
	return slices.ContainsFunc(plan.CurrentMembers(s.Epochs), func(m steering.Member) bool { return m.Name == s.Self })
}

// vipSpread tracks the VIPs that are new in the cluster, while their configuration reaches all nodes.
type vipSpread struct {
	known map[steering.VIP]bool // of all nodes at the last reconcile
	added expiringSet[steering.VIP]
}

// note starts spreadTime for the VIPs that no node had at the last call, and reports
// whether there are any. A VIP that a peer has served for longer has clients, whose connections
// must not go to nodes that lack it.
func (s *vipSpread) note(now time.Time, own []steering.VIP, served map[string][]steering.VIP) (added bool) {
	before := s.known
	s.known = make(map[steering.VIP]bool, len(before))
	for _, vips := range append(slices.Collect(maps.Values(served)), own) {
		for _, v := range vips {
			s.known[v] = true
			if before != nil && !before[v] {
				added = s.added.keep(now.Add(spreadTime), v) || added
			}
		}
	}
	return added
}

// reportLocalOnly records an event for each VIP that enters or leaves this state.
func (n *Node) reportLocalOnly(vips []steering.VIP) {
	detail := "not configured on every node: each node serves the new connections that it receives"
	if n.observed.readiness.LocalOnly {
		detail = "a node with rows cannot take connections from this one, which serves those that it receives"
	}
	for _, v := range vips {
		if !slices.Contains(n.applied.Steering.LocalOnly, v) {
			n.event(lb.Event{Kind: "vip.partial", Subject: v.String(), Detail: detail})
		}
	}
	for _, v := range n.applied.Steering.LocalOnly {
		if !slices.Contains(vips, v) {
			n.event(lb.Event{Kind: "vip.complete", Subject: v.String()})
		}
	}
}

// stalePeers returns the unresponsive peers that lack the current epoch. If they have excluded this node, it is the stale one.
func (n *Node) stalePeers(peers []api.Peer, epochs []steering.Epoch) (names []string) {
	for _, p := range peers {
		if p.State != api.PeerUnresponsive || len(epochs) == 0 || n.observed.readiness.Excluded {
			continue
		}
		// A supervisor that starts has published no epoch yet. Then only an earlier epoch hints at a change.
		theirs := n.configStatuses()[p.Name].Epoch
		if theirs != epochs[0].Digest() && (theirs != 0 || len(epochs) > 1) {
			names = append(names, p.Name)
		}
	}
	return names
}

// silentPeers returns the peers that send no heartbeat replies.
func (n *Node) silentPeers() []netip.Addr {
	if n.o.Datapath == nil {
		return nil
	}
	return n.o.Datapath.SilentPeers()
}

// cutOffPeers returns the peers that send no heartbeat replies, but may be alive.
func (n *Node) cutOffPeers() []netip.Addr {
	if n.o.Datapath == nil {
		return nil
	}
	return n.o.Datapath.CutOffPeers()
}

package node

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// spreadTime is a grace period for a VIP that is new to the cluster. During this period, all peers are assumed to serve
// the VIP. If a peer does not serve it yet, the connections that go to that peer fail to open. This is acceptable,
// because they also failed before the VIP was added.
const spreadTime = 2 * time.Second

// vipsTopic carries the VIPs that each node serves.
var vipsTopic = gossip.Topic[[]steering.VIP]{Spec: gossip.VIPs}

// publishVIPs publishes the VIPs that this node serves. The node starts publishing once it is ready or belongs to an
// epoch. Before that it must not even publish an empty list. The peers might still hold that list when the node joins,
// and would conclude that it serves no VIPs.
func (n *Node) publishVIPs(d plan.Desired) {
	vips := []steering.VIP{} // an empty list is published as well
	if d.Ready {
		for _, v := range d.Steering.VIPs {
			if !slices.Contains(d.Withdrawn, v) {
				vips = append(vips, v)
			}
		}
	} else {
		// The node is not ready, but still publish the NAT services, which work without workers.
		vips = append(vips, plan.NATVIPs(d.Steering.Services)...)
	}
	var err error
	if d.Ready || isMember(d.Steering) {
		err = vipsTopic.Publish(n.opts.Cluster, vips)
	} else {
		err = vipsTopic.Withdraw(n.opts.Cluster)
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
	known map[steering.VIP]bool // the VIPs of all nodes at the last reconcile
	added expiringSet[steering.VIP]
}

// note looks for VIPs that no node has served before, and reports whether it found any. Each gets a grace period; see
// spreadTime. There is no grace period if this node adds a VIP that a peer already serves. That VIP has clients, and
// their connections must not go to nodes that lack it.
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

// reportLocalOnly records an event for each VIP that becomes partially deployed, or stops being so.
func (n *Node) reportLocalOnly(vips []steering.VIP) {
	detail := "not configured on every node: each node serves the new connections that it receives"
	if n.observed.readiness.LocalOnly {
		detail = "a node that owns rows cannot accept connections from this one, so this node serves the connections that it receives"
	}
	for _, v := range vips {
		if !slices.Contains(n.applied.Steering.LocalOnly, v) {
			n.event(terms.Event{Kind: "vip.partial", Subject: v.String(), Detail: detail})
		}
	}
	for _, v := range n.applied.Steering.LocalOnly {
		if !slices.Contains(vips, v) {
			n.event(terms.Event{Kind: "vip.complete", Subject: v.String()})
		}
	}
}

// stalePeers returns the unresponsive peers that lack the current epoch. The result is empty if the peers have excluded
// this node, because then this node is the stale one.
func (n *Node) stalePeers(peers []api.Peer, epochs []steering.Epoch) (names []string) {
	for _, p := range peers {
		if p.State != api.PeerUnresponsive || len(epochs) == 0 || n.observed.readiness.Excluded {
			continue
		}
		// The digest is 0 if the peer's supervisor is still starting, so the peer's epoch is unknown. If this node
		// holds several epochs, the membership has probably changed recently. In that case, assume that the peer is
		// stale.
		theirs := n.configStatuses()[p.Name].Epoch
		if theirs != epochs[0].Digest() && (theirs != 0 || len(epochs) > 1) {
			names = append(names, p.Name)
		}
	}
	return names
}

// silentPeers returns the peers that send no heartbeat replies.
func (n *Node) silentPeers() []netip.Addr {
	if n.opts.Datapath == nil {
		return nil
	}
	return n.opts.Datapath.SilentPeers()
}

// cutOffPeers returns the peers that send no heartbeat replies, but may be alive.
func (n *Node) cutOffPeers() []netip.Addr {
	if n.opts.Datapath == nil {
		return nil
	}
	return n.opts.Datapath.CutOffPeers()
}

package cluster

import "github.com/cirque-lb/lb/internal/steering"

// A node is isolated if its supervisor runs but answers no gossip, for example because of a firewall. Such a node has
// no way to tell its peers that it is draining or broken, so the peers remove it. In contrast, a node whose supervisor
// has merely paused stays a member for as long as it answers heartbeats.
//
// From the isolated node's point of view, it is the peers that are isolated. To keep the two sides from removing each
// other, only a majority may remove isolated nodes. The removed nodes learn of their removal from heartbeats, and then
// stop attracting traffic. If there is no majority, all nodes stay in the forwarding table.

// isolatedAfter is the number of rounds, 10 s in all, after which a peer counts as isolated.
const isolatedAfter = 100

func (e evidence) isIsolated() bool { return e.isolated >= isolatedAfter }

// isMajority reports whether a group is more than half of the running nodes. The function `includes` selects the peers
// in the group, and withSelf adds this node.
//
// An isolated peer counts towards the total while its kernel replies, even after the peer has been removed. Otherwise a
// group could become a majority just by removing peers.
func (v *view) isMajority(includes func(peer) bool, withSelf bool) bool {
	count, all := 0, 1
	if withSelf {
		count++
	}
	for _, p := range v.peers {
		if p.state.Serves() || p.isIsolated() && !p.heartbeat.Silent {
			all++
		}
		if p.state.Serves() && includes(p) {
			count++
		}
	}
	return 2*count > all
}

// updateExcluded sets v.excluded if a majority of the nodes has moved on without this node. There are two conditions.
// First, this node cannot gossip with those nodes. Second, their heartbeats show that they agree on the epochs, and
// that this node has different ones.
//
// Once set, the flag stays set until gossip works again. The second condition is not rechecked, because those nodes
// briefly disagree after every new epoch, which would make the flag flap.
func (v *view) updateExcluded() {
	if !v.isMajority(peer.isIsolated, false) {
		v.excluded = false
		return
	}
	tried := map[uint16]bool{steering.View(v.epochs): true}
	for _, p := range v.peers {
		if theirs := p.heartbeat.View; !v.excluded && !tried[theirs] {
			tried[theirs] = true
			v.excluded = v.isMajority(func(q peer) bool { return q.isIsolated() && q.heartbeat.View == theirs }, false)
		}
	}
}

// Excluded reports whether this node cannot gossip with a majority of the nodes, and that majority uses different
// epochs. An excluded node should attract no traffic.
func (c *Cluster) Excluded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.excluded
}

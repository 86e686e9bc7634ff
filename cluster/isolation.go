package cluster

import "github.com/cirque-lb/lb/internal/steering"

// A node whose supervisor has paused stays a member for as long as it answers heartbeats. A node whose supervisor runs
// but answers no gossip, for example behind a firewall, is treated differently. Such a node is isolated: it has no way
// to tell its peers that it drains or is broken.
//
// From that node's point of view, though, the peers are the isolated ones. So only a majority may remove isolated
// nodes. The removed nodes learn of their removal from heartbeats, and then withdraw. If there is no majority, all
// nodes keep their rows.

// isolatedAfter is the number of rounds, 10 s in all, after which a peer counts as isolated.
const isolatedAfter = 100

func (e evidence) isIsolated() bool { return e.isolated >= isolatedAfter }

// isMajority reports whether a group is more than half of the running nodes. The group consists of the peers for which
// includes returns true, plus this node if withSelf is set. An isolated peer counts as running for as long as its
// kernel replies, so a group cannot become a majority by removing that peer.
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

// updateExcluded marks this node as excluded if it cannot gossip with a majority of the nodes, and their heartbeats
// show that they all share a view that this node lacks. The mark then stays for as long as the isolation lasts.
// Checking the views again would clear it too often, because they differ within the majority for a moment after every
// change.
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

// Excluded reports whether this node is cut off from the gossip of a majority that uses other epochs. The node should
// then attract no traffic.
func (c *Cluster) Excluded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.excluded
}

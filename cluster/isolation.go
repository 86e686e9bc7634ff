package cluster

import "github.com/cirque-lb/lb/internal/steering"

// A node whose supervisor has paused stays a member for as long as it answers heartbeats. It is different if the
// supervisor runs but answers no gossip, for example behind a firewall. Such a node is isolated: it could never tell
// its peers that it drains or is broken. From its own point of view, though, the peers are the isolated ones. So only a
// majority may remove isolated nodes, and those nodes withdraw once heartbeats show them that they were removed. If
// there is no majority, all nodes keep their rows.

// isolatedAfter is the number of rounds, 10 s in all, after which a peer counts as isolated.
const isolatedAfter = 100

func (e evidence) isIsolated() bool { return e.isolated >= isolatedAfter }

// isMajority reports whether the peers that includes selects, plus this node if withSelf is set, are more than half of
// the running nodes. An isolated peer counts as running for as long as its kernel replies, so a group cannot become a
// majority by removing it.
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

// updateExcluded marks this node as excluded when it cannot gossip with a majority of the nodes, and their heartbeats
// show that they agree on a view other than its own. The mark stays for as long as the isolation lasts, because the
// majority's views also differ from each other for a moment after every change.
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

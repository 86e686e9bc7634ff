package cluster

import "github.com/cirque-lb/lb/internal/steering"

// A node whose supervisor has paused stays a member for as long as the node answers heartbeats. The rule differs for an
// isolated node, whose supervisor runs but answers no gossip, for example because of a firewall. An isolated node has
// no way to tell its peers that it is draining or broken.
//
// To the isolated node, though, its peers appear to be isolated. So only a majority may remove isolated nodes. The
// removed nodes learn of their removal from heartbeats, and then withdraw. If there is no majority, all nodes keep
// their rows.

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

// updateExcluded marks this node as excluded if two conditions hold: it cannot gossip with a majority of the nodes, and
// those nodes' heartbeats all carry the same view, which this node lacks. The mark then stays for as long as the
// isolation lasts. The views are not checked again, because even the majority's views differ for a moment after every
// change, and each such moment would clear the mark.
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

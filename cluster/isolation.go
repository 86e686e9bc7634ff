package cluster

import "github.com/cirque-lb/lb/internal/steering"

// Heartbeats excuse a supervisor that has paused. One that runs and still answers no gossip, for example behind a firewall,
// is isolated: it could never tell its peers that it drains or is broken. To such a node, its peers look isolated in turn.
// So only a majority removes the others, and these withdraw when heartbeats show that. Without a majority, all keep their rows.

// isolatedAfter is the number of rounds after which a peer is isolated.
const isolatedAfter = 100

func (e evidence) isIsolated() bool { return e.isolated >= isolatedAfter }

// isMajority reports whether some peers, with or without this node, are more than half of the nodes that run. An isolated
// peer runs for as long as its kernel replies, so removing it makes no majority.
func (v *view) isMajority(includes func(peer) bool, withSelf bool) bool {
	count, all := 0, 1
	if withSelf {
		count++
	}
	for _, p := range v.peers {
		if p.state.Serves() || p.isIsolated() && !p.pulse.Silent {
			all++
		}
		if p.state.Serves() && includes(p) {
			count++
		}
	}
	return 2*count > all
}

// updateExcluded excludes this node once an isolated majority agrees on another view. That lasts for as long as the
// isolation, because the views of a majority also differ for a moment after each of its changes.
func (v *view) updateExcluded() {
	if !v.isMajority(peer.isIsolated, false) {
		v.excluded = false
		return
	}
	tried := map[uint16]bool{steering.View(v.epochs): true}
	for _, p := range v.peers {
		if theirs := p.pulse.View; !v.excluded && !tried[theirs] {
			tried[theirs] = true
			v.excluded = v.isMajority(func(q peer) bool { return q.isIsolated() && q.pulse.View == theirs }, false)
		}
	}
}

// Excluded reports whether most nodes serve by other epochs than this one, and gossip does not reach them. This node
// should then attract no traffic.
func (c *Cluster) Excluded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.excluded
}

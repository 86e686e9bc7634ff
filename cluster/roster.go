package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// missedFor is how long Roster lists a member of an earlier process that does not appear. It may have left while
// this node was down, and no peer would ever report that.
const missedFor = 24 * time.Hour

// Roster returns the nodes that may serve traffic, sorted by name: Peers, and the members that only an earlier process
// of this node has met. These count as alive until the first contact with the seeds, and then as dead. Without
// them, a node that restarts in a partition would take its part for the whole cluster.
func (c *Cluster) Roster() []api.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	all, state := c.peersLocked(), api.PeerAlive
	if c.view.synced {
		state = api.PeerDead
	}
	for name, p := range c.identity.pins {
		if _, met := c.view.peers[name]; p.Member && !met && name != c.view.self.Name && time.Since(p.Missed) < missedFor {
			all = append(all, api.Peer{Member: steering.Member{Name: name}, State: state, Since: p.Missed})
		}
	}
	slices.SortFunc(all, byName)
	return all
}

func byName(a, b api.Peer) int { return strings.Compare(a.Name, b.Name) }

// enrol notes the state of a peer for the next process. A death changes nothing, so it waits for no disk. The caller holds mu.
func (c *Cluster) enrol(name string, state api.PeerState) {
	p, pinned := c.identity.pins[name]
	if member := state != api.PeerLeft; pinned && (p.Member != member || !p.Missed.IsZero()) {
		p.Member, p.Missed = member, time.Time{}
		c.identity.pins[name], c.pinsChanged = p, true
	}
}

package cluster

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// missedFor is how long Roster keeps listing a member that has not reappeared since this node restarted. The limit
// exists because the member may have left while this node was down, or be lost for good.
const missedFor = 24 * time.Hour

// Roster returns the nodes that may be serving traffic, sorted by name. Unlike Peers, it includes members that this
// node knew before its restart but has not met since. Without them, a node that restarts during a partition would
// mistake its own side for the whole cluster.
//
// At first, these missing members are reported as alive. Once this node is synced (see Synced), they are reported as
// dead.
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

// enrol records in the identity file whether a peer is a member, so that this node still knows after a restart. A
// peer's death does not change the saved state, so handling a death never waits for the disk. The caller holds mu.
func (c *Cluster) enrol(met peer) {
	p, pinned := c.identity.pins[met.Name]
	member, life := met.state != api.PeerLeft, p.Seq>>lifeBits
	if pinned && (p.Member != member || !p.Missed.IsZero() || life > p.Life || p.Gossip != met.gossip) {
		p.Member, p.Missed, p.Life, p.Gossip = member, time.Time{}, max(p.Life, life), met.gossip
		c.identity.pins[met.Name], c.pinsChanged = p, true
	}
}

// departure is a notice that a member has left the cluster. The notice is ignored if the member has restarted since, or
// if its name now belongs to another key.
type departure struct {
	Member string `json:"m"`
	Key    []byte `json:"k"`
	Life   uint64 `json:"n"`
}

// departed lists the members that have left, in order to inform a node that was down or cut off. The caller holds mu.
func (c *Cluster) departed() (all []departure) {
	for name, p := range c.identity.pins {
		if !p.Member && p.Life > 0 {
			all = append(all, departure{name, p.Key, p.Life})
		}
	}
	return all
}

// learnDepartures marks the reported members as having left, unless they are alive or have restarted since.
func (c *Cluster) learnDepartures(all []departure) {
	c.update(func(v *view) {
		for _, d := range all {
			p := c.identity.pins[d.Member]
			if !p.Member || !bytes.Equal(p.Key, d.Key) || d.Life < p.Life || c.aliveLocked(d.Member) {
				continue
			}
			p.Member, p.Missed, p.Life = false, time.Time{}, max(p.Life, 1)
			c.identity.pins[d.Member], c.pinsChanged = p, true
			if known, met := v.peers[d.Member]; met {
				known.state, known.reported = api.PeerLeft, api.PeerLeft
				signal(c.stateUnsaved)
				v.updatePeer(known)
			}
			c.event("member."+string(api.PeerLeft), d.Member, "reported by an operator or by another node")
			signal(c.changed)
		}
	})
}

// Dismiss makes all nodes treat a dead member as having left, until that member comes back.
func (c *Cluster) Dismiss(name string) {
	c.mu.Lock()
	p := c.identity.pins[name]
	gone := []departure{{name, p.Key, p.Life}}
	for _, to := range c.view.peers {
		if to.alive() {
			c.gossip.post(outboundMessage{to.Name, to.gossip, encode(kindDepartures, gone)})
		}
	}
	c.mu.Unlock()
	c.learnDepartures(gone)
}

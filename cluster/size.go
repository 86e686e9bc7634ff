package cluster

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// In a small cluster all state travels at once. In a large one, that would cost each node work for every other node
// after each event. The rules for large clusters are here.
const (
	// smallCluster is the number of nodes up to which UDP gossip carries lazy records and changes of the view.
	smallCluster = 16
	// maxRelayed is the size of the largest reply to a request for records that a node of a large cluster gossips further.
	// A larger one repairs this node only.
	maxRelayed = 4
	// changedEvery limits how often a large cluster wakes the reader of Changed for records.
	changedEvery = 100 * time.Millisecond

	// promptMembers is the size up to which nodes act at once, even if several of them then do the same.
	promptMembers = 5
	maxJoinRank   = 10

	refuteWithin = 3 * time.Second // see mayRefute
)

// isLarge reports whether gossip has more than smallCluster live nodes.
func (g *gossiper) isLarge() bool { return g.nodes.Load() > smallCluster }

// mayRefute reports whether a dead member keeps its rows for refuteWithin. That applies where memberlist decides alone:
// among many nodes, one often pauses for long enough to look dead, and each such mistake would cost two epochs.
func (v *view) mayRefute(p peer) bool {
	return p.state == api.PeerDead && !p.watched && !p.probed && len(v.current().Members) > promptMembers
}

// originOf returns the origin of the next epoch. One that only removes a member is named after that member, so
// that nodes which create it at the same time create the same epoch.
func (v *view) originOf(members []steering.Member) string {
	before := v.current().Members
	if len(before) <= promptMembers {
		return v.self.Name
	}
	for name := range v.absent {
		i, _ := find(before, name)
		if origin := "loss-of-" + name; len(origin) <= maxName && slices.Equal(members, slices.Delete(slices.Clone(before), i, i+1)) {
			return origin
		}
	}
	return v.self.Name
}

// joinDue returns when this ready node adds itself to the members. The first one of several adds all of them.
func (v *view) joinDue(now time.Time) time.Time {
	if v.unlisted.IsZero() {
		v.unlisted = now
	}
	if v.hasUnresponsiveMember() && !v.wasMember() {
		return v.unlisted.Add(joinWait)
	}
	if len(v.peers) < promptMembers {
		return now
	}
	rank, members := 0, v.current().Members
	for name, p := range v.peers {
		if _, listed := find(members, name); !listed && p.alive() && p.ready && name < v.self.Name {
			rank++
		}
	}
	return v.unlisted.Add(time.Duration(min(rank, maxJoinRank)) * removalStep)
}

// wasMember reports whether an earlier epoch lists this node since its last boot. The other members then know it already.
func (v *view) wasMember() bool {
	return slices.ContainsFunc(v.epochs, func(e steering.Epoch) bool {
		i, listed := find(e.Members, v.self.Name)
		return listed && e.Members[i].Boot == v.self.Boot
	})
}

// hasUnresponsiveMember reports whether the live members keep one that gossip does not reach. It would not learn of a
// new node, and would drop the packets that this node forwards. If it is dead instead, they remove it within seconds.
func (v *view) hasUnresponsiveMember() bool {
	members, alive := v.current().Members, 0
	for _, m := range members {
		if v.peers[m.Name].alive() {
			alive++
		}
	}
	return alive > 0 && alive < len(members)
}

// recordsChanged wakes the reader of Changed. The caller holds mu.
func (c *Cluster) recordsChanged() {
	switch {
	case !c.gossip.isLarge():
		signal(c.changed)
	case !c.changeDue.Swap(true):
		time.AfterFunc(changedEvery, func() {
			c.changeDue.Store(false)
			signal(c.changed)
		})
	}
}

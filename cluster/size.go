package cluster

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// In a small cluster, every change is sent to everyone immediately. If a large cluster did the same, each event would
// make every node do work for every other node. This file holds the rules that keep large clusters cheap.
const (
	// smallCluster is the most nodes that a cluster can have and still count as small. Only small clusters use UDP
	// gossip to spread lazy records (see Publish) and changes of a node's epoch digest.
	smallCluster = 16
	// maxRelayed limits relaying in a large cluster. If a reply to a record request has at most this many records, the
	// node gossips them further. A larger reply only repairs this node's own state.
	maxRelayed = 4
	// changedEvery limits how often record updates signal Changed in a large cluster.
	changedEvery = 100 * time.Millisecond

	// promptMembers is the cluster size up to which nodes act immediately, even if several nodes then do the same
	// thing.
	promptMembers = 5
	maxJoinRank   = 10

	refuteWithin = 3 * time.Second // see mayRefute
)

// isLarge reports whether gossip has more than smallCluster live nodes.
func (g *gossiper) isLarge() bool { return g.nodes.Load() > smallCluster }

// mayRefute reports whether to wait for refuteWithin before removing a dead member, so that it can prove that it is
// alive. The member gets this time if only memberlist, without evidence from heartbeats, has declared it dead. In a
// large cluster, some node often pauses long enough to look dead. Each such mistake would cost two epochs: one to
// remove the node, and one to add it back.
func (v *view) mayRefute(p peer) bool {
	return p.state == api.PeerDead && !p.watched && !p.probed && len(v.current().Members) > promptMembers
}

// originOf returns the origin for the next epoch. An epoch that only removes one member is named after that member, for
// example "loss-of-lb3". So if several nodes remove the member at the same time, they create identical epochs.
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

// joinDue returns when this ready node should add itself to the members. If several nodes are waiting to join, the
// first to act adds them all.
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

// wasMember reports whether an earlier epoch has listed this node since the node last booted. If so, the other members
// already know the node.
func (v *view) wasMember() bool {
	return slices.ContainsFunc(v.epochs, func(e steering.Epoch) bool {
		i, listed := find(e.Members, v.self.Name)
		return listed && e.Members[i].Boot == v.self.Boot
	})
}

// hasUnresponsiveMember reports whether the epoch has both live members and a member that gossip cannot reach. This
// node should then delay its join. The unreachable member would not learn of the join, and so would drop the packets
// that this node forwards. If that member is in fact dead, the delay is short, because the others remove it within
// seconds.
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

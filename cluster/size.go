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
	// smallCluster is the size up to which a cluster counts as small. Larger clusters leave two things out of UDP
	// gossip: lazy records (see Publish), and the digest of each node's epochs.
	smallCluster = 16
	// A node normally gossips newly received records on to other nodes. In a large cluster, it does so only if the
	// incoming message has at most maxRelayed records. It just stores the records of a longer message.
	maxRelayed = 4
	// In a large cluster, changes to records are batched. They cause at most one signal on the Changed channel in each
	// changedEvery interval.
	changedEvery = 100 * time.Millisecond

	// In a cluster of up to promptMembers nodes, a node joins and dials without waiting for its turn. In a larger
	// cluster, the nodes stagger these steps to avoid duplicate work.
	promptMembers = 5
	maxJoinRank   = 10

	refuteWithin = 3 * time.Second // see mayRefute
)

// isLarge reports whether gossip has more than smallCluster live nodes.
func (g *gossiper) isLarge() bool { return g.nodes.Load() > smallCluster }

// mayRefute reports whether a member that seems dead gets a grace period (refuteWithin) before it is removed. It does
// if the cluster has more than promptMembers members, and there are no heartbeats to confirm memberlist's verdict.
//
// With many nodes, one of them often pauses long enough to look dead. Removing it by mistake would cost two epochs: one
// to remove it, and one to add it back.
func (v *view) mayRefute(p peer) bool {
	return p.state == api.PeerDead && !p.watched && !p.probed && len(v.current().Members) > promptMembers
}

// originOf returns the Origin field for a new epoch with these members. That is normally this node's name.
//
// There is one exception, in clusters with more than promptMembers members. If the epoch just removes one absent
// member, say lb3, the origin is "loss-of-lb3". Nodes that remove lb3 at the same time then create identical epochs.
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

// hasUnresponsiveMember reports whether gossip reaches some members of the current epoch, but not all. If so, this node
// should wait before it joins. An unreachable member would miss the join, and would then drop the packets that this
// node forwards to it. A dead member causes only a short wait, because the others remove it within seconds.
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

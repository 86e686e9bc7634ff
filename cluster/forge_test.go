package cluster

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// Any member may create an epoch that changes the entry of another one. Nodes reject a
// changed address, and the affected member corrects its weight and its membership.
func TestAnEpochCannotRedirectTheFlowsOfAnotherMember(t *testing.T) {
	n := newNetwork(t)
	a, b := n.start("a"), n.start("b")
	n.start("c")
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	forge := func(change func(members []steering.Member) []steering.Member) steering.Epoch {
		now := a.Epochs()[0]
		return steering.Epoch{Counter: now.Counter + 1, Origin: "c", Members: change(slices.Clone(now.Members))}
	}
	elsewhere := func() steering.Epoch {
		return forge(func(m []steering.Member) []steering.Member { m[1].Address = netip.MustParseAddr("10.9.9.9"); return m })
	}
	n.settled("b")
	before := a.Counters().Forged
	forged := elsewhere()
	a.gossip.NotifyMsg(encode(kindEpochs, []steering.Epoch{forged}))
	a.gossip.NotifyMsg(encode(kindList, list{Seed: make([]byte, 16), Epochs: []steering.Epoch{forged}}))
	if got := a.Counters().Forged - before; got != 2 ||
		slices.ContainsFunc(a.Epochs(), func(e steering.Epoch) bool { return equalEpochs(e, forged) }) {
		t.Errorf("refused %d times, want 2; epochs %s", got, lines(a.Epochs()))
	}
	b.gossip.NotifyMsg(encode(kindEpochs, []steering.Epoch{elsewhere()})) // the affected node creates the corrected epoch
	n.settled("b")
	for _, lie := range []func(m []steering.Member) []steering.Member{
		func(m []steering.Member) []steering.Member { m[1].Weight = 0; return m },                // b drains
		func(m []steering.Member) []steering.Member { return slices.Delete(m, 1, 2) },            // b is dead
		func(m []steering.Member) []steering.Member { m[1].Boot = steering.BootID{9}; return m }, // b's host rebooted
	} {
		a.gossip.NotifyMsg(encode(kindEpochs, []steering.Epoch{forge(lie)}))
		n.settled("b")
	}
}

// settled waits until all three nodes have the same epoch, with the actual entry of the
// member.
func (n *network) settled(name string) {
	n.t.Helper()
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	n.eventually("what all say of themselves", func(c *Cluster) bool {
		return !slices.ContainsFunc(c.Peers(), func(m api.Peer) bool { return m.Member != self(m.Name) })
	}, "a", "b", "c")
	n.eventually(name+" as it is", func(c *Cluster) bool {
		members := c.Epochs()[0].Members
		i, listed := find(members, name)
		return listed && members[i] == self(name)
	}, "a", "b", "c")
}

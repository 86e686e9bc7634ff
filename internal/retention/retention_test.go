package retention

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/steering"
)

var (
	a, b, c = steering.Member{Name: "a", Weight: 4}, steering.Member{Name: "b", Weight: 4}, steering.Member{Name: "c"}
	start   = time.Unix(100, 0)
	later   = start.Add(FreshFor)
	before  = steering.Epoch{Counter: 5, Origin: "a", Members: []steering.Member{a, b, c}}
	current = steering.Epoch{Counter: 6, Origin: "b", Members: []steering.Member{a, b, c}}
	both    = []steering.Epoch{current, before}
)

type board struct{ gossiptest.Network }

type node struct {
	*Ledger
	seat gossiptest.Member
	t    *testing.T
}

func (g *board) node(t *testing.T, name string, epochs ...steering.Epoch) node {
	n := node{New(name), g.Member(name), t}
	n.Note(epochs, start)
	return n
}

func (n node) publish(pinnedFlows []steering.PinnedFlow, at time.Time) {
	n.t.Helper()
	n.Receive(n.seat)
	if err := n.Ledger.Publish(n.seat, n.epochs, pinnedFlows, at); err != nil {
		n.t.Fatal(err)
	}
}

func (n node) forgets(at time.Time, gone ...string) []uint64 {
	n.Receive(n.seat)
	return n.Forget(func(m steering.Member) bool { return slices.Contains(gone, m.Name) }, at)
}

// pinnedFlows returns n connections with keys from first on.
func pinnedFlows(first, n int, epoch uint64) (all []steering.PinnedFlow) {
	for i := range n {
		all = append(all, steering.PinnedFlow{Key: uint64(first + i), Epoch: epoch})
	}
	return all
}

func TestAnEpochIsKeptWhileAMemberNeedsIt(t *testing.T) {
	some := pinnedFlows(1, 3, before.Digest())
	for sentence, x := range map[string]struct {
		holder func(node)
		gone   string
		kept   bool
	}{
		"it has no connection":       {holder: func(n node) { n.publish(nil, later) }},
		"it has published its flows": {holder: func(n node) { n.publish(some, later) }},
		"it has published nothing":   {holder: func(node) {}, kept: true},
		"it is gone":                 {holder: func(node) {}, gone: "b"},
		"it examined them too early": {holder: func(n node) { n.publish(nil, later.Add(-time.Second)) }, kept: true},
		"it lacks the current epoch": {holder: func(n node) { n.Note(both[1:], start); n.publish(nil, later) }, kept: true},
		"its flows have not arrived": {holder: func(n node) { n.publish(some, later); flowsTopic.Withdraw(n.seat) }, kept: true},
		"it has too many flows": {
			holder: func(n node) { n.publish(pinnedFlows(1, NodeFlows+1, before.Digest()), later) }, kept: true,
		},
		"it has the most flows it may": {holder: func(n node) { n.publish(pinnedFlows(1, NodeFlows, before.Digest()), later) }},
	} {
		g := new(board)
		self := g.node(t, "a", both...)
		self.publish(nil, later)
		x.holder(g.node(t, "b", both...))
		if got := self.forgets(later.Add(-time.Second), x.gone); got != nil {
			t.Errorf("%s: a fresh epoch is forgotten", sentence)
		}
		if got := self.forgets(later.Add(1000*time.Hour), x.gone); (got == nil) != x.kept {
			t.Errorf("%s: the node forgets %x", sentence, got)
		}
	}
}

func TestAnEpochIsKeptForAMemberOnTrial(t *testing.T) {
	g := new(board)
	trial := steering.Epoch{Counter: 5, Members: []steering.Member{a, {Name: "c", Trial: 1}}}
	self := g.node(t, "a", current, trial)
	self.publish(nil, later)
	if got := self.forgets(later); got != nil {
		t.Error("the epoch is forgotten before the member has published its connections")
	}
	g.node(t, "c", current, trial).publish(nil, later)
	if got := self.forgets(later); got == nil {
		t.Error("the epoch is kept although the member has no connections")
	}
}

func TestAMemberStaysListedUntilItIsGone(t *testing.T) {
	g, alone := new(board), steering.Epoch{Counter: 6, Members: []steering.Member{a}}
	epochs := []steering.Epoch{alone, {Counter: 5, Members: []steering.Member{a, c}}, {Counter: 4, Members: []steering.Member{a, c}}}
	n := g.node(t, "a", epochs...)
	n.publish(nil, later)
	if got := n.forgets(later); !slices.Equal(got, []uint64{epochs[2].Digest()}) {
		t.Errorf("while it lives, the node forgets %x", got)
	}
	n.forgets(later, "c")
	n.Note(epochs[:1], later)
	if got := n.forgets(later, "c"); len(got) != 2 {
		t.Errorf("while it is gone, the node rejects the epochs %x", got)
	}
	if got := n.forgets(later); !slices.Equal(got, []uint64{epochs[2].Digest()}) {
		t.Errorf("after its return, the node rejects the epochs %x", got)
	}
}

func TestPublishedFlowsKeepTheirPlacesAtTheLimit(t *testing.T) {
	g := new(board)
	oldest := steering.Epoch{Counter: 4, Members: before.Members}
	n := g.node(t, "a", current, before, oldest)
	first := pinnedFlows(1, NodeFlows-1, before.Digest())
	n.publish(first, later)
	n.publish(slices.Concat(pinnedFlows(1e6, 5, before.Digest()), pinnedFlows(2e6, 1, oldest.Digest()), first), later)
	peer := g.node(t, "b", both...)
	peer.Receive(peer.seat)
	keys := peer.Flows()["a"]
	if _, excess := peer.Count("a"); len(keys) != NodeFlows || excess != 5 || !peer.HasExcess() || keys[NodeFlows-1] != 2e6 {
		t.Errorf("%d flows are published and %d are not", len(keys), excess)
	}
}

func TestAllMembersTogetherStayWithinTheirLimit(t *testing.T) {
	g, e := new(board), steering.Epoch{Counter: 1}
	for i := range 6 {
		e.Members = append(e.Members, steering.Member{Name: fmt.Sprint(i)})
	}
	var nodes []node
	for _, m := range e.Members {
		nodes = append(nodes, g.node(t, m.Name, e))
		nodes[len(nodes)-1].publish(nil, start)
	}
	total := 0
	for _, n := range nodes { // at once: none has the new records of the others
		if err := n.Ledger.Publish(n.seat, n.epochs, pinnedFlows(1, NodeFlows, 0), later); err != nil {
			t.Fatal(err)
		}
		published, _ := n.Count(n.self)
		total += published
	}
	if total > steering.MaxPublished || total <= steering.MaxPublished-len(nodes) {
		t.Errorf("the members publish %d flows", total)
	}
}

func TestEndedFlowsAreRemovedTogether(t *testing.T) {
	n := new(board).node(t, "a", both...)
	for _, step := range []struct {
		after     time.Duration
		has, want int
	}{{0, 5, 5}, {time.Second, 4, 5}, {shrinkEvery, 3, 3}, {shrinkEvery + time.Second, 4, 4}, {shrinkEvery + 2*time.Second, 0, 0}} {
		n.publish(pinnedFlows(1, step.has, 0), later.Add(step.after))
		if got, _ := n.Count("a"); got != step.want {
			t.Errorf("after %s, %d flows are published for %d connections", step.after, got, step.has)
		}
	}
}

func TestANodeAwaitsTheFlowsOfANewEpoch(t *testing.T) {
	g := new(board)
	n := g.node(t, "a", both...)
	if n.Awaits(later) {
		t.Error("it waits without a limit")
	}
	for _, holder := range []node{n, g.node(t, "b", both...), g.node(t, "c", both...)} {
		if !n.Awaits(start) {
			t.Errorf("it does not wait for %s", holder.self)
		}
		holder.publish(pinnedFlows(1, 1, 0), start)
		n.Receive(n.seat)
	}
	n.seat.Clear() // the supervisors of the peers restart
	n.Receive(n.seat)
	if n.Awaits(start) || len(n.Flows()["b"]) != 1 {
		t.Errorf("it has the flows %v, and waits: %t", n.Flows(), n.Awaits(start))
	}
}

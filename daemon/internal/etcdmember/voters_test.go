package etcdmember

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A model is a site whose store executes the steps of next.
type model struct {
	t      *rapid.T
	nodes  []*modelNode
	leader *modelNode // nil: no quorum
}

type modelNode struct {
	member            // ID 0: none
	up, leaving, lost bool
	unreported        bool // it has just begun to vote, and its record does not say so yet
	down              time.Duration
}

func (n *modelNode) votes() bool { return n.ID != 0 && !n.Learner }
func (n *modelNode) works() bool { return n.votes() && n.up && !n.lost }

func (m *model) count(is func(*modelNode) bool) int { return len(filter(m.nodes, is)) }

func (m *model) hasQuorum() bool { return m.count((*modelNode).works) > m.count((*modelNode).votes)/2 }

func (m *model) elect() {
	switch {
	case !m.hasQuorum():
		m.leader = nil
	case m.leader == nil || !m.leader.works():
		m.leader = rapid.SampledFrom(filter(m.nodes, (*modelNode).works)).Draw(m.t, "leader")
	}
}

func (m *model) pass(d time.Duration) {
	for _, n := range m.nodes {
		n.down += d
		n.unreported = n.unreported && d == 0
		if n.works() || n.ID == 0 {
			n.down = 0
		}
	}
}

// step executes one step, and checks that it keeps the quorum.
func (m *model) step() verb {
	m.elect()
	if m.leader == nil {
		return rest
	}
	m.pass(0)
	var seats []seat
	var spares []spare
	for _, n := range m.nodes {
		if n.ID != 0 {
			seats = append(seats, seat{member: n.member, leader: n == m.leader, working: n.up && !n.lost && !n.unreported,
				lost: n.lost && n.up, leaving: n.leaving, down: n.down})
		} else if n.up && !n.leaving {
			spares = append(spares, spare{name: n.Node})
		}
	}
	s := next(seats, spares)
	if s.verb == rest || s.verb == wait {
		return s.verb
	}
	m.t.Logf("%s %s", s.verb, s.member.Node)
	at := slices.IndexFunc(m.nodes, func(n *modelNode) bool { return n.Node == s.member.Node })
	switch n := m.nodes[at]; {
	case s.verb == add && m.count(func(n *modelNode) bool { return n.Learner }) == 0:
		n.ID, n.Learner, n.Started, n.down = uint64(at+1), true, true, 0
	case s.verb == promote && n.Learner && n.up && !n.lost:
		n.Learner, n.unreported, n.down = false, true, 0
	case s.verb == remove && n != m.leader:
		n.member, n.lost, n.unreported = member{Node: n.Node}, false, false
	case s.verb == lead && n.works() && n != m.leader:
		m.leader = n
	default:
		m.t.Fatalf("etcd cannot %s %+v", s.verb, n)
	}
	if !m.hasQuorum() {
		m.t.Fatalf("the step costs the quorum: %+v", seats)
	}
	return s.verb
}

// settle executes steps until none is left.
func (m *model) settle() {
	for range 500 {
		switch m.step() {
		case rest:
			return
		case wait:
			m.pass(time.Second)
		}
	}
	m.t.Fatal("the members keep changing")
}

// checkMaintenance checks the promise to a node that drains.
func (m *model) checkMaintenance() {
	m.settle()
	staying := m.count(func(n *modelNode) bool { return n.works() && !n.leaving })
	if voters := m.count((*modelNode).votes); m.leader != nil && staying > 0 && staying <= voters/2 {
		m.t.Fatalf("only %d of %d voters stay", staying, voters)
	}
}

// checkVoters checks that the nodes in service have as many votes as possible, a while after the last fault.
func (m *model) checkVoters() {
	m.pass(replaceAfter)
	m.settle()
	if m.leader == nil {
		return
	}
	able := m.count(func(n *modelNode) bool { return n.up && !n.leaving })
	least, most := min(able, 3), 3
	if able >= largeSite {
		least = 5
	}
	if able >= 5 {
		most = 5
	}
	got, all := m.count(func(n *modelNode) bool { return n.works() && !n.leaving }), m.count((*modelNode).votes)
	if got < least || able > 0 && all > most || all == 4 && able > 0 {
		m.t.Fatalf("%d of %d nodes in service vote, and %d in total", got, able, all)
	}
}

func TestTheChoiceOfVotersKeepsTheQuorumAndSettles(t *testing.T) {
	property := func(t *rapid.T) {
		m := &model{t: t}
		for i := range rapid.IntRange(1, 9).Draw(t, "nodes") {
			m.nodes = append(m.nodes, &modelNode{member: member{Node: fmt.Sprint("n", i)}, up: true})
		}
		m.nodes[0].ID = 1
		change := func(f func(*modelNode)) func(*rapid.T) {
			return func(t *rapid.T) { f(m.nodes[rapid.IntRange(0, len(m.nodes)-1).Draw(t, "node")]) }
		}
		t.Repeat(map[string]func(*rapid.T){
			"crash":       change(func(n *modelNode) { n.up = false }),
			"start":       change(func(n *modelNode) { n.up, n.leaving, n.unreported = true, false, n.votes() }),
			"drain":       change(func(n *modelNode) { n.leaving = true }),
			"lose data":   change(func(n *modelNode) { n.lost = n.ID != 0 }),
			"step":        func(*rapid.T) { m.step() },
			"maintenance": func(*rapid.T) { m.checkMaintenance() },
			"voters":      func(*rapid.T) { m.checkVoters() },
			"pause": func(t *rapid.T) {
				m.pass(rapid.SampledFrom([]time.Duration{suspectAfter, replaceAfter, forgetAfter}).Draw(t, "time"))
			},
		})
	}
	for range 40 { // a case takes microseconds
		rapid.Check(t, property)
	}
}

func TestAVoterKeepsItsVoteUnlessTheStoreGainsByItsRemoval(t *testing.T) {
	voter := func(id uint64, s seat) seat { s.ID = id; return s }
	a, b := voter(1, seat{leader: true, working: true}), voter(2, seat{working: true})
	elsewhere := netip.MustParseAddrPort("10.0.0.9:7946")
	for _, c := range []struct {
		name   string
		third  seat
		spares []spare
		want   verb
	}{
		{"one of three drains", seat{working: true, leaving: true}, nil, rest},
		{"one reboots", seat{down: replaceAfter - time.Second}, []spare{{name: "d"}}, rest},
		{"one is down for long, and a node is spare", seat{down: replaceAfter}, []spare{{name: "d"}}, add},
		{"one is down for long, and no node is spare", seat{down: replaceAfter}, nil, rest},
		{"one is gone", seat{down: forgetAfter}, nil, remove},
		{"one has a new address", seat{working: true, moved: elsewhere}, nil, move},
	} {
		if got := next([]seat{a, b, voter(3, c.third)}, c.spares); got.verb != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got.verb, c.want)
		}
	}
}

// The leader promotes a learner before it hears that the learner's node is stopping.
func TestTheSecondVoterGivesUpItsVoteEvenIfItHasOnlyJustGotIt(t *testing.T) {
	first, second := seat{member: member{ID: 1}, leader: true, working: true}, seat{member: member{ID: 2}, leaving: true}
	if got := next([]seat{first, second}, nil); got != (step{remove, second.member}) {
		t.Errorf("got %+v, want the removal of the second voter", got)
	}
}

func TestTheVoterThatWasFirstToDepartIsFirstToLoseItsVote(t *testing.T) {
	departs := func(id uint64, at int64) seat {
		return seat{member: member{ID: id}, leader: id == 1, working: true, leaving: at > 0, departure: at}
	}
	for _, c := range []struct {
		departures [3]int64
		verb       verb
		id         uint64
	}{
		{[3]int64{0, 7, 8}, remove, 2},
		{[3]int64{0, 8, 7}, remove, 3},
		{[3]int64{8, 7, 0}, remove, 2},
		{[3]int64{7, 8, 0}, lead, 3},
	} {
		got := next([]seat{departs(1, c.departures[0]), departs(2, c.departures[1]), departs(3, c.departures[2])}, nil)
		if got.verb != c.verb || got.member.ID != c.id {
			t.Errorf("%v: got %s %d, want %s %d", c.departures, got.verb, got.member.ID, c.verb, c.id)
		}
	}
}

func TestNodesAgreeOnOneStoreInAnyOrderAndNoIncarnationIsUsedTwice(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := make([]identity, 4)
		var newest identity // by recoveries
		set := func(i int, to identity) {
			if from := nodes[i]; to.Incarnation < from.Incarnation || to.ID != from.ID && to.Incarnation == from.Incarnation {
				t.Fatalf("node %d goes from %+v to %+v", i, from, to)
			}
			nodes[i] = to
		}
		for id := range int64(30) {
			i := rapid.IntRange(0, 3).Draw(t, "node")
			if peer := rapid.IntRange(-1, 3).Draw(t, "peer"); peer >= 0 {
				set(i, merge(nodes[i], nodes[peer]))
				continue
			}
			set(i, identity{
				ID: id + 1, Recoveries: nodes[i].Recoveries + min(nodes[i].Incarnation, 1), Incarnation: nodes[i].Incarnation + 1,
			})
			if !newest.exists() || nodes[i].Recoveries > newest.Recoveries {
				newest = nodes[i]
			}
		}
		for i := range 3 * 16 {
			set(i%4, merge(nodes[i%4], nodes[i/4%4]))
		}
		if len(slices.Compact(slices.Clone(nodes))) != 1 || nodes[0].ID != newest.ID {
			t.Fatalf("the nodes have %+v, want store %d", nodes, newest.ID)
		}
	})
}

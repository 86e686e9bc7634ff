package readiness

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The model runs the trackers of a cluster in simulated time. Reports arrive late, and each node detects the state of the pool
// with a delay of its own.
const (
	modelStep      = 100 * time.Millisecond
	maxGossipDelay = 300 * time.Millisecond
	maxPoolDelay   = 3 * time.Second
	heartbeatDelay = 1500 * time.Millisecond
	gossipVerdict  = 4 * time.Second // until gossip reports a crash, as in a large cluster

	modelPool = poolCheck + "app"
)

var modelSeeds = flag.Uint64("seeds", testenv.Amount[uint64](40, 4), "random histories of the model")

// planted is a wrong measurement that the model must detect.
type planted struct{ staleSuccess, staleFailure, ignoresLocalOnly, trustsProbes bool }

type modelNode struct {
	name    string
	tracker *tracker
	state   State
	inbox   map[string][]letter // by sender, oldest first

	unlinked, cutOff, detached, draining bool
	crashed                              time.Time
	poolLost                             bool      // as its checks see it
	poolDue                              time.Time // when they see the truth
	poolFailed                           time.Time // start of its last failed probe
	changes                              int
}

type letter struct {
	due    time.Time
	report report
}

type model struct {
	random  *rand.Rand
	planted planted
	now     time.Time
	nodes   []*modelNode

	poolDead bool
	broken   map[tunnel]time.Time // since when
}

func newModel(seed uint64, p planted) *model {
	m := &model{random: rand.New(rand.NewPCG(seed, 0)), planted: p, now: time.Unix(1e9, 0), broken: map[tunnel]time.Time{}}
	for i := range 2 + m.random.IntN(4) {
		name := fmt.Sprint("edge-", i+1)
		m.nodes = append(m.nodes, &modelNode{name: name, tracker: newTracker(name, false, m.now), inbox: map[string][]letter{}})
	}
	m.run(5 * time.Second)
	return m
}

func (m *model) upTo(d time.Duration) time.Duration { return time.Duration(m.random.Int64N(int64(d))) }
func (m *model) anyNode() *modelNode                { return m.nodes[m.random.IntN(len(m.nodes))] }

func (m *model) live() []*modelNode {
	return slices.DeleteFunc(slices.Clone(m.nodes), func(n *modelNode) bool { return !n.crashed.IsZero() })
}

func (m *model) run(d time.Duration) {
	for range d / modelStep {
		m.now = m.now.Add(modelStep)
		for _, n := range m.live() {
			own, state, _ := n.tracker.step(m.input(n), m.now)
			if state.Withdrawn != n.state.Withdrawn {
				n.changes++
			}
			n.state = state
			for _, to := range m.live() {
				to.inbox[n.name] = append(to.inbox[n.name], letter{m.now.Add(m.upTo(maxGossipDelay)), own})
			}
		}
	}
}

func (m *model) input(n *modelNode) input {
	in := input{standby: n.draining, peers: map[string]peer{}, results: map[Check]result{
		linkCheck: {failed: n.unlinked, passed: m.now, settle: linkSettle},
		xdpCheck:  {failed: n.detached, passed: m.now},
		modelPool: m.poolResult(n),
	}}
	for _, p := range m.nodes {
		if p == n || !p.crashed.IsZero() && m.now.Sub(p.crashed) > gossipVerdict {
			continue
		}
		for len(n.inbox[p.name]) > 1 && !n.inbox[p.name][1].due.After(m.now) {
			n.inbox[p.name] = n.inbox[p.name][1:]
		}
		var r report
		if letters := n.inbox[p.name]; len(letters) > 0 {
			r = letters[0].report
		}
		down := slices.ContainsFunc([]time.Time{m.broken[tunnel{n.name, p.name}], p.crashed}, func(since time.Time) bool {
			return !since.IsZero() && m.now.Sub(since) >= heartbeatDelay
		})
		in.peers[p.name] = peer{report: r, weighted: !r.Withdrawn && !r.Standby, down: down}
	}
	return in
}

func (m *model) poolResult(n *modelNode) result {
	lost := m.poolDead || n.cutOff
	switch {
	case lost == n.poolLost:
		n.poolDue = time.Time{}
	case n.poolDue.IsZero():
		n.poolDue = m.now.Add(m.upTo(maxPoolDelay))
	case !m.now.Before(n.poolDue):
		n.poolLost = lost
	}
	r := result{failed: n.poolLost, indirect: !m.planted.trustsProbes, settle: maxPoolDelay + time.Second}
	if !lost || m.planted.staleSuccess {
		r.passed = m.now
	}
	if lost || m.planted.staleFailure {
		n.poolFailed = m.now
	}
	r.stale = n.poolFailed
	return r
}

// cut breaks or repairs the tunnels to a node, from it, or both.
func (m *model) cut(n *modelNode, incoming, outgoing bool) {
	for _, p := range m.nodes {
		for t, is := range map[tunnel]bool{{p.name, n.name}: incoming, {n.name, p.name}: outgoing} {
			delete(m.broken, t)
			if is && p != n {
				m.broken[t] = m.now
			}
		}
	}
}

func (m *model) crash() {
	if live := m.live(); len(live) > 1 {
		live[m.random.IntN(len(live))].crashed = m.now
	}
}

// disturb applies a random event.
func (m *model) disturb() {
	n, coin := m.anyNode(), func() bool { return m.random.IntN(2) == 0 }
	switch m.random.IntN(12) {
	case 0, 1:
		n.unlinked = !n.unlinked
	case 2, 3:
		n.cutOff = !n.cutOff
	case 4:
		n.detached = !n.detached
	case 5:
		n.draining = !n.draining
	case 6:
		m.poolDead = !m.poolDead
	case 7, 8:
		m.cut(n, coin(), coin())
	case 9, 10:
		if to := m.anyNode(); to != n {
			m.broken[tunnel{n.name, to.name}] = m.now
		}
	case 11:
		m.crash()
	}
}

// settled verifies a cluster that has had no event for a while.
func (m *model) settled() error {
	candidates := slices.DeleteFunc(m.live(), func(n *modelNode) bool { return n.draining })
	serving := slices.DeleteFunc(slices.Clone(candidates), func(n *modelNode) bool { return n.state.Withdrawn })
	if len(candidates) > 0 && len(serving) == 0 {
		return errors.New("all nodes have withdrawn")
	}
	suspects := slices.DeleteFunc(slices.Clone(candidates), func(n *modelNode) bool {
		return !n.state.Withdrawn || n.unlinked || n.detached
	})
	if len(suspects) > max(1, len(candidates)/3) {
		return fmt.Errorf("%d of %d nodes are withdrawn on indirect evidence", len(suspects), len(candidates))
	}
	linked := slices.ContainsFunc(candidates, func(n *modelNode) bool { return !n.unlinked })
	for _, n := range candidates {
		tunnels := slices.ContainsFunc(candidates, func(p *modelNode) bool {
			return !m.broken[tunnel{n.name, p.name}].IsZero() || !m.broken[tunnel{p.name, n.name}].IsZero()
		})
		switch faulty := n.unlinked || n.cutOff || n.detached || tunnels; {
		case n.state.Withdrawn && !faulty:
			return fmt.Errorf("%s is withdrawn without a fault", n.name)
		case n.state.Withdrawn && len(n.state.Problems) == 0:
			return fmt.Errorf("%s is withdrawn without a problem in its status", n.name)
		case !n.state.Withdrawn && n.unlinked && linked:
			return fmt.Errorf("%s is in service without a link", n.name)
		}
		for _, owner := range serving {
			if !m.broken[tunnel{n.name, owner.name}].IsZero() && (!n.state.LocalOnly || m.planted.ignoresLocalOnly) {
				return fmt.Errorf("%s sends new connections to %s by a broken tunnel", n.name, owner.name)
			}
		}
	}
	return nil
}

func (m *model) changes() (all int) {
	for _, n := range m.nodes {
		all += n.changes
	}
	return all
}

// anyFaults: after any events, the traffic has a path, and the state is stable. Without faults, all nodes return.
func anyFaults(m *model) error {
	for range 1 + m.random.IntN(8) {
		m.disturb()
		m.run(m.upTo(6 * time.Second))
	}
	m.run(maxHoldDown + 10*time.Second)
	before := m.changes()
	m.run(20 * time.Second)
	if m.changes() != before {
		return fmt.Errorf("%d changes without an event", m.changes()-before)
	}
	if err := m.settled(); err != nil {
		return err
	}
	clear(m.broken)
	for _, n := range m.nodes {
		n.unlinked, n.cutOff, n.detached = false, false, false
	}
	m.run(maxHoldDown + 5*time.Second)
	return m.settled()
}

// commonFaults: crashes, and a pool that fails for all nodes, however briefly, withdraw no node at any time.
func commonFaults(m *model) error {
	for range 6 {
		m.poolDead = !m.poolDead
		if m.random.IntN(6) == 0 {
			m.crash()
		}
		if !m.poolDead {
			m.run(4 * time.Second) // for a pool that fails again within a delay of gossip, no rule can tell the cause
		}
		m.run(m.upTo(6 * time.Second))
	}
	if m.changes() > 0 {
		return errors.New("a node withdrew for a fault that is not its own")
	}
	return nil
}

// oneFault: a broken node withdraws within 3 s of the detection, and once; the others stay.
func oneFault(m *model) error {
	n, limit := m.anyNode(), 3*time.Second
	switch m.random.IntN(4) {
	case 0:
		n.unlinked = true
	case 1:
		n.detached = true
	case 2:
		n.cutOff, limit = true, limit+maxPoolDelay
	case 3:
		m.cut(n, true, len(m.nodes) > 2 && m.random.IntN(2) == 0) // two nodes cannot find the cause of a symmetric fault
	}
	m.run(limit)
	if !n.state.Withdrawn {
		return fmt.Errorf("%s is still in service after %s", n.name, limit)
	}
	m.run(20 * time.Second)
	if m.changes() != 1 {
		return fmt.Errorf("%d changes for one fault", m.changes())
	}
	return m.settled()
}

func explore(p planted, seeds uint64, scenarios ...func(*model) error) error {
	for seed := range seeds {
		for i, scenario := range scenarios {
			if err := scenario(newModel(seed, p)); err != nil {
				return fmt.Errorf("seed %d, scenario %d: %w", seed, i, err)
			}
		}
	}
	return nil
}

func TestAClusterWithBrokenNodesMatchesTheModel(t *testing.T) {
	if err := explore(planted{}, *modelSeeds, anyFaults, commonFaults, oneFault); err != nil {
		t.Fatal(err)
	}
}

func TestTheModelFindsPlantedFaults(t *testing.T) {
	testenv.SkipIfShort(t)
	for p, scenario := range map[planted]func(*model) error{
		{staleSuccess: true}: commonFaults, {staleFailure: true}: commonFaults, {ignoresLocalOnly: true}: anyFaults,
		{trustsProbes: true}: anyFaults,
	} {
		if explore(p, 100, scenario) == nil {
			t.Errorf("%+v is not found", p)
		}
	}
}

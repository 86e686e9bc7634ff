package readiness

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// pair is a cluster of the nodes a and b.
type pair struct {
	network gossiptest.Network

	mu     sync.Mutex      // guards the fields below
	silent map[string]bool // by node: its check reaches no backend
	states map[string]func() State
	failed int // connections of clients
	events []string
	load   load
	random *rand.Rand
}

// host is the view of one node.
type host struct {
	*pair
	gossiptest.Member
	name string
}

func (h host) Peers() []api.Peer             { return nil }
func (h host) Routable(_, _ netip.Addr) bool { return true }
func (host) Ignore(map[terms.BackendID]bool) {}
func (h host) Up(string) []terms.BackendID   { return nil }
func (h host) LastSuccess(string) time.Time  { return time.Now() }
func (h host) Recheck(string)                {}

func (h host) Probe(UplinkTargets, time.Time) UplinkStatus { return UplinkStatus{} }

func (h host) LostPools() map[string]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.silent[h.name] {
		return map[string]time.Time{"app": time.Now()}
	}
	return nil
}

// withWorkers adds the state of the workers to a view.
func (h host) withWorkers(v View) View {
	h.mu.Lock()
	defer h.mu.Unlock()
	v.Stalled = slices.Contains(h.load.stalled, h.name)
	v.Accepting = !v.Stalled && !slices.Contains(h.load.stuck, h.name)
	return v
}

func (h host) note(e terms.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events = append(h.events, e.Kind+" "+e.Subject)
}

// run lets some time pass with failing checks at some nodes, and returns the events.
func (p *pair) run(d time.Duration, silent map[string]bool) []string {
	p.mu.Lock()
	p.silent, p.events = silent, nil
	p.mu.Unlock()
	time.Sleep(d)
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.events
}

func (p *pair) start(t *testing.T, name, dir string) (c *Controller, stop func()) {
	h := host{p, p.network.Member(name), name}
	view := View{
		VIPs: []netip.Addr{netip.MustParseAddr("192.0.2.10")}, Members: []steering.Member{{Name: "a", Weight: 1}, {Name: "b", Weight: 1}},
		Config: &config.Config{
			Pools: []*config.Pool{{Name: "app", Check: &config.Check{}, Backends: []*config.Backend{{Address: "10.0.0.21:80", Weight: 1}}}},
		},
	}
	p.mu.Lock()
	p.random = rand.New(rand.NewPCG(1, 2))
	defer p.mu.Unlock()
	traffic := NewTraffic(h.take, func() {})
	c = New(Options{
		Node: name, Cluster: h, Health: h, Network: h, View: func() View { return h.withWorkers(view) },
		Down:    func() []netip.Addr { return nil },
		Traffic: traffic, Note: h.note, Changed: func() {}, Marker: filepath.Join(dir, name), Log: slog.New(slog.DiscardHandler),
	})
	if p.states == nil {
		p.states = map[string]func() State{}
	}
	p.states[name] = c.State
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { c.Run(ctx) })
	running.Go(func() { traffic.Run(ctx) })
	return c, func() { cancel(); running.Wait() }
}

// withPair runs a test on two healthy nodes, in simulated time.
func withPair(t *testing.T, test func(*pair)) {
	synctest.Test(t, func(t *testing.T) {
		p, dir := &pair{}, t.TempDir()
		for _, name := range []string{"a", "b"} {
			_, stop := p.start(t, name, dir)
			defer stop()
		}
		p.run(10*time.Second, nil)
		test(p)
	})
}

func TestFailedChecksWithdrawNoNodeWhoseRequestsSucceed(t *testing.T) {
	withPair(t, func(p *pair) {
		p.runWith(load{clients: 1}, 2*time.Second)
		if got := p.run(time.Minute, map[string]bool{"b": true}); got != nil {
			t.Errorf("events %q", got)
		}
	})
}

func TestStalledWorkersWithdrawANodeOnlyIfThoseOfAPeerRun(t *testing.T) {
	withPair(t, func(p *pair) {
		a, b := []string{"a"}, []string{"b"}
		// All workers pause. b is the first to notice that, and the last to notice the end.
		for _, l := range []load{{stalled: b, stuck: a}, {stalled: []string{"a", "b"}}, {stalled: b}, {}} {
			if got := p.runWith(l, 3*time.Second); got != nil {
				t.Errorf("%+v: events %q", l, got)
			}
		}
		if got := p.runWith(load{stalled: b}, 3*time.Second); !slices.Equal(got, []string{"node.withdrawn b"}) {
			t.Errorf("the workers of b alone: events %q", got)
		}
	})
}

func TestControllersWithdrawTheBrokenNodeAlsoAcrossItsRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, dir, broken := &pair{}, t.TempDir(), map[string]bool{"b": true}
		want := func(sentence string, got []string, events ...string) {
			t.Helper()
			if !slices.Equal(got, events) {
				t.Errorf("%s: events %q, want %q", sentence, got, events)
			}
		}
		a, stopA := p.start(t, "a", dir)
		defer stopA()
		_, stopB := p.start(t, "b", dir)
		want("a common fault", p.run(10*time.Second, map[string]bool{"a": true, "b": true}))
		want("its end", p.run(10*time.Second, nil))
		want("a fault of b", p.run(3*time.Second, broken), "node.withdrawn b")
		if s := a.State(); s.Withdrawn || !slices.Equal(s.WithdrawnPeers, []string{"b"}) || len(s.Problems) != 1 {
			t.Errorf("the state of a is %+v", s)
		}
		stopB()
		b, stopB := p.start(t, "b", dir)
		if !b.State().Withdrawn {
			t.Error("the next process of b starts in service")
		}
		want("the restart", p.run(time.Minute, broken))
		want("the repair", p.run(10*time.Second, nil), "node.returned b")
		stopB()
		b, stopB = p.start(t, "b", dir)
		defer stopB()
		if b.State().Withdrawn {
			t.Error("b starts as withdrawn after its return")
		}
	})
}

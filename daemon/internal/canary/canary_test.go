package canary

import (
	"encoding/json"
	"errors"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// pool is the behaviour of simulated backends. Latencies are log-normal.
type pool struct {
	errors float64
	median time.Duration
	stalls float64 // share of the requests that take a second
}

var healthy = pool{median: 20 * time.Millisecond}

// simulation is a cluster with its own clock and traffic.
type simulation struct {
	random         *rand.Rand
	now            time.Time
	promote        *config.Promote
	stable, canary pool
	rate           int // requests per second and node
	nodes          []*node
}

type node struct {
	Set
	name      string
	down      bool // the backends of the canary fail the checks of this node
	partition int  // nodes with the same number reach each other; negative: the node is dead
	counters  stats.CanaryOutcomes
	received  map[string]map[string]Counts // by node
}

func simulate(seed uint64, names ...string) *simulation {
	s := &simulation{random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0), stable: healthy, canary: healthy, rate: 200,
		promote: &config.Promote{
			ID: "id", Canary: "next", Stable: "app", First: 0.1, Steps: []config.Share{0.1, 0.25, 0.5},
			After: time.Minute, Requests: 1000, Errors: 0.01, Latency: 1.2,
		}}
	for _, name := range names {
		n := &node{name: name, received: map[string]map[string]Counts{}}
		n.Configure([]*config.Promote{s.promote}, s.now)
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *simulation) run(seconds int) {
	for range seconds {
		s.now = s.now.Add(time.Second)
		for _, n := range s.nodes {
			if n.partition >= 0 {
				s.tick(n)
			}
		}
	}
}

func (s *simulation) tick(n *node) {
	o := Observed{Now: s.now, Self: n.name, Backends: func(pool string) (usable, down int) {
		if pool == "next" && n.down {
			return 0, 1
		}
		return 1, 0
	}}
	for _, peer := range s.nodes {
		if peer == n {
			continue
		}
		if peer.partition == n.partition {
			n.Merge(peer.Snapshot().Decisions, s.now)
			n.received[peer.name] = peer.Snapshot().Counts
		}
		o.Peers = append(o.Peers, Peer{peer.name, peer.partition == n.partition, n.received[peer.name]})
	}
	n.Count(map[string]stats.CanaryOutcomes{"id": n.counters})
	share := n.status().Share
	for range s.rate {
		p, outcomes := s.stable, &n.counters.Stable
		if s.random.Float64() < share && !n.down {
			p, outcomes = s.canary, &n.counters.Canary
		}
		latency := time.Duration(float64(p.median) * math.Exp(0.7*s.random.NormFloat64()))
		if s.random.Float64() < p.stalls {
			latency = time.Second
		}
		outcomes.Observe(latency, s.random.Float64() < p.errors)
	}
	n.Count(map[string]stats.CanaryOutcomes{"id": n.counters})
	n.Judge(o)
}

func (n *node) status() api.Canary { return n.Snapshot().Status[0] }

func (s *simulation) command(t *testing.T, node int, action string) {
	t.Helper()
	decisions, err := s.nodes[node].Command(api.CanaryCommand{Pool: "next", Action: action}, "ann", s.now)
	if err != nil {
		t.Fatal(err)
	}
	s.nodes[node].Merge(decisions, s.now)
}

// after runs for some seconds, and checks all live nodes.
func (s *simulation) after(t *testing.T, seconds int, state api.CanaryState, share float64) {
	t.Helper()
	s.run(seconds)
	for _, n := range s.nodes {
		if got := n.status(); n.partition >= 0 && (got.State != state || got.Share != share) {
			t.Fatalf("node %s has %+v, want %s at %v", n.name, got, state, share)
		}
	}
}

func TestAVerdictNeedsAMinimumOfErrors(t *testing.T) {
	var o stats.CanaryOutcomes
	for range 1000 {
		o.Stable.Observe(time.Millisecond, false)
	}
	for failed := 1; failed <= minErrors; failed++ {
		o.Canary.Observe(time.Millisecond, true)
		if _, certain := compareErrors(&config.Promote{Errors: 0.01}, &o, false); certain != (failed == minErrors) {
			t.Errorf("after %d errors in as many requests, certain is %v", failed, certain)
		}
	}
}

func TestTheVerdictDependsOnTheStablePoolAndNotOnChance(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		stable, canary pool
		seconds        int
		reason         string // expected reason for the rollback; "" if the canary is promoted
	}{
		"equal":               {healthy, healthy, 300, ""},
		"equally faulty":      {pool{0.05, 20 * ms, 0}, pool{0.05, 20 * ms, 0}, 600, ""},
		"within the limits":   {healthy, pool{0.002, 21 * ms, 0}, 300, ""},
		"under a millisecond": {pool{0, ms / 8, 0}, pool{0, ms / 3, 0}, 300, ""},
		"broken":              {healthy, pool{1, ms, 0}, 1, "100% of"},
		"3% errors":           {healthy, pool{0.03, 20 * ms, 0}, 60, "the limit is +1%"},
		"three times as slow": {healthy, pool{0, 60 * ms, 0}, 8, "p50 latency"},
		"a third slower":      {healthy, pool{0, 27 * ms, 0}, 60, "the limit is 1.2x"},
		"slow tail":           {healthy, pool{0, 18 * ms, 0.08}, 60, "p95 latency"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range testenv.Amount[uint64](20, 3) {
				s := simulate(seed, "a")
				s.stable, s.canary = c.stable, c.canary
				if c.reason == "" {
					s.after(t, c.seconds, api.CanaryPromoted, 1)
					continue
				}
				s.after(t, c.seconds, api.CanaryRolledBack, 0)
				if events, _ := s.nodes[0].TakeChanges(); len(events) != 2 || events[1].Kind != "canary.failed" ||
					!strings.Contains(events[1].Detail, c.reason) {
					t.Fatalf("events: %v", events)
				}
			}
		})
	}
}

func TestAStepNeedsItsTimeAndTheRequestsOfAllNodes(t *testing.T) {
	s := simulate(1, "a", "b", "c")
	s.rate = 10 // the canary gets 3 requests per second
	s.after(t, 290, api.CanaryRunning, 0.1)
	for s.nodes[0].status().Share == 0.1 && s.now.Unix() < 1e9+380 {
		s.run(1)
	}
	s.rate = 200
	s.after(t, 59, api.CanaryRunning, 0.25)
	s.after(t, 1, api.CanaryRunning, 0.5)
}

func TestTheNextNodeContinuesTheStepWithTheCountsOfADeadOne(t *testing.T) {
	s := simulate(1, "a", "b")
	s.run(30) // 600 requests on each node
	s.nodes[0].partition, s.rate = -1, 0
	s.after(t, 30, api.CanaryRunning, 0.25)
	s.nodes[0].partition = 0
	s.after(t, 1, api.CanaryRunning, 0.25)
}

func TestARollbackWinsAfterAPartition(t *testing.T) {
	s := simulate(1, "a", "b")
	s.nodes[1].partition = 1
	s.command(t, 1, "rollback")
	s.run(70)
	s.command(t, 0, "pause")
	s.command(t, 0, "promote")
	s.nodes[1].partition = 0
	s.after(t, 1, api.CanaryRolledBack, 0)
	if _, err := s.nodes[0].Command(api.CanaryCommand{Pool: "next", Action: "resume"}, "ann", s.now); !errors.Is(err, ErrEnded) {
		t.Errorf("resume after a rollback: %v", err)
	}
	s.command(t, 0, "promote")
	s.after(t, 1, api.CanaryPromoted, 1)
	s.command(t, 1, "restart")
	s.after(t, 1, api.CanaryRunning, 0.1)
}

func TestAPausedCanaryIsRolledBackAtOnceAfterAnHour(t *testing.T) {
	s := simulate(1, "a")
	s.command(t, 0, "pause")
	s.after(t, 3600, api.CanaryPaused, 0.1)
	s.canary.errors = 1
	s.after(t, 2, api.CanaryRolledBack, 0)
	if events, _ := s.nodes[0].TakeChanges(); len(events) != 3 {
		t.Errorf("events: %v", events)
	}
}

func TestBackendsThatAreDownEndOnlyACanaryThatHasServed(t *testing.T) {
	s := simulate(1, "a")
	s.nodes[0].down = true
	s.after(t, 100, api.CanaryRunning, 0.1)
	s.nodes[0].down = false
	s.run(1)
	s.nodes[0].down = true
	s.after(t, 1, api.CanaryRolledBack, 0)
}

func TestANodeThatLosesItsNetworkDoesNotEndTheCanary(t *testing.T) {
	s := simulate(1, "a", "b")
	s.run(5)
	s.nodes[0].down = true // the canary still serves the requests of b
	s.after(t, 5, api.CanaryRunning, 0.1)
	s.nodes[0].partition, s.rate = 1, 0
	s.after(t, 5, api.CanaryRunning, 0.1)
}

func TestAnOutageOfBothPoolsCausesNoDecision(t *testing.T) {
	for _, share := range []float64{1, 0.99} {
		s := simulate(1, "a")
		s.stable.errors, s.canary.errors = share, share
		s.after(t, 200, api.CanaryRunning, 0.1)
		s.stable, s.canary = healthy, healthy
		s.after(t, 900, api.CanaryPromoted, 1)
	}
}

func TestCountsSurviveARestartAndBeginAgainAfterAReboot(t *testing.T) {
	s := simulate(1, "a")
	n := s.nodes[0]
	s.after(t, 110, api.CanaryRunning, 0.25)
	saved, err := json.Marshal(&n.Set)
	n.Set = Set{}
	if err := errors.Join(err, json.Unmarshal(saved, &n.Set)); err != nil {
		t.Fatal(err)
	}
	n.Configure([]*config.Promote{s.promote}, s.now)
	s.after(t, 15, api.CanaryRunning, 0.5)
	n.counters, s.rate = stats.CanaryOutcomes{}, 1
	s.after(t, 100, api.CanaryRunning, 0.5)
	if got := n.status(); got.Results.Requests+got.StableResults.Requests != 100 {
		t.Errorf("after 100 requests: %+v", got)
	}
}

func TestANodeThatMissedARemovalDoesNotPromoteTheNextRelease(t *testing.T) {
	s := simulate(1, "a", "b")
	s.after(t, 200, api.CanaryPromoted, 1)
	s.nodes[1].Configure(nil, s.now)
	s.nodes[1].Configure([]*config.Promote{s.promote}, s.now)
	s.after(t, 1, api.CanaryRunning, 0.1)
}

func TestQuantilesAreAccurateToABucket(t *testing.T) {
	for _, latency := range []time.Duration{time.Millisecond, 7 * time.Millisecond, time.Second, time.Minute} {
		var o stats.Outcomes
		o.Observe(latency, false)
		if got := quantile(&o, 0.95); math.Abs(float64(got)/float64(latency)-1) > 0.045 {
			t.Errorf("%s counts as %s", latency, got)
		}
	}
}

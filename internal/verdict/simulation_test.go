package verdict

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// A flow is a stream of equal requests. Unless lbd rejects them, they go to the backends a and b of the pool app.
type flow struct {
	rate    float64 // per second
	cause   stats.Cause
	seconds float64
	cache   string // the result of the cache
	node    int    // from 1; 0: any
}

func served(route string, rate float64) flow { return answered(route, rate, 200) }

func answered(route string, rate float64, status int) flow {
	return flow{rate: rate, cause: stats.Cause{Route: route, Pool: "app", Status: status, Rejected: status/100 == 4}}
}

func rejected(route string, rate float64, status int, reason lb.Reason) flow {
	return flow{rate: rate, cause: stats.Cause{Route: route, Status: status, Reason: reason, Rejected: true}}
}

func unrouted(rate float64) flow { return rejected(stats.NoRoute, rate, 404, lb.NoRoute) }

func (f flow) at(backend string) flow       { f.cause.Backend = backend; return f }
func (f flow) with(reason lb.Reason) flow   { f.cause.Reason = reason; return f }
func (f flow) taking(seconds float64) flow  { f.seconds = seconds; return f }
func (f flow) fromCache(result string) flow { f.cache = result; return f }
func (f flow) on(node int) flow             { f.node = node; return f }

// simulatedNode counts as the workers do.
type simulatedNode struct {
	history  History
	total    uint64
	routes   map[string]*stats.Series
	failures map[stats.Cause]uint64
	backends map[terms.BackendID]*stats.BackendLoad
	cache    map[string]float64
}

func (n *simulatedNode) count(f flow) {
	c, route := f.cause, entry(n.routes, f.cause.Route)
	bucket, _ := slices.BinarySearch(stats.TimingBounds[:], max(f.seconds, 0.002))
	n.total++
	route.Name = c.Route
	route.Classes[c.Status/100]++
	route.Buckets[bucket]++
	if c.Status >= 400 || c.Rejected {
		n.failures[c]++
	}
	if f.cache != "" {
		n.cache[f.cache]++
	}
	if c.Backend != "" {
		b := entry(n.backends, c.BackendID())
		b.ID = c.BackendID()
		b.Requests++
		if c.Status >= 500 {
			b.Failures++
		}
	}
}

func (n *simulatedNode) stats() (s stats.Stats) {
	s.Routes.Total = n.total
	for _, name := range sortedKeys(n.routes) {
		s.Routes.Series = append(s.Routes.Series, *n.routes[name])
	}
	for cause, count := range n.failures {
		s.Failures = append(s.Failures, stats.Failure{Cause: cause, Count: count})
	}
	for b := range maps.Values(n.backends) {
		s.Backends = append(s.Backends, *b)
	}
	for result, count := range n.cache {
		s.Samples = append(s.Samples,
			stats.Sample{Name: "lbd_cache_requests_total", Labels: []string{"pool", "app", "result", result}, Value: count})
	}
	return s
}

// A simulation is a cluster at which requests arrive at random times.
type simulation struct {
	t      *testing.T
	random *rand.Rand
	now    time.Time
	nodes  []*simulatedNode
}

func simulate(t *testing.T, seed uint64, nodes int) *simulation {
	s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 1)), now: time.Unix(1e9, 0)}
	for range nodes {
		n := &simulatedNode{
			routes: map[string]*stats.Series{}, failures: map[stats.Cause]uint64{},
			backends: map[terms.BackendID]*stats.BackendLoad{}, cache: map[string]float64{},
		}
		n.history.Begin(s.now, n.stats())
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *simulation) run(d time.Duration, flows ...flow) {
	for range d / time.Second {
		for _, f := range flows {
			for at := s.random.ExpFloat64(); at < f.rate; at += s.random.ExpFloat64() {
				s.send(f)
			}
		}
		s.now = s.now.Add(time.Second)
		for _, n := range s.nodes {
			if s.now.Sub(n.history.StepBegan) >= Step {
				n.history.Advance(s.now, n.stats())
			}
		}
	}
}

func (s *simulation) send(f flow) {
	if f.cause.Pool != "" && f.cause.Backend == "" {
		f.cause.Backend = []string{"a:80", "b:80"}[s.random.IntN(2)]
	}
	if f.node == 0 {
		f.node = 1 + s.random.IntN(len(s.nodes))
	}
	s.nodes[f.node-1].count(f)
}

func (s *simulation) change(text string, edits map[string]Edit) {
	for _, n := range s.nodes {
		n.history.Add(s.now, n.stats())
		n.history.Changed(text, edits)
	}
}

// upgrade passes the histories through their files.
func (s *simulation) upgrade() {
	for _, n := range s.nodes {
		text, _ := json.Marshal(n.history)
		n.history = History{}
		if err := json.Unmarshal(text, &n.history); err != nil {
			s.t.Fatal(err)
		}
		n.history.Begin(s.now, n.stats())
	}
}

// status returns a line for each problem, and the notes.
func (s *simulation) status() (lines, notes []string) {
	var reports []*Report
	for i, n := range s.nodes {
		n.history.Add(s.now, n.stats())
		reports = append(reports, n.history.Report(fmt.Sprint("n", i+1),
			map[terms.BackendID]bool{{Pool: "app", Address: "a:80"}: false, {Pool: "app", Address: "b:80"}: false}, nil))
	}
	problems, notes := Judge(reports...)
	for _, p := range Fold(problems) {
		lines = append(lines, fmt.Sprintf("%s on %v: %s", p.Subject+" "+startOf(p, s.now).Detail, p.Nodes, p.Do))
	}
	return lines, notes
}

// want requires exactly one problem for each pattern.
func (s *simulation) want(patterns ...string) {
	s.t.Helper()
	got, _ := s.status()
	if !slices.EqualFunc(got, patterns, func(line, pattern string) bool { return regexp.MustCompile(pattern).MatchString(line) }) {
		s.t.Fatalf("at %v the problems are\n%s\nwant %q", s.now.Sub(time.Unix(1e9, 0)), strings.Join(got, "\n"), patterns)
	}
}

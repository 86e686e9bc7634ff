package verdict

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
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

	kind     stats.AttemptKind // "": requests
	host     string            // "": shop.example
	location string            // the other public host to which a redirect leads
	listener string            // "": web
	toHTTPS  bool              // a redirect leads to the same URL with HTTPS
	networks [2]int            // the first of the clients' networks, and their number; 0: the usual visitors
	burst    int               // requests that a client makes at once; 0: one
	bytes    telemetry.Bytes   // of a connection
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

func (f flow) plain() flow                       { f.listener = "plain"; return f }
func (f flow) forHost(name string) flow          { f.host = name; return f }
func (f flow) to(host string) flow               { f.location = host; return f }
func (f flow) from(first, n int) flow            { f.networks = [2]int{first, n}; return f }
func (f flow) inBurstsOf(n int) flow             { f.burst = n; return f }
func (f flow) withGRPC(code stats.GRPCCode) flow { f.cause.GRPC = code; return f }

// handshakes fail for this reason, unless it is "".
func handshakes(rate float64, why lb.Reason) flow {
	return flow{rate: rate, kind: stats.HandshakeAttempts, cause: stats.Cause{Reason: why}}
}

// connections carry this many bytes from their clients and back.
func connections(rate float64, in, out int64) flow {
	return flow{rate: rate, kind: stats.ConnectionAttempts, cause: stats.Cause{Pool: "app"}, bytes: telemetry.Bytes{In: in, Out: out}}
}

// simulatedNode counts as the workers do.
type simulatedNode struct {
	history  History
	total    uint64
	routes   map[string]*stats.Series
	failures map[stats.Cause]uint64
	backends map[terms.BackendID]*stats.BackendLoad
	cache    map[string]float64
	attempts telemetry.Attempts
	tally    telemetry.Tally
}

// attempt passes the record of one of a flow's attempts to the counters that workers use.
func (n *simulatedNode) attempt(f flow, client netip.Addr, now time.Time) {
	c, took := f.cause, time.Duration(max(f.seconds, 0.002)*float64(time.Second))
	at := stats.Place{Kind: cmp.Or(f.kind, stats.RequestAttempts), Listener: cmp.Or(f.listener, "web"), Host: cmp.Or(f.host, "shop.example")}
	switch {
	case at.Kind == stats.ConnectionAttempts:
		at.Listener, at.Host = "db", ""
	case f.host == noHost:
		at.Host = ""
	case c.Route != stats.NoRoute:
		at.Route = c.Route
	}
	o := telemetry.Record{Host: at.Host, Status: c.Status, Reason: c.Reason, Pool: c.Pool, Generated: c.Pool == "" && c.Status != 0,
		Latency: took, Total: took, BytesIn: f.bytes.In, BytesOut: f.bytes.Out, RedirectHost: f.location, RedirectsToHTTPS: f.toHTTPS}
	if c.GRPC != 0 {
		o.GRPCStatus = fmt.Sprint(int(c.GRPC))
	}
	n.attempts.Count(&n.tally, at, client, &o, now)
}

// noHost is the host of a handshake without a server name.
const noHost = "-"

func (n *simulatedNode) count(f flow) {
	if f.kind != "" {
		return
	}
	c, route := f.cause, entry(n.routes, f.cause.Route)
	bucket, _ := slices.BinarySearch(stats.TimingBounds[:], max(f.seconds, 0.002))
	n.total++
	route.Name = c.Route
	route.Classes[c.Status/100]++
	route.Add(&stats.Series{Buckets: append(make([]uint64, bucket), 1)})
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

func (n *simulatedNode) stats(now time.Time) (s stats.Stats) {
	s.Attempts, _ = n.attempts.Collect([]*telemetry.Tally{&n.tally}, now)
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
	t      testing.TB
	random *rand.Rand
	now    time.Time
	nodes  []*simulatedNode
}

func simulate(t testing.TB, seed uint64, nodes int) *simulation {
	s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 1)), now: time.Unix(1e9, 0)}
	for range nodes {
		n := &simulatedNode{
			routes: map[string]*stats.Series{}, failures: map[stats.Cause]uint64{},
			backends: map[terms.BackendID]*stats.BackendLoad{}, cache: map[string]float64{},
		}
		n.history.Begin(s.now, n.stats(s.now))
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *simulation) run(d time.Duration, flows ...flow) {
	for range d / time.Second {
		for _, f := range flows {
			for at := s.random.ExpFloat64(); at < f.rate/float64(max(f.burst, 1)); at += s.random.ExpFloat64() {
				s.send(f)
			}
		}
		s.now = s.now.Add(time.Second)
		for _, n := range s.nodes {
			if s.now.Sub(n.history.StepBegan) >= Step {
				n.history.Advance(s.now, n.stats(s.now))
			}
		}
	}
}

// visitors is the number of networks from which a site's usual clients come. Those from this number on are strangers.
const visitors = 240

func (s *simulation) send(f flow) {
	if f.node == 0 {
		f.node = 1 + s.random.IntN(len(s.nodes))
	}
	network := f.networks[0] + s.random.IntN(cmp.Or(f.networks[1], visitors))
	client := netip.AddrFrom4([4]byte{10, byte(network >> 8), byte(network), 7})
	for range max(f.burst, 1) {
		one := f
		if f.cause.Pool != "" && f.cause.Backend == "" {
			one.cause.Backend = []string{"a:80", "b:80"}[s.random.IntN(2)]
		}
		s.nodes[f.node-1].count(one)
		s.nodes[f.node-1].attempt(one, client, s.now)
	}
}

func (s *simulation) change(text string, edits map[string]Edit) {
	for _, n := range s.nodes {
		n.history.Add(s.now, n.stats(s.now))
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
		n.history.Begin(s.now, n.stats(s.now))
	}
}

func (s *simulation) reports() (reports []*Report) {
	for i, n := range s.nodes {
		n.history.Add(s.now, n.stats(s.now))
		inService := map[terms.BackendID]bool{}
		for id := range n.backends {
			if id.Address == "a:80" || id.Address == "b:80" {
				inService[id] = false
			}
		}
		reports = append(reports, n.history.Report(fmt.Sprint("n", i+1), inService, nil))
	}
	return reports
}

// status returns a line for each problem, and the notes.
func (s *simulation) status() (lines, notes []string) {
	problems, notes := Judge(s.reports()...)
	for _, p := range Fold(problems) {
		lines = append(lines, fmt.Sprintf("%s on %v: %s", string(p.Subject)+" "+startOf(p, s.now).Detail, p.Nodes, p.Do))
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

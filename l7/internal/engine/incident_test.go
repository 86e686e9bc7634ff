package engine

import (
	"container/heap"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7/fairshare"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// These tests send requests through the balancers, queues and ejections of two real engines, as on a node with two worker
// processes. Clients, backends and the time are simulated.

type fault string

const (
	noFault   fault = "none"
	slow      fault = "slow"      // 5 times
	pauses    fault = "pauses"    // for 1 s of every 4
	fails     fault = "fails"     // at once
	failsHalf fault = "half"      // of the requests, after their work
	notFound  fault = "not found" // at once
	hangs     fault = "hangs"
)

const (
	workers    = 4 // of a backend with weight 1
	meanWork   = 40 * time.Millisecond
	clientWait = 3 * time.Second
)

// incident is a pool whose first backends have a fault for some time.
type incident struct {
	seed     uint64
	weights  []int
	keys     string  // of the pool
	load     float64 // share of the capacity
	isMixed  bool    // one request in ten costs 20 times as much
	badShare float64 // of the requests, which fail everywhere during the incident; -1: every second one
	missing  float64 // share of the requests that get a 404 everywhere
	fault    fault
	sick     int // backends with the fault

	from, until, end time.Duration
	noPoolQueue      bool // a planted fault
}

func equal(n int) []int { return slices.Repeat([]int{1}, n) }

type event struct {
	at time.Duration
	do func()
}

type events []event

func (e events) Len() int           { return len(e) }
func (e events) Less(i, j int) bool { return e[i].at < e[j].at }
func (e events) Swap(i, j int)      { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)        { *e = append(*e, x.(event)) }
func (e *events) Pop() (last any) {
	last, *e = (*e)[len(*e)-1], (*e)[:len(*e)-1]
	return last
}

type simulation struct {
	incident
	now      time.Duration
	events   events
	threads  []*Thread
	servers  []simulatedServer
	requests []*simulatedRequest

	ejected    map[int]bool // at any time
	waitedIdly bool         // a request has waited beside a free backend
}

type simulatedServer struct {
	busy  int
	queue []*simulatedRequest
}

// simulatedRequest makes the calls of an Exchange that is never retried, such as a POST.
type simulatedRequest struct {
	*simulation
	thread  *Thread
	entry   QueueEntry
	backend *Backend // nil until it is sent

	arrived, sent, work, took time.Duration
	luck                      float64
	isBad, isTrial            bool
	isOver, hasFailed         bool
}

func (in incident) run(t *testing.T) *simulation {
	s := &simulation{incident: in, servers: make([]simulatedServer, len(in.weights)), ejected: map[int]bool{}}
	backends, capacity := "", 0
	for i, w := range in.weights {
		backends += fmt.Sprintf(`{ address: "10.0.0.1:%d", weight: %d },`, i+1, w)
		capacity += w * workers
	}
	cfg, err := config.Parse([]byte(`{ listeners: { web: { bind: ":1" } }, routes: [pool: a], pools: { a: { `+in.keys+` backends: [`+backends+`] } } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	today := time.Now().Round(0)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(today)) // the clock of a loop must not be negative
		for i := range uint64(2) {
			en, err := New(Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer en.CloseLoops()
			snapshot, err := (&SnapshotBuilder{Engine: en}).Prepare(1, cfg, nil)
			if err != nil {
				t.Fatal(err)
			}
			en.Commit(snapshot)
			en.Threads[0].random.Seed(in.seed, i)
			s.threads = append(s.threads, en.Threads[0])
		}
		s.arrive(rand.New(rand.NewPCG(in.seed, 2)), float64(meanWork)/in.load/float64(capacity))
		for len(s.events) > 0 {
			e := heap.Pop(&s.events).(event)
			time.Sleep(e.at - s.now)
			s.now = e.at
			s.settle()
			e.do()
			s.settle()
		}
	})
	return s
}

func (s *simulation) after(d time.Duration, do func()) { heap.Push(&s.events, event{s.now + d, do}) }

// settle lets the engines complete their work, and checks their state.
func (s *simulation) settle() {
	synctest.Wait()
	for _, t := range s.threads {
		t.Loop.Simulate()
		c := &t.Engine.View.Load().PoolViews[0]
		for _, b := range c.spare {
			s.ejected[b.Index] = true
		}
		if slices.ContainsFunc(c.Backends, func(b *Backend) bool { return b.Load.Pending.Load() > 0 }) {
			s.waitedIdly = s.waitedIdly || slices.ContainsFunc(c.Backends, func(b *Backend) bool { return b.HasRoom() && b.isSound() })
		}
	}
}

func (s *simulation) isIncident() bool { return s.from <= s.now && s.now < s.until }

func (s *simulation) arrive(random *rand.Rand, meanPause float64) {
	s.after(time.Duration(random.ExpFloat64()*meanPause), func() {
		work := float64(meanWork) * math.Exp(0.5*random.NormFloat64()-0.125)
		if s.isMixed {
			if work /= 2.9; random.IntN(10) == 0 {
				work *= 20
			}
		}
		r := &simulatedRequest{simulation: s, thread: s.threads[random.IntN(2)], arrived: s.now, work: time.Duration(work), luck: random.Float64()}
		if r.isBad = s.isIncident() && random.Float64() < s.badShare; s.badShare < 0 {
			r.thread, r.isBad = s.threads[0], len(s.requests)%2 == 0
		}
		s.requests = append(s.requests, r)
		r.pick()
		s.after(clientWait, func() { r.finish(balance.Abandoned) })
		if s.now < s.end {
			s.arrive(random, meanPause)
		}
	})
}

func (r *simulatedRequest) HashKey(*config.HashKey) (uint64, bool) { return 0, false }
func (r *simulatedRequest) IsConnection() bool                     { return false }
func (r *simulatedRequest) CanRiskTrial() bool                     { return false }
func (r *simulatedRequest) NeedsAnother() bool                     { return false }
func (r *simulatedRequest) Reselect(*View)                         { r.entry.Leave("gone"); r.pick() }

func (r *simulatedRequest) pick() {
	v := r.thread.Engine.View.Load()
	b, choice := v.Pick(r.thread, v.Pools[0], r, new([]int))
	if r.isTrial = choice.IsTrial; b.HasWaitersBefore(choice.IsFree) || !r.TryBackend(b) {
		r.thread.Enqueue(r, fairshare.Client{}, &r.entry, b, choice.IsFree && !r.noPoolQueue)
	}
}

func (r *simulatedRequest) TryBackend(b *Backend) bool {
	if !b.reserve() {
		return false
	}
	if r.entry.Queue != nil {
		r.entry.Leave(OutcomeServed)
	}
	if r.backend, r.sent = b, r.now; b.Load.waiting() == 1 {
		b.Load.Stats.ResetSilence(r.thread.Loop.Now())
	}
	r.servers[b.Index].queue = append(r.servers[b.Index].queue, r)
	r.serve(b.Index)
	return true
}

// serve gives the next request of a backend to a free worker.
func (s *simulation) serve(i int) {
	server := &s.servers[i]
	if len(server.queue) == 0 || server.busy == workers*s.weights[i] {
		return
	}
	r := server.queue[0]
	server.queue, server.busy = server.queue[1:], server.busy+1
	work, result := r.work, balance.Succeeded
	if r.isBad {
		result = balance.Failed
	} else if r.luck < s.missing {
		result = balance.Rejected
	}
	switch f := s.fault; {
	case i >= s.sick || !s.isIncident():
	case f == slow:
		work *= 5
	case f == pauses:
		work += max(0, time.Second-(s.now-s.from)%(4*time.Second))
	case f == hangs:
		work += s.until - s.now
	case f == fails:
		work, result = time.Millisecond, balance.Failed
	case f == notFound:
		work, result = time.Millisecond, balance.Rejected
	case f == failsHalf && r.luck < 0.5:
		result = balance.Failed
	}
	s.after(work, func() {
		server.busy--
		r.finish(result)
		s.serve(i)
	})
}

func (r *simulatedRequest) finish(result balance.Result) {
	if r.isOver {
		return
	}
	r.isOver, r.took, r.hasFailed = true, r.now-r.arrived, result != balance.Succeeded
	b := r.backend
	if b == nil {
		r.entry.Leave("gone")
		return
	}
	if result != balance.Abandoned {
		b.Load.Stats.ResetSilence(r.thread.Loop.Now())
	}
	b.observe(r.thread, &balance.Outcome{Result: result, Latency: r.now - r.sent, Queued: r.sent - r.arrived, Trial: r.isTrial}, lb.UpstreamStatus)
	b.end()
	b.Endpoint.wakeQueue(r.thread)
}

// summary describes the requests that arrived in a period.
type summary struct {
	p99    time.Duration
	failed float64
	shares []float64 // of each backend, relative to that of its weight
}

func (s *simulation) between(from, until time.Duration) summary {
	out, total := summary{shares: make([]float64, len(s.weights))}, 0
	var times []time.Duration
	for _, r := range s.requests {
		if r.arrived < from || r.arrived >= until {
			continue
		}
		if times = append(times, r.took); r.hasFailed {
			out.failed++
		}
		if r.backend != nil {
			out.shares[r.backend.Index]++
		}
	}
	slices.Sort(times)
	out.p99, out.failed = times[len(times)*99/100].Round(time.Millisecond), out.failed/float64(len(times))
	for _, w := range s.weights {
		total += w
	}
	for i, w := range s.weights {
		out.shares[i] *= float64(total) / float64(w*len(times))
	}
	return out
}

func (s summary) String() string {
	return fmt.Sprintf("p99 %v, %.2f %% failed, shares %.2f", s.p99, 100*s.failed, s.shares[:min(len(s.shares), 8)])
}

// measured returns the incident of bench/incident.
func measured(f fault) incident {
	return incident{seed: 1, weights: equal(6), load: 0.7, fault: f, sick: 1, from: 3 * time.Second, until: 18 * time.Second, end: 18 * time.Second}
}

func (in incident) summary(t *testing.T) summary { return in.run(t).between(in.from, in.until) }

func TestClientsDoNotNoticeASickBackend(t *testing.T) {
	oneQueue := measured(noFault)
	oneQueue.weights, oneQueue.load = []int{5}, 0.84
	ideal := oneQueue.summary(t)
	for _, f := range []fault{noFault, slow, pauses, fails, hangs} {
		if got := measured(f).summary(t); float64(got.p99) > 1.2*float64(ideal.p99) || got.failed > 0.002 {
			t.Errorf("%s: %v; one queue has %v", f, got, ideal)
		}
	}
}

func TestAFastErrorAttractsNoRequests(t *testing.T) {
	if got := measured(notFound).summary(t); got.shares[0] > 1.02 {
		t.Error(got)
	}
}

// The other backends cannot take all requests.
func TestEjectionDoesNotOverloadTheRest(t *testing.T) {
	for _, f := range []fault{fails, failsHalf, hangs} {
		for n, load := range map[int]float64{2: 0.7, 6: 0.95} {
			in := measured(f)
			in.weights, in.load, in.until, in.end = equal(n), load, 45*time.Second, 45*time.Second
			most := 1 / float64(n) // with round robin
			if f == failsHalf {
				most /= 2
			}
			if got := in.summary(t); got.failed > 1.05*most {
				t.Errorf("%s, %d backends: %v", f, n, got)
			}
		}
	}
}

func TestWeightsHoldAtEveryLoad(t *testing.T) {
	for _, weights := range [][]int{{1, 1, 1}, {1, 2, 3}, {1, 19}} {
		for _, load := range []float64{0.003, 0.1, 0.5, 0.9} {
			in := incident{weights: weights, load: load, isMixed: true, end: time.Duration(float64(7*time.Second) / load)}
			if got := in.run(t).between(0, in.end); slices.Min(got.shares) < 0.8 || slices.Max(got.shares) > 1.2 {
				t.Errorf("weights %v, load %v: %v", weights, load, got)
			}
		}
	}
}

func TestARequestThatFailsEverywhereEjectsNoBackend(t *testing.T) {
	for seed := range uint64(testenv.Amount(200, 20)) {
		random := rand.New(rand.NewPCG(seed, 0))
		in := incident{seed: seed, weights: equal(oneOf(random, 2, 2, 3, 6, 20)), load: oneOf(random, 0.001, 0.05, 0.7),
			badShare: oneOf(random, -1, 0.02, 0.2, 0.5, 0.9, 1), keys: oneOf(random, "", "balance: round_robin,")}
		in.end = time.Duration(float64(20*time.Second) / in.load / float64(len(in.weights)))
		in.from, in.until = in.end/4, in.end*3/4
		if s := in.run(t); len(s.ejected) > 0 {
			t.Errorf("%+v ejected %v", in, s.ejected)
		} else if got := s.between(0, in.end); in.end > window && slices.Min(got.shares) < 0.7 {
			t.Errorf("%+v: %v", in, got)
		}
	}
}

func oneOf[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

const settling, window = 30 * time.Second, 5 * time.Second

func randomIncident(seed uint64) incident {
	random := rand.New(rand.NewPCG(seed, 0))
	n := oneOf(random, 2, 3, 6, 12)
	in := incident{seed: seed, weights: equal(n), sick: 1 + random.IntN(n/2), fault: oneOf(random, slow, pauses, fails, failsHalf, hangs),
		keys: oneOf(random, "", "connections: { requests: 2 },"), badShare: oneOf(random, 0, 0, 0.05), from: oneOf(random, 0, window)}
	in.load = (0.4 + 0.4*random.Float64()) * float64(n-in.sick) / float64(n) // the others can bear it
	in.until = in.from + time.Duration(1+random.IntN(45))*time.Second
	in.end = in.until + settling + 2*window
	return in
}

// violation returns the first promise that an incident has broken.
func (s *simulation) violation() error {
	if s.waitedIdly {
		return errors.New("a request waited beside a free backend")
	}
	for i := range s.ejected {
		if i >= s.sick {
			return fmt.Errorf("the healthy backend %d was ejected", i)
		}
	}
	for at := s.from + 2*window; at+window <= s.until && s.fault != pauses; at += window {
		got := s.between(at, at+window)
		if healthy := got.shares[s.sick:]; slices.Max(got.shares[:s.sick]) > 0.5 || slices.Min(healthy) < 0.7*slices.Max(healthy) {
			return fmt.Errorf("the shares have not settled at %v: %v", at, got)
		}
	}
	for at := s.until + settling; at < s.end; at += window {
		if got := s.between(at, at+window); slices.Min(got.shares) < 0.8 || got.failed > 0 {
			return fmt.Errorf("the pool has not recovered at %v: %v", at, got)
		}
	}
	return nil
}

func TestRandomIncidentsSettleAndEnd(t *testing.T) {
	for seed := range uint64(testenv.Amount(150, 12)) {
		if s := randomIncident(seed).run(t); s.violation() != nil {
			t.Errorf("%+v: %v", s.incident, s.violation())
		}
	}
}

func TestTheSimulationFindsPlantedFaults(t *testing.T) {
	for want, plant := range map[string]func(*incident){
		"beside a free backend": func(in *incident) { in.keys, in.noPoolQueue = "connections: { requests: 2 },", true },
		"not settled":           func(in *incident) { in.keys = "balance: round_robin, outlier: off," },
		"not recovered":         func(in *incident) { in.keys = "outlier: { eject: 1m }," },
	} {
		in := measured(fails)
		in.weights, in.load, in.end = equal(3), 0.4, in.until+settling+window
		plant(&in)
		if err := in.run(t).violation(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestRoundRobinKeepsItsSharesBesideAFailingBackend(t *testing.T) {
	in := measured(fails)
	in.keys = "balance: round_robin, outlier: off,"
	if got := in.summary(t); got.shares[0] > 1.02 {
		t.Error(got)
	}
}

func TestMissingPagesDoNotHideAHungBackend(t *testing.T) {
	for _, missing := range []float64{0.3, 1} {
		in := measured(hangs)
		in.weights, in.load, in.missing = equal(2), 0.1, missing
		if got := in.summary(t); got.shares[0] > 0.1 {
			t.Errorf("%v missing: %v", missing, got)
		}
	}
}

func TestAKeyCountsAgainIfItsBackendServesNothing(t *testing.T) {
	var m balance.Monitor
	var good, bad balance.Stats
	m.Configure(balance.Policy{Failures: 5, Eject: time.Hour, MaxEjected: 0.5}, []*balance.Stats{&good, &bad})
	for now := time.Second; now < time.Minute; now += 100 * time.Millisecond {
		m.Observe(&good, now, &balance.Outcome{})
		m.Observe(&bad, now, &balance.Outcome{Result: balance.Failed, Key: 1})
		if now < 50*time.Second && now%time.Second == 0 {
			if m.Observe(&bad, now, &balance.Outcome{}); bad.IsSuspended() {
				t.Fatal("one key suspends a backend that serves others")
			}
		}
	}
	if !bad.WasEjected() {
		t.Error("the backend is not ejected")
	}
}

package engine

import (
	"cmp"
	"container/heap"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// The simulation sends requests through real engines, one for each worker process of a node. Exchanges, balancers, queues,
// sessions, retries and timers are those of the product. Clients, connections, backends and the clock are simulated.

// A fault is the way in which a sick backend misbehaves.
type fault string

const (
	noFault   fault = "none"
	slow      fault = "slow"       // its work takes 5 times as long
	distant   fault = "distant"    // its responses take 3 times the mean work longer, which occupies no worker
	cold      fault = "cold"       // it joins the pool 5 times slower, and the excess halves with every 100 requests
	pauses    fault = "pauses"     // it stops for 1 s of every 4
	hangs     fault = "hangs"      // it stops until the incident ends
	hangsHalf fault = "hangs half" // half of its requests wait until the incident ends, without a worker
	fails     fault = "fails"      // it responds with 500 at once
	failsHalf fault = "half"       // it responds to half of the requests with 500, after their work
	stumbles  fault = "stumbles"   // it fails for 1 s of every 8, and then needs 2 s for each response
	closes    fault = "closes"     // it closes the connection after reading the request
	refuses   fault = "refuses"    // it accepts no connection
	notFound  fault = "not found"  // it responds with 404 at once
	remote    fault = "remote"     // each request waits 20 times the mean work for another service, without a worker
	creeps    fault = "creeps"     // the same, but that time grows during the incident
	ramps     fault = "ramps"      // the same, but that time grows by half a second per second, up to 30 times the mean work
	slower    fault = "slower"     // its work takes 3 times as long
	wrongPage fault = "wrong page" // it responds with 200 at once, without doing the work
)

// A requestKind is what a request makes a healthy backend do.
type requestKind string

const (
	page        requestKind = "page"
	write       requestKind = "write"   // a PUT
	longPoll    requestKind = "poll"    // the response comes after 1 to 25 s, and needs no worker
	stream      requestKind = "stream"  // the response begins like a page, and ends after 1 to 25 s
	staticFile  requestKind = "static"  // the response comes at once, without a worker
	brokenPath  requestKind = "broken"  // every backend responds with 500
	missingPath requestKind = "missing" // every backend responds with 404
	closingPath requestKind = "closing" // every backend closes the connection
)

// incident describes a pool, its traffic, and a fault that its first backends have for some time.
type incident struct {
	seed      uint64
	weights   []int
	keys      string        // further settings of the pool
	routeKeys string        // further settings of the route
	processes int           // default: 2
	workers   int           // how many requests a backend of weight 1 serves at once; default: 4
	work      time.Duration // the mean time for which a page occupies a worker; default: 40 ms

	load   float64 // the share of the pool's capacity that the visitors use
	dearer float64 // one request in ten costs so many times as much as the others; default: 1
	// These are shares of the requests. Broken paths are requested only during the incident; -1 means every second request.
	polls, streams, writes, missing, broken float64
	sessions                                float64 // the share of the requests that come from users who keep cookies

	hostile    requestKind // what one further client requests during the incident, at a fifth of the others' rate
	hasSession bool        // that client keeps its cookie

	// These happen during the incident.
	crowd      float64       // the further share of the capacity that new addresses ask for, with one page each
	scraper    int           // the requests that one client keeps open
	downAt     time.Duration // after so much of it, the checks find all backends down for 5 s
	movesAt    time.Duration // after so much of it, a reload replaces the pool by one with another name and without the first backend
	upgradesAt time.Duration // after so much of it, new processes get all further requests
	burst      int           // the requests that 50 new clients send at its beginning
	flood      *flood        // replaces all other clients, and puts the pool behind a challenge

	batch      int           // visitors send so many requests together; default: 1
	files      float64       // the share of the requests that are static files
	visitors   int           // default: 250
	nodes      int           // the processes are divided among them; default: 1
	timeout    time.Duration // replaces the patience of clients
	retries    int           // how often a visitor or a member of a crowd repeats a failed request, which it does at once
	batches    bool          // backends run all their requests together; see runInBatch
	timeShares bool          // backends work on all their requests at once, each with an equal share of the workers
	isModel    bool          // work varies as much as that of a model server, and a stream keeps its worker until it ends

	// At slowdownAt, the work of all backends grows by the factor slowerBy, as if their database had become slow. The
	// fields work and load describe the time after that.
	slowerBy   int
	slowdownAt time.Duration

	fault            fault
	sick             int           // how many backends have the fault
	from, until, end time.Duration // the incident lasts from "from" until "until", and requests arrive until "end"
}

func equal(n int) []int { return slices.Repeat([]int{1}, n) }

func sum(values []int) (total int) {
	for _, v := range values {
		total += v
	}
	return total
}

// capacity returns how many pages the healthy pool can serve per second.
func (in incident) capacity() float64 { return float64(sum(in.weights)*in.workers) / in.work.Seconds() }

// rate returns how many requests the visitors send per second.
func (in incident) rate() float64 {
	return in.load * in.capacity() / (1 - in.polls) / (1 - in.files)
}

// patience returns how long a client waits for a page: 3 s with the default work.
func (in incident) patience() time.Duration {
	return cmp.Or(in.timeout, min(max(3*time.Second, 75*in.work), 30*time.Second))
}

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
	now        time.Duration
	events     events
	isTicking  bool
	threads    []*Thread
	serving    []*Thread                    // those that get new requests
	balancers  map[*Thread]balance.Balancer // as of the last tick
	servers    map[string]*simulatedServer  // by address
	users      [250]simulatedUser
	requests   []*simulatedRequest // without those of the hostile client
	strangers  []*simulatedRequest // those of a crowd, a scraper or a burst
	limitedFor time.Duration       // how long any process had a limit

	ejected        map[int]bool // the backends that were ejected at any time
	waitedIdly     bool         // a request has waited beside a free backend
	movedSessions  int          // how often a session changed its backend, although its connection had not failed
	repeatedWrites int          // how often a write reached a second backend, although its connection had not failed
}

func (in incident) run(t *testing.T) *simulation {
	in.processes, in.workers, in.work = cmp.Or(in.processes, 2), cmp.Or(in.workers, 4), cmp.Or(in.work, 40*time.Millisecond)
	in.visitors = cmp.Or(in.visitors, len(simulation{}.users))
	s := &simulation{incident: in, servers: map[string]*simulatedServer{}, ejected: map[int]bool{},
		balancers: map[*Thread]balance.Balancer{}}
	for i := range in.weights {
		s.servers[serverAddress(i)] = &simulatedServer{simulation: s, index: i}
	}
	defer func(was bool) { freelist.Poison = was }(freelist.Poison)
	freelist.Poison = false // it would take a third of the time
	today := time.Now().Round(0)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(today)) // the clock of a loop must not be negative
		s.startEngines(t)
		s.lockEngines()
		defer s.unlockEngines()
		s.advanceClock()
		if in.fault == cold && in.sick < len(in.weights) {
			s.configure(t, "a", in.sick)
			s.after(in.from, func() { s.configure(t, "a", 0) })
		} else {
			s.configure(t, "a", 0)
		}
		if in.movesAt > 0 {
			s.after(in.from+in.movesAt, func() { s.configure(t, "b", 1) })
		}
		s.startClients()
		for len(s.events) > 0 {
			e := heap.Pop(&s.events).(event)
			s.now = e.at
			s.runLoops()
			e.do()
			s.runLoops()
		}
	})
	return s
}

func (s *simulation) startEngines(t *testing.T) {
	nodes := make([]Options, max(1, s.nodes))
	for i := range nodes {
		if strings.Contains(s.keys, "requests") || strings.Contains(s.keys, "per_backend") { // permits move between processes in real time
			break
		}
		limits, err := quota.Create()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { discardLimits(t, limits) })
		nodes[i].Limits = limits
	}
	sets := 1
	if s.upgradesAt != 0 {
		sets = 2
		s.after(s.from+s.upgradesAt, func() { s.serving = s.threads[s.processes:] })
	}
	for i := range sets * s.processes {
		en, err := New(nodes[i%len(nodes)])
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { en.CloseLoops() })
		en.state.SessionKey = []byte("the same in all processes")
		thread := en.Threads[0]
		thread.random.Seed(s.seed, uint64(i))
		thread.simulatedConnect, thread.simulatedProbe = s.connect, s.probeOutage
		s.threads = append(s.threads, thread)
	}
	s.serving = s.threads[:s.processes]
}

// lockEngines holds back the goroutines that apply ejections until the next tick. Otherwise Go's scheduler would decide how
// many events happen before such a goroutine runs, and a seed would not repeat its result. An event that calls a method
// which locks an engine must call unlockEngines first, or it hangs.
func (s *simulation) lockEngines() {
	synctest.Wait()
	for _, t := range s.threads {
		t.Engine.mu.Lock()
	}
}

// unlockEngines lets those goroutines run, and waits for them.
func (s *simulation) unlockEngines() {
	for _, t := range s.threads {
		t.Engine.mu.Unlock()
	}
	synctest.Wait()
}

// discardLimits frees the memory of a table of limits. Closing a table leaves it mapped, which would add up to several
// gigabytes in 2 000 draws.
func discardLimits(t *testing.T, limits *os.File) {
	defer limits.Close()
	if err := unix.Fallocate(int(limits.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, math.MaxInt64); err != nil {
		t.Error(err)
	}
}

// startOfRun is the time on the loops' clock at which every run begins, so that a seed repeats its result.
// It must be later than the time of a new loop, which is ten years.
const startOfRun = (10*365 + 1) * 24 * time.Hour

// advanceClock lets the goroutines of the engines catch up with the simulation. Doing that at every event would nearly double its cost.
func (s *simulation) advanceClock() {
	s.unlockEngines()
	time.Sleep(startOfRun + s.now - s.threads[0].Loop.Clock())
	s.lockEngines()
	s.forgetOldTurns()
	s.runLoops()
}

// forgetOldTurns clears the turns that a thread had reserved from a balancer that is now replaced. Those turns could
// occupy the slot of the new balancer. That depends on the balancers' numbers, which the engines take from one counter in
// an unpredictable order.
func (s *simulation) forgetOldTurns() {
	for _, t := range s.threads {
		if v := t.Engine.View.Load(); v != nil && v.PoolViews[0].Balancer != s.balancers[t] {
			t.turns, s.balancers[t] = balance.Turns{}, v.PoolViews[0].Balancer
		}
	}
}

func serverAddress(i int) string { return fmt.Sprintf("10.0.0.1:%d", i+1) }

// configure sets up one pool with the backends from the index first on.
func (s *simulation) configure(t *testing.T, pool string, first int) {
	// With a PROXY header, a request tests an unreachable backend. Otherwise the engine would open a real connection.
	keys, backends := s.keys+" proxy_protocol: v2,", ""
	if s.sessions > 0 {
		keys += " sticky: edge,"
	}
	for i := first; i < len(s.weights); i++ {
		backends += fmt.Sprintf(`{ address: %q, weight: %d },`, serverAddress(i), s.weights[i])
	}
	routes := `{ ` + s.routeKeys + ` pool: ` + pool + ` }`
	if s.flood != nil {
		routes = floodRoutes
	}
	text := `{ listeners: { web: { bind: ":1" } }, routes: [` + routes + `],
		pools: { ` + pool + `: { ` + keys + ` backends: [` + backends + `] } } }`
	cfg, err := config.Parse([]byte(text), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	s.unlockEngines()
	defer s.lockEngines()
	for _, thread := range s.threads {
		snapshot, err := (&SnapshotBuilder{Engine: thread.Engine, Filters: floodFilters}).Prepare(1, cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		thread.Engine.Commit(snapshot)
	}
}

func (s *simulation) after(d time.Duration, do func()) { heap.Push(&s.events, event{s.now + d, do}) }

func (s *simulation) isIncident() bool { return s.from <= s.now && s.now < s.until }

func (s *simulation) runLoops() {
	for _, t := range s.threads {
		t.Loop.Simulate(startOfRun + s.now)
	}
}

// tick lets the timers of the loops expire and inspects the engines, for as long as requests are in progress.
func (s *simulation) tick() {
	s.advanceClock()
	s.isTicking = false
	step := 4 * loop.Tick
	if s.isModel {
		step = s.work / 4
	}
	for _, t := range s.threads {
		c := &t.Engine.View.Load().PoolViews[0]
		for _, b := range c.spare {
			s.ejected[s.servers[b.Address].index] = true
		}
		if slices.ContainsFunc(c.Backends, func(b *Backend) bool { return b.Load.Pending.Load() > 0 }) {
			s.waitedIdly = s.waitedIdly || slices.ContainsFunc(c.Backends, func(b *Backend) bool { return b.HasRoom() && b.isSound() })
		}
		s.isTicking = s.isTicking || t.Requests() > 0
	}
	if slices.ContainsFunc(s.threads, func(t *Thread) bool { return t.Engine.View.Load().Pools[0].limit.IsOn() }) {
		s.limitedFor += step
	}
	if s.isTicking {
		s.after(step, s.tick)
	}
}

// The clients.

type simulatedUser struct{ cookie string }

// simulatedRequest is the Downstream of an exchange.
type simulatedRequest struct {
	Discard
	*simulation
	kind        requestKind
	user        *simulatedUser // nil if the client keeps no cookies
	cookie      string
	target      string // default: /
	header      l7.Header
	work, hold  time.Duration // hold is how long a poll or a stream lasts
	luck        float64
	failedTries int  // how many earlier tries of this request have failed
	isRepeated  bool // this try has failed, and another one follows

	exchange         *Exchange        // nil after its end
	server           *simulatedServer // the last one that received it
	arrived, took    time.Duration    // from the first try to the head of the response
	status           int
	connectionFailed bool
	then             func(*simulatedRequest) // runs at its end; may be nil
}

func (s *simulation) startClients() {
	if s.flood != nil {
		s.flood.start(s)
		return
	}
	s.openSessions()
	visitors := rand.New(rand.NewPCG(s.seed, 100))
	visit := func() {
		if s.fault == cold && s.now < s.from && visitors.IntN(sum(s.weights)) < sum(s.weights[:s.sick]) {
			return // the load grows when the cold backends join
		}
		r, client, thread := s.newRequest(visitors), visitors.IntN(s.visitors), oneOf(visitors, s.serving...)
		if visitors.Float64() < s.sessions {
			r.user = &s.users[client]
		}
		if s.broken < 0 {
			thread = s.threads[0]
		}
		r.sendAndRetry(&s.requests, thread, client)
	}
	s.repeat(visitors, s.rate()/float64(max(1, s.batch)), s.end, func() {
		for range max(1, s.batch) {
			visit()
		}
	})
	s.after(s.from, s.startSurge)
	if s.hostile == "" {
		return
	}
	hostile, user := rand.New(rand.NewPCG(s.seed, 101)), new(simulatedUser)
	s.after(s.from, func() {
		s.repeat(hostile, s.rate()/5, s.until, func() {
			r := s.newRequest(hostile)
			r.kind, r.work = s.hostile, r.work/100
			if s.hasSession {
				r.user = user
			}
			if s.hasSession && user.cookie == "" {
				r.kind = page
			}
			r.send(oneOf(hostile, s.serving...), len(s.users))
		})
	})
}

func (s *simulation) startSurge() {
	const firstStranger = 1000
	random := rand.New(rand.NewPCG(s.seed, 102))
	send := func(client int, then func(*simulatedRequest)) {
		r := s.newRequest(random)
		r.kind, r.then = page, then
		r.sendAndRetry(&s.strangers, oneOf(random, s.serving...), firstStranger+client)
	}
	if s.downAt > 0 {
		s.after(s.downAt, func() { s.setHealth(terms.Down) })
		s.after(s.downAt+5*time.Second, func() { s.setHealth(terms.Unknown) })
	}
	if s.crowd > 0 {
		s.repeat(random, s.crowd*s.capacity(), s.until, func() { send(len(s.strangers), nil) })
	}
	for i := range s.burst {
		send(i%50, nil)
	}
	var scrape func(*simulatedRequest)
	scrape = func(last *simulatedRequest) {
		pause := roundTrip
		if last.status != 200 {
			pause = time.Second
		}
		if s.isIncident() {
			s.after(pause, func() { send(0, scrape) })
		}
	}
	for range s.scraper {
		send(0, scrape)
	}
}

func (s *simulation) setHealth(h terms.Health) {
	all := map[terms.BackendID]terms.Health{}
	for address := range s.servers {
		all[terms.BackendID{Pool: "a", Address: address}] = h
	}
	s.unlockEngines()
	defer s.lockEngines()
	for _, t := range s.threads {
		t.Engine.SetState(state.State{Health: all})
	}
}

// openSessions spreads the users over the backends by weight, so that twins begin with the same sessions.
func (s *simulation) openSessions() {
	c := &s.threads[0].Engine.View.Load().PoolViews[0]
	if c.sticky == nil {
		return
	}
	var homes []*Backend
	for _, b := range c.Backends {
		homes = append(homes, slices.Repeat([]*Backend{b}, b.Config.Weight)...)
	}
	for i := range s.users {
		s.users[i].cookie = "edge=" + c.sticky.tokens[homes[i*len(homes)/s.visitors%len(homes)]]
	}
}

// repeat calls do at the times of a Poisson process.
func (s *simulation) repeat(random *rand.Rand, perSecond float64, until time.Duration, do func()) {
	s.after(time.Duration(random.ExpFloat64()/perSecond*float64(time.Second)), func() {
		if s.now < until {
			do()
			s.repeat(random, perSecond, until, do)
		}
	})
}

func (s *simulation) newRequest(random *rand.Rand) *simulatedRequest {
	work := float64(s.work) * math.Exp(0.5*random.NormFloat64()-0.125)
	if s.now < s.slowdownAt {
		work /= float64(s.slowerBy)
	}
	if s.isModel {
		work *= math.Exp(random.NormFloat64() - 0.5)
	}
	if s.dearer > 0 {
		work /= 0.9 + s.dearer/10
		if random.IntN(10) == 0 {
			work *= s.dearer
		}
	}
	r := &simulatedRequest{simulation: s, kind: page, arrived: s.now, work: time.Duration(work), luck: random.Float64(),
		hold: time.Second + time.Duration(random.Int64N(int64(24*time.Second)))}
	switch {
	case s.files > 0 && random.Float64() < s.files:
		r.kind = staticFile
	case random.Float64() < s.polls:
		r.kind = longPoll
	case s.isIncident() && random.Float64() < s.broken, s.broken < 0 && len(s.requests)%2 == 0:
		r.kind = brokenPath
	case random.Float64() < s.missing:
		r.kind = missingPath
	case random.Float64() < s.streams:
		r.kind = stream
	case random.Float64() < s.writes:
		r.kind = write
	}
	return r
}

// sendAndRetry sends the request, and repeats it while it fails and its client has retries left. It adds each try to all.
func (r *simulatedRequest) sendAndRetry(all *[]*simulatedRequest, t *Thread, client int) {
	*all = append(*all, r)
	if r.then == nil && r.failedTries < r.retries && r.kind != longPoll {
		next := *r
		next.failedTries++
		_, next.luck = math.Modf(1000 * r.luck)
		r.then = func(*simulatedRequest) {
			r.isRepeated = r.hasFailed()
			if r.isRepeated {
				r.after(roundTrip, func() { next.sendAndRetry(all, t, client) })
			}
		}
	}
	r.send(t, client)
}

func (r *simulatedRequest) send(t *Thread, client int) {
	head := &l7.Request{Method: "GET", Scheme: "http", Host: "a", Target: cmp.Or(r.target, "/"), Version: l7.HTTP11, Listener: "web",
		Header: r.header, Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(1 + client>>16), byte(client >> 8), byte(client)}), 1)}
	if r.kind == staticFile {
		head.Target = "/static/a.css"
	}
	if r.kind == write {
		head.Method = "PUT"
	}
	if r.isModel {
		head.Method = "POST"
	}
	if r.user != nil && r.user.cookie != "" {
		r.cookie = r.user.cookie
		head.Header.Add("Cookie", r.cookie)
	}
	r.exchange = t.NewExchange(r)
	r.exchange.Begin(head, true)
	wait := r.patience()
	if r.kind == longPoll {
		wait = min(wait+r.hold, 24*time.Second) // clients abandon the longest polls
	}
	r.after(wait, func() {
		if r.exchange != nil && r.status == 0 {
			r.exchange.ClientGone(io.EOF)
		}
	})
	if !r.isTicking {
		r.tick()
	}
}

func (r *simulatedRequest) SendHead(res *l7.Response, _ bool) {
	r.status, r.took = res.Status, r.now-r.arrived
	if cookie, _, _ := strings.Cut(res.Header.Get("set-cookie"), ";"); cookie != "" && r.user != nil {
		token, _, _ := strings.Cut(cookie, ".")
		if r.cookie != "" && !strings.HasPrefix(r.cookie, token) && !r.connectionFailed {
			r.movedSessions++
		}
		r.user.cookie = cookie
	}
}

func (r *simulatedRequest) Done() {
	r.exchange = nil
	if r.then != nil {
		r.then(r)
	}
}

// hasFailed reports whether the client got less than a healthy backend would have sent.
func (r *simulatedRequest) hasFailed() bool {
	switch {
	case r.kind == brokenPath:
		return r.status != 500 && r.status != 200
	case r.kind == missingPath:
		return r.status != 404 && r.status != 200
	case r.kind == longPoll && r.hold > 23*time.Second && r.status == 0:
		return false
	}
	return r.status != 200
}

// The backends.

// simulatedServer has a fixed number of workers and a queue. Like gunicorn, it also works for clients that have left.
type simulatedServer struct {
	*simulation
	index           int
	busy, served    int
	idleConnections int
	queue           []*simulatedAttempt
}

// currentFault returns the fault that the server has now.
func (s *simulatedServer) currentFault() fault {
	switch {
	case s.index >= s.sick || !s.isIncident():
		return noFault
	case s.fault == stumbles && (s.now-s.from)%(8*time.Second) < time.Second:
		return fails
	}
	return s.fault
}

// simulatedAttempt is the Upstream of an exchange.
type simulatedAttempt struct {
	request  *simulatedRequest
	server   *simulatedServer
	exchange *Exchange // nil after the end of the attempt
}

const roundTrip = 300 * time.Microsecond

func (s *simulation) connect(x *Exchange, b *Backend, newConnection bool) (Upstream, bool, *l7.Error) {
	server := s.servers[b.Address]
	a := &simulatedAttempt{request: x.Downstream.(*simulatedRequest), server: server, exchange: x}
	switch {
	case server.currentFault() == refuses:
		server.idleConnections = 0
		a.after(roundTrip, func() { a.fail(&l7.Error{Reason: lb.ConnectFailed, Failure: l7.FailedConnect}) })
	case server.idleConnections > 0 && !newConnection:
		server.idleConnections--
		return a, true, nil
	default:
		a.after(roundTrip, func() {
			b.Endpoint.Reachability.Connected()
			x.connected()
		})
	}
	return a, false, nil
}

func (s *simulation) probeOutage(b *Backend) {
	if s.servers[b.Address].currentFault() != refuses {
		s.after(roundTrip, b.Endpoint.Reachability.Connected)
	}
}

// after calls do later, unless the attempt has ended by then.
func (a *simulatedAttempt) after(d time.Duration, do func()) {
	a.server.after(d, func() {
		if a.exchange != nil {
			do()
		}
	})
}

func (a *simulatedAttempt) SendBody([]byte, bool)  {}
func (a *simulatedAttempt) SendTrailers(l7.Header) {}
func (a *simulatedAttempt) PauseBody()             {}
func (a *simulatedAttempt) ResumeBody()            {}
func (a *simulatedAttempt) Buffered() int          { return 0 }
func (a *simulatedAttempt) Abort()                 { a.exchange = nil }

func (a *simulatedAttempt) SendHead(*l7.Request, bool) {
	r, s := a.request, a.server
	if r.kind == write && r.server != nil && !r.connectionFailed {
		s.repeatedWrites++
	}
	r.server = s
	switch f := s.currentFault(); {
	case f == closes, r.kind == closingPath:
		a.after(roundTrip, func() { a.fail(&l7.Error{Reason: lb.UpstreamReset, Sent: true, Failure: l7.FailedNoResponse}) })
	case f == fails:
		a.respond(roundTrip, 500)
	case f == notFound:
		a.respond(roundTrip, 404)
	case f == wrongPage, r.kind == staticFile:
		a.respond(roundTrip, 200)
	case f == hangsHalf && r.luck < 0.5:
		a.respond(s.until-s.now, 200)
	case r.kind == longPoll:
		a.respond(max(r.hold, s.stopsFor()), 200)
	default:
		s.queue = append(s.queue, a)
		s.serve()
	}
}

// stopsFor returns the time until a server that pauses or hangs continues.
func (s *simulatedServer) stopsFor() time.Duration {
	switch s.currentFault() {
	case pauses:
		return max(0, time.Second-(s.now-s.from)%(4*time.Second))
	case hangs:
		return s.until - s.now
	}
	return 0
}

// serve gives the next request to a free worker.
func (s *simulatedServer) serve() {
	if len(s.queue) == 0 || s.busy == s.workers*s.weights[s.index] && !s.batches && !s.timeShares {
		return
	}
	a := s.queue[0]
	s.queue = s.queue[1:]
	s.busy++
	s.served++
	stop := s.stopsFor()
	work, delay, status := a.request.work+stop, roundTrip, 200
	switch a.request.kind {
	case brokenPath:
		status = 500
	case missingPath:
		status = 404
	}
	switch f := s.currentFault(); {
	case f == slow:
		work *= 5
	case f == slower:
		work *= 3
	case f == remote:
		delay = 20 * s.work
	case f == creeps:
		delay = time.Duration(20 * float64(s.work) * float64(s.now-s.from) / float64(s.until-s.from))
	case f == ramps:
		delay = min(30*s.work, (s.now-s.from)/2)
	case f == cold:
		work += time.Duration(4 * float64(work) * math.Exp2(-float64(s.served)/100))
	case f == distant:
		delay = 3 * s.work
	case f == stumbles:
		delay = 2 * time.Second
	case f == failsHalf && a.request.luck < 0.5:
		status = 500
	}
	if s.timeShares {
		s.runTimeShared(work, func() { a.respond(delay, status) })
		return
	}
	if s.batches {
		s.after(stop, func() { s.runInBatch(work-stop, batchSteps, func() { a.respond(delay, status) }) })
		return
	}
	if s.isModel && a.request.kind == stream { // the first token comes early
		a.request.hold = work * 9 / 10
		delay -= a.request.hold
	}
	a.respond(work+delay, status)
	s.after(work, func() {
		s.busy--
		s.serve()
	})
}

const batchSteps = 4

// runInBatch does the remaining steps of a request's work, as a model server does. Each step has a fixed cost, and a further
// one for each request in the batch. So a larger batch takes longer, but its throughput approaches the server's capacity.
func (s *simulatedServer) runInBatch(work time.Duration, steps int, then func()) {
	if steps == 0 {
		s.busy--
		then()
		return
	}
	stretch := 2.5 + float64(s.busy)/float64(s.workers*s.weights[s.index])
	s.after(time.Duration(stretch*float64(work)/batchSteps), func() { s.runInBatch(work, steps-1, then) })
}

// runTimeShared does the remaining work of a request in time slices, as a server with a thread for each request does.
func (s *simulatedServer) runTimeShared(work time.Duration, then func()) {
	const slice = 50 * time.Millisecond
	speed := min(1, float64(s.workers*s.weights[s.index])/float64(s.busy))
	if left := work - time.Duration(speed*float64(slice)); left > 0 {
		s.after(slice, func() { s.runTimeShared(left, then) })
		return
	}
	s.after(time.Duration(float64(work)/speed), func() {
		s.busy--
		then()
	})
}

func (a *simulatedAttempt) respond(delay time.Duration, status int) {
	a.after(delay, func() {
		res := &l7.Response{Status: status, Version: l7.HTTP11}
		if a.request.kind != stream || status != 200 {
			a.server.idleConnections++
			a.exchange.UpstreamHead(res, true)
			return
		}
		res.Length = -1
		res.Header.Add("Content-Type", eventStream)
		a.exchange.UpstreamHead(res, false)
		a.exchange.UpstreamBody([]byte(":\n\n"), false)
		a.after(a.request.hold, func() { a.exchange.UpstreamBody(nil, true) })
	})
}

func (a *simulatedAttempt) fail(e *l7.Error) {
	e.Status, e.Source = 502, l7.FromUpstream
	a.request.connectionFailed = true
	a.exchange.UpstreamFailed(e)
}

// The results.

// summary describes the requests that arrived in a period. A request has failed if its last try has, but shares count every try.
type summary struct {
	p95, p99 time.Duration // without long polls; a failed request counts with the client's whole patience
	failures int
	failed   float64   // failures, as a share of the requests
	unbound  int       // how many requests had no session
	shares   []float64 // how many of those each backend got, as a multiple of its share by weight
}

// between summarises the regular visitors' requests.
func (s *simulation) between(from, until time.Duration) summary {
	return s.summarise(s.requests, from, until)
}

func (s *simulation) summarise(all []*simulatedRequest, from, until time.Duration) summary {
	out, requests, times := summary{shares: make([]float64, len(s.weights))}, 0, []time.Duration{0}
	for _, r := range all {
		if r.arrived < from || r.arrived >= until {
			continue
		}
		if r.server != nil && r.cookie == "" {
			out.unbound++
			out.shares[r.server.index]++
		}
		if r.isRepeated {
			continue
		}
		requests++
		took := r.took
		if r.hasFailed() {
			out.failures++
			took = time.Duration(1+s.retries) * s.patience()
		}
		if r.kind != longPoll {
			times = append(times, took)
		}
	}
	slices.Sort(times)
	out.p95, out.p99 = times[len(times)*95/100], times[len(times)*99/100]
	out.failed = float64(out.failures) / float64(requests)
	for i, w := range s.weights {
		out.shares[i] *= float64(sum(s.weights)) / float64(w*out.unbound)
	}
	return out
}

func (s summary) String() string {
	return fmt.Sprintf("p95 %v, p99 %v, %d failed (%.2f %%), shares %.2f", s.p95.Round(time.Millisecond), s.p99.Round(time.Millisecond),
		s.failures, 100*s.failed, s.shares[:min(len(s.shares), 8)])
}

func oneOf[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

package engine

import (
	"cmp"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// Thread is one event loop with everything that belongs to it. Only the loop may use the
// fields. Any goroutine may read the atomic counters.
type Thread struct {
	Engine *Engine
	Index  int
	Loop   *loop.Loop

	Handshakes *tlsconn.Scheduler

	Scratch        []byte // buffer in which heads are encoded
	exchanges      freelist.List[Exchange, *Exchange]
	suspensions    freelist.List[suspension, *suspension]
	spare          spareParts
	H2             threadH2
	SparesH2       h2.Spares
	queuePositions freelist.List[connpool.QueueEntry, *connpool.QueueEntry]
	Active         []*Exchange                            // exchanges in progress
	overdue        map[*overdueRequest]struct{}           // requests with a phase that has timed out and still runs
	Copies         fairshare.Counter                      // counts the mirrored requests in progress
	Dials          map[Dial]struct{}                      // proxied TCP connections
	prewarming     []*ClientH1                            // prewarmed connections that are being opened
	bound          map[*ConnectionOwner][]boundConnection // the backend connections bound to each client connection
	writeQueues    map[writeQueueKey]*writeQueue
	arrivals       uint64 // counts the requests
	admissions     admissionTimer
	streams        openStreams
	sweeper        loop.Timer
	sweepNext      int          // index of the next endpoint to sweep
	nextAttempt    int          // index in Active, for sweepAttempts
	waits          atomic.Value // the result of countWait in the last sweep
	sweepers       []func()     // see OnSweep
	date           httpmsg.DateCache
	Draining       bool // the proxy is draining
	OperatorCloses bool // set while ForceClose runs on behalf of an operator

	// ResumeLease counts a moved request against a limit that all nodes share. Package clusterlimit sets it.
	ResumeLease func(key uint64) InFlightPermit

	listenerCache  listenerCache
	sample         uint         // counts requests with filters
	requests       atomic.Int64 // number of requests in progress
	Counts         telemetry.Connections
	Tally          telemetry.Tally
	TopClients     telemetry.Clients
	TopGroups      telemetry.Groups
	groupText      []byte // memory for Exchange.groupNames
	FailedRequests telemetry.FailedRequests
	backends       telemetry.Batch
	turns          balance.Turns
	random         rand.PCG         // used to pick backends
	scratchRecord  telemetry.Record // memory for Exchange.outcome
	recorder       telemetry.Recorder
	traces         freelist.List[requestTrace, *requestTrace]
	spanText       []byte // buffer in which spans are encoded

	// simulatedConnect replaces connect in the tests' simulation, which has no sockets. Outside the simulation the
	// field is nil.
	simulatedConnect func(x *Exchange, b *Backend, newConnection bool) (Upstream, bool, *l7.Error)
	simulatedProbe   func(*Backend) // likewise replaces an outageProbe
}

func newThread(p *Engine, index int, clock func() time.Time) (*Thread, error) {
	l, err := loop.New()
	if err != nil {
		return nil, err
	}
	l.UseClock(clock)
	t := &Thread{Engine: p, Index: index, Loop: l, H2: newThreadH2(), Scratch: make([]byte, 0, 4<<10), Dials: map[Dial]struct{}{},
		bound: map[*ConnectionOwner][]boundConnection{}, writeQueues: map[writeQueueKey]*writeQueue{}}
	t.Handshakes = tlsconn.NewScheduler(l, p.Handshakes)
	t.streams.cancels = map[*bridge.Stream]func(){}
	t.random.Seed(rand.Uint64(), rand.Uint64())
	l.Set(&t.sweeper, SweepEvery, t)
	return t, nil
}

// sweepAtOnce limits how many endpoints one loop iteration sweeps, so that requests are not delayed.
const sweepAtOnce = 1024

// Expired implements loop.Expirer. It sweeps the next batch of endpoints, so that each is swept once per SweepEvery.
func (t *Thread) Expired(*loop.Timer) {
	all := *t.Engine.EndpointList.Load()
	from := min(t.sweepNext, len(all)) // the list may be shorter now
	t.sweepNext = min(from+sweepAtOnce, len(all))
	for _, e := range all[from:t.sweepNext] {
		e.sweep(t)
	}
	if t.sweepNext == len(all) {
		t.sweepNext = 0
		t.Loop.ForgetStolen()
		t.backends.Reset()
		t.SparesH2.Trim()
		t.sweepBound()
		t.sweepAttempts()
		t.sweepDials()
		t.sweepQueues()
		t.prewarm()
		for _, f := range t.sweepers {
			f()
		}
	}
	t.Loop.SetPeriodic(&t.sweeper, SweepEvery/time.Duration(max(1, (len(all)+sweepAtOnce-1)/sweepAtOnce)), t)
}

// Requests returns the number of requests in progress.
func (t *Thread) Requests() int { return int(t.requests.Load()) }

// OnSweep makes the loop call f once per SweepEvery. Call it before the engine runs.
func (t *Thread) OnSweep(f func()) { t.sweepers = append(t.sweepers, f) }

// listenerCache is the result of the last lookup. The next request usually has the same
// listener.
type listenerCache struct {
	snapshot *Snapshot
	name     string
	listener *Listener
}

// ListenerOf returns the listener in s with this name, or nil. It caches the last result.
//
// A listener with several bind addresses has a name for each. If a reload has removed the named address, ListenerOf
// falls back to the listener's first address.
func (t *Thread) ListenerOf(s *Snapshot, name string) *Listener {
	if l := &t.listenerCache; l.snapshot != s || l.name != name {
		written, _, _ := strings.Cut(name, ":")
		*l = listenerCache{s, name, cmp.Or(s.Listeners[name], s.Listeners[written])}
	}
	return t.listenerCache.listener
}

// connect returns a connection to b for x, and reports whether it is a reused one. For a new connection, x.connected or
// x.UpstreamFailed is called later.
func (t *Thread) connect(x *Exchange, b *Backend, newConnection bool) (Upstream, bool, *l7.Error) {
	if t.simulatedConnect != nil {
		return t.simulatedConnect(x, b, newConnection)
	}
	e := b.Endpoint
	if e.Key.Protocol != config.HTTP1 && x.history.upgradesAt != e {
		return t.connectH2(x, b)
	}
	if c := x.takeBound(b); c != nil {
		return c, true, nil
	}
	// A request with NTLM or Negotiate credentials needs a new connection, because the backend may close a reused one
	// halfway through the authentication.
	newConnection = newConnection || httpmsg.HasConnectionCredentials(x.Session.Request.Header)
	for !newConnection {
		c := e.takeIdle(t, &b.Pool.Config.Connections, e.scopeOf(x.Session.Request))
		if c == nil {
			break
		}
		if (c.afterHEAD || !x.isIdempotent()) && c.Transport == &c.Conn && !IsSilent(c.Conn.FD()) {
			// The backend has closed this idle connection or sent stray bytes on it. Only two cases need this check: a
			// response to HEAD may wrongly be followed by a body, and a non-idempotent request is unsafe to retry.
			t.Counts.Stale.Add(1)
			c.Close()
			continue
		}
		t.Counts.Reuses.Add(1)
		c.Limits = &b.Pool.Config.Connections
		c.attach(x)
		return c, true, nil
	}
	if e.atLimit(&b.Pool.Config.Connections) && e.Idle.Load() > 0 {
		// Close an idle connection to make room. x cannot use any of them, but they count against the limit.
		e.evict(t)
	}
	if e.atLimit(&b.Pool.Config.Connections) || !b.connections.Reserve(b.Pool.Config.Connections.PerBackend) {
		return nil, false, ErrorFull()
	}
	defer b.connections.Done()
	c, err := t.DialH1(x, b)
	if err != nil && t.freeDescriptor() {
		c, err = t.DialH1(x, b)
	}
	if err != nil {
		return nil, false, httpmsg.DialError(err)
	}
	return c, false, nil
}

// WriteChunk writes p as one chunk.
func (t *Thread) WriteChunk(to loop.Transport, p []byte) {
	if len(p) == 0 {
		return
	}
	t.Scratch = h1.AppendChunkHeader(t.Scratch[:0], len(p))
	if len(p) <= maxCopiedChunk {
		t.Scratch = append(append(t.Scratch, p...), crlf...)
		to.Write(t.Scratch)
		return
	}
	to.Write(t.Scratch)
	to.Write(p)
	to.Write(crlf)
}

// maxCopiedChunk is the size up to which copying a chunk costs less than two more calls of Write.
const maxCopiedChunk = 512

var crlf = []byte("\r\n")

// DateText returns the loop's current time, formatted for the Date header.
func (t *Thread) DateText() string { return t.date.Text(t.Loop.Time()) }

// A response head's buffer and field list are not kept for reuse if they exceed these sizes.
const (
	MaxKeptHead   = 8 << 10
	maxKeptFields = 256
)

// Reset clears the response, and keeps its buffers unless they are large.
func (res *responseState) Reset() {
	if cap(res.head) > MaxKeptHead || cap(res.parser.Fields) > maxKeptFields {
		// Drop both the buffer and the field list, because old entries in the list still point into the buffer.
		*res = responseState{}
		return
	}
	res.parser.Reset()
	res.body.Clear()
	res.head, res.response, res.progressH1 = res.head[:0], l7.Response{}, progressH1{}
}

// addActive and removeActive maintain the list of exchanges in progress.
func (t *Thread) addActive(x *Exchange) {
	t.arrivals++
	x.activeIndex, x.arrival = len(t.Active), t.arrivals
	t.Active = append(t.Active, x)
}

func (t *Thread) removeActive(x *Exchange) {
	last := len(t.Active) - 1
	moved := t.Active[last]
	t.Active[x.activeIndex], moved.activeIndex = moved, x.activeIndex
	t.Active[last] = nil
	t.Active = t.Active[:last]
}

package l7

import (
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// thread is one event loop with everything that belongs to it. Only the loop may use the
// fields. Any goroutine may read the atomic counters.
type thread struct {
	engine *engine
	index  int
	loop   *loop.Loop

	scratch        []byte // buffer in which heads are encoded
	exchanges      freelist[exchange, *exchange]
	responseStates freelist[responseState, *responseState]
	h2             threadH2
	queuePlaces    freelist[queuePlace, *queuePlace]
	active         []*exchange                            // exchanges in progress
	copies         share.Counter                          // mirrored requests among them
	dials          map[*tcpDial]struct{}                  // TCP connections
	prewarming     []*clientH1                            // prewarmed connections that are being opened
	bound          map[*connectionOwner][]boundConnection // by owner
	sweeper        loop.Timer
	sweepNext      int      // index of the next endpoint to sweep
	sweepers       []func() // see onSweep
	date           dateCache
	draining       bool // the proxy drains

	listenerCache listenerCache
	sample        uint         // counts requests with filters
	requests      atomic.Int64 // in progress
	counts        counts
	tally         tally
	outcome       outcome // memory for exchange.outcome
	recorder      recorder
	traces        freelist[requestTrace, *requestTrace]
	spanText      []byte // buffer in which spans are encoded
}

// counts are event counters of a thread.
type counts struct {
	dials     atomic.Uint64 // connections opened to backends
	reuses    atomic.Uint64 // requests sent on idle connections
	takeovers atomic.Uint64 // reused connections that came from another thread
	stale     atomic.Uint64 // idle connections that turned out to be closed
}

func newThread(p *engine, index int) (*thread, error) {
	l, err := loop.New()
	if err != nil {
		return nil, err
	}
	t := &thread{engine: p, index: index, loop: l, h2: newThreadH2(), scratch: make([]byte, 0, 4<<10), dials: map[*tcpDial]struct{}{},
		bound: map[*connectionOwner][]boundConnection{}}
	l.Set(&t.sweeper, sweepEvery, t)
	return t, nil
}

// sweepAtOnce is how many endpoints one turn of the loop sweeps, so that requests are not
// delayed.
const sweepAtOnce = 1024

// Expired implements loop.Expirer: it sweeps the next endpoints, each one once in
// sweepEvery.
func (t *thread) Expired(*loop.Timer) {
	all := *t.engine.endpointList.Load()
	from := min(t.sweepNext, len(all)) // the list may be shorter now
	t.sweepNext = min(from+sweepAtOnce, len(all))
	for _, e := range all[from:t.sweepNext] {
		e.sweep(t)
	}
	if t.sweepNext == len(all) {
		t.sweepNext = 0
		t.sweepBound()
		t.prewarm()
		for _, f := range t.sweepers {
			f()
		}
	}
	t.loop.Set(&t.sweeper, sweepEvery/time.Duration(max(1, (len(all)+sweepAtOnce-1)/sweepAtOnce)), t)
}

// onSweep makes the loop call f once in sweepEvery. Call it before the engine runs.
func (t *thread) onSweep(f func()) { t.sweepers = append(t.sweepers, f) }

// listenerCache is the result of the last lookup. The next request usually has the same
// listener.
type listenerCache struct {
	snapshot *Snapshot
	name     string
	listener *listener
}

func (t *thread) listenerOf(s *Snapshot, name string) *listener {
	if l := &t.listenerCache; l.snapshot != s || l.name != name {
		*l = listenerCache{s, name, s.listeners[name]}
	}
	return t.listenerCache.listener
}

// connect returns a connection to b for x: an idle one (true), or a new one (false). For a
// new one connected or upstreamFailed follows.
func (t *thread) connect(x *exchange, b *builtBackend, newConnection bool) (upstream, bool, *Error) {
	e := b.endpoint
	if e.key.protocol != config.HTTP1 {
		return t.connectH2(x, b)
	}
	if c := x.takeBound(b); c != nil {
		return c, true, nil
	}
	newConnection = newConnection || hasConnectionCredentials(x.session.Request.Header) // the backend may close a used one during the sign-in
	for !newConnection {
		c := e.takeIdle(t, e.proxiedClient(x.session.Request))
		if c == nil {
			break
		}
		if (c.afterHEAD || !x.isIdempotent()) && c.transport == &c.conn && !isSilent(c.conn.FD()) {
			t.counts.stale.Add(1) // the request could not be repeated, so look for a FIN first
			c.close()
			continue
		}
		t.counts.reuses.Add(1)
		c.limits = &b.pool.Config.Connections
		c.attach(x)
		return c, true, nil
	}
	if e.atLimit(&b.pool.Config.Connections) && e.idle.Load() > 0 {
		e.evict(t) // an idle connection that x cannot use counts against the limit
	}
	if e.atLimit(&b.pool.Config.Connections) {
		return nil, false, errorFull()
	}
	c, err := t.dialH1(x, b)
	if err != nil && t.freeDescriptor() {
		c, err = t.dialH1(x, b)
	}
	if err != nil {
		return nil, false, dialError(err)
	}
	return c, false, nil
}

// writeChunk writes p as one chunk.
func (t *thread) writeChunk(to loop.Transport, p []byte) {
	if len(p) == 0 {
		return
	}
	t.scratch = h1.AppendChunkHeader(t.scratch[:0], len(p))
	to.Write(t.scratch)
	to.Write(p)
	to.Write(crlf)
}

var crlf = []byte("\r\n")

// retried counts a retry.
func (t *thread) retried(x *exchange, e *Error) { t.tally.retry(e.Reason) }

// dateCache caches the value of the Date field for a second.
type dateCache struct {
	second int64
	text   string
}

func (t *thread) dateText() string {
	now := t.loop.Time()
	if s := now.Unix(); s != t.date.second {
		t.date.second = s
		t.date.text = now.UTC().Format("Mon, 02 Jan 2006 15:04:05 GMT")
	}
	return t.date.text
}

// Larger buffers and field lists of a response head are not kept for reuse.
const (
	maxKeptHead   = 8 << 10
	maxKeptFields = 256
)

func (res *responseState) reset() {
	if res.head = res.head[:0]; cap(res.head) > maxKeptHead || cap(res.parser.Fields) > maxKeptFields {
		*res = responseState{} // the parser may point into the buffer
		return
	}
	res.body.Trim()
	if !res.headComplete {
		res.parser.Reset()
	}
	res.delayed = nil
	res.method, res.chunkedRequest, res.requestSent, res.upgradeRequested, res.started, res.headComplete, res.interimBytes = "", false, false, false, false, false, 0
}

// addActive and removeActive maintain the list of exchanges in progress.
func (t *thread) addActive(x *exchange) {
	x.activeIndex = len(t.active)
	t.active = append(t.active, x)
}

func (t *thread) removeActive(x *exchange) {
	last := len(t.active) - 1
	moved := t.active[last]
	t.active[x.activeIndex], moved.activeIndex = moved, x.activeIndex
	t.active[last] = nil
	t.active = t.active[:last]
}

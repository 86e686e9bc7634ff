// Package l7 is the HTTP and TCP proxy of a worker.
//
// A Proxy has a fixed number of threads. Each thread runs one event loop that reads,
// parses, routes and writes, and never blocks. Start at exchange.go: it takes a request
// from its client connection (h1_server.go, h2_server.go) to a backend connection
// (h1_client.go, h2_client.go) and back. The first word of a file name is its subject.
//
// The methods of Proxy may be called concurrently.
package l7

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/quic"
	"github.com/cirque-lb/lb/l7/internal/quota"
	"github.com/cirque-lb/lb/l7/share"
)

// Options configures New.
type Options struct {
	Threads int                // number of event loops; default 1
	Filters map[string]Builder // by their name in the configuration, such as filter.All
	Access  *os.File           // access log; nil: none is written
	Log     *slog.Logger       // nil: nothing is logged
	Flight  []byte             // memory of the flight recorder, RecorderSize bytes; nil: none
	// Cache is the memory of the HTTP cache, from CacheMemory. Other processes may share it.
	// Nil: the proxy creates its own when a route needs it.
	Cache *os.File
	// Disks extend this memory. They are from CacheDisks, and the same in all processes.
	Disks []CacheDisk
	// Limits is the memory for limits, from LimitsMemory. Other processes may share it. Nil: the
	// limits apply to this proxy alone.
	Limits *os.File
	// Span receives each sampled span as a JSON object of OTLP, which is valid during the call. It
	// runs on the loops and must not block. Nil: traces are only propagated.
	Span func([]byte)
	// Spoil overwrites the memory of each request at its end. Tests find filters that
	// keep it without a copy that way.
	Spoil bool
}

// Proxy accepts client connections and proxies their requests. Create it with New, load a
// configuration with Prepare and Commit, add listening sockets with Accept, and call Run.
type Proxy struct {
	options  Options
	log      *slog.Logger
	threads  []*thread
	timeouts clientTimeouts

	view              atomic.Pointer[view]
	connections       atomic.Int64 // open client connections of this process
	open              sync.Map     // the same by listener: string -> *atomic.Int64
	limits            *quota.Table
	leases            grantedLeases
	counts            connectionCounts
	backendDescriptor atomic.Int64 // file descriptors from this number on are reserved for backends
	memory            memoryWatcher
	unread            quic.Budget // input of HTTP/3
	handshakes        *share.Gate
	tickets           ticketKeys
	alternatives      alternatives
	requested         requestedNames
	blocking          share.Counter // phases of filters that run off the loops
	imported          atomic.Uint64
	drainStarted      atomic.Bool
	acceptStopped     atomic.Bool // the proxy drains, and no loop accepts connections
	done              chan struct{}
	access            *accessLog // nil: none
	cache             cacheMemory
	cacheNodes        atomic.Pointer[cacheNodes] // nil: nothing is shared
	ownerWait         time.Duration              // the constant; tests use others
	rateWait          time.Duration              // the same
	ownerSilence      time.Duration              // the same

	mu             sync.Mutex // guards the fields below
	snapshot       *Snapshot
	secrets        secrets // of the snapshot that was prepared last
	state          state.State
	endpoints      map[endpointKey]*endpoint
	lingering      map[string]bool // pools with a load of a removed backend that still had requests
	listings       uint32          // calls of retireEndpoints
	loads          map[lb.BackendID]*load
	budgets        map[string]*retryBudget
	filters        map[string]*phaseTimes
	outliers       outlierDetectors
	slowStarts     map[lb.BackendID]time.Time // time at which each starting backend came up
	slowStartTimer *time.Timer                // next step of a slow start; nil: there was none
	deadline       *time.Timer
	drainFinished  bool
	handedOver     int // connections that other processes handed over
	nodeSockets    nodeSockets

	endpointList atomic.Pointer[[]*endpoint] // the values of endpoints, for threads
}

// New returns a proxy without a configuration. It fails if the kernel has no resources
// for an event loop.
func New(o Options) (*Proxy, error) {
	o.Threads = max(1, o.Threads)
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	p := &Proxy{
		options: o, log: o.Log, timeouts: defaultClientTimeouts, ownerWait: ownerWait, rateWait: rateWait, ownerSilence: ownerSilence, done: make(chan struct{}),
		endpoints: map[endpointKey]*endpoint{}, loads: map[lb.BackendID]*load{}, budgets: map[string]*retryBudget{}, filters: map[string]*phaseTimes{},
		slowStarts: map[lb.BackendID]time.Time{}, handshakes: newHandshakeGate(),
		cache: cacheMemory{shared: o.Cache, disks: o.Disks, log: o.Log},
	}
	if err := p.openLimits(o.Limits); err != nil {
		return nil, err
	}
	p.counts = newConnectionCounts(p.limits)
	p.state.SessionKey = make([]byte, 32)
	rand.Read(p.state.SessionKey) // it never returns an error
	p.endpointList.Store(new([]*endpoint))
	p.backendDescriptor.Store(backendDescriptor())
	recorders := newRecorders(o.Flight, o.Threads)
	for i := range o.Threads {
		t, err := newThread(p, i)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("make thread %d: %w", i, err), p.closeLoops())
		}
		t.recorder = recorders[i]
		p.threads = append(p.threads, t)
	}
	if o.Access != nil {
		p.access = newAccessLog(o.Access, o.Threads, p.log)
	}
	return p, nil
}

func (p *Proxy) closeLoops() error {
	p.limits.Close()
	for _, t := range p.threads {
		t.loop.Close()
	}
	return nil
}

// Commit makes s the running configuration. Requests in progress keep theirs.
func (p *Proxy) Commit(s *Snapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.snapshot != nil {
		p.startAdded(p.snapshot, s, time.Now())
	}
	unchanged := map[string]bool{}
	for _, pool := range s.pools {
		unchanged[pool.Name()] = p.snapshot.has(pool)
	}
	p.snapshot = s
	p.outliers.configure(p, s, unchanged)
	p.shareCache()
	p.retireEndpoints()
	p.retireLoads(unchanged)
	p.markDrained(&p.state, unchanged)
	p.replaceView(true)
	p.setMemoryLimit(s.config)
	p.requested.wake()
	rate := int64(s.config.Limits.BodyRate)
	p.onEachThread(func(t *thread) { t.loop.SetMinRate(rate) })
	if p.access != nil {
		p.access.combined.Store(s.config.Log.Format == "combined")
	}
}

// retireEndpoints removes the endpoints that the configuration no longer contains. The
// threads close their idle connections. The list of the others has the order in which they
// were created, because sweeps read adjacent memory faster.
func (p *Proxy) retireEndpoints() {
	p.listings++
	list := make([]*endpoint, 0, len(p.endpoints))
	add := func(e *endpoint) {
		if e.listing != p.listings {
			e.listing = p.listings
			if e.retired.Load() { // avoids a write to a cache line that threads share
				e.retired.Store(false)
			}
			list = append(list, e)
		}
	}
	for _, pool := range p.snapshot.pools {
		for _, b := range pool.members {
			add(b.endpoint)
		}
	}
	for _, e := range p.cacheNodes.Load().endpoints() {
		add(e)
	}
	for key, e := range p.endpoints {
		if e.listing == p.listings {
			continue
		}
		e.retired.Store(true)
		if e.open.Load() == 0 {
			delete(p.endpoints, key)
			continue
		}
		list = append(list, e)
	}
	p.endpointList.Store(&list)
}

// retireLoads removes the counters of backends and pools that no longer exist.
func (p *Proxy) retireLoads(unchanged map[string]bool) {
	backends := map[lb.BackendID]bool{}
	for _, pool := range p.snapshot.pools {
		if unchanged[pool.Name()] && !p.lingering[pool.Name()] {
			continue
		}
		for _, b := range pool.members {
			backends[b.id] = true
		}
	}
	lingering := map[string]bool{}
	for id, l := range p.loads {
		switch {
		case unchanged[id.Pool] && !p.lingering[id.Pool], backends[id]:
		case l.active.Load() > 0:
			lingering[id.Pool] = true
		default:
			delete(p.loads, id)
		}
	}
	p.lingering = lingering
	maps.DeleteFunc(p.budgets, func(name string, _ *retryBudget) bool { return p.snapshot.byName[name] == nil })
}

// SetState sets the health of the backends and the operator overrides. It closes
// connections that these no longer allow.
func (p *Proxy) SetState(s state.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.SessionKey == nil {
		s.SessionKey = p.state.SessionKey
	}
	p.startRestored(&p.state, &s, time.Now())
	before, was := p.state.Listeners, disabledBackends(&p.state)
	p.closeUnused(&p.state, &s)
	p.markDrained(&s, nil)
	p.state = s
	p.shareCache()
	p.switchView()
	p.drainListeners(before, s.Listeners)
	if disabled := disabledBackends(&s); len(disabled) > 0 {
		newly := without(disabled, was)
		p.onEachThread(func(t *thread) {
			t.closeBackendRequests(disabled)
			t.closeTCPProxies(newly)
		})
	}
	if s.Cut {
		p.onEachThread(func(t *thread) { t.clients.each(clientConn.forceClose) })
	}
	p.onClients(s.Moved, drainMoved)
	p.onClients(s.Stragglers, clientConn.forceClose)
}

// onClients calls f for the connections of these clients, on their loops.
func (p *Proxy) onClients(clients []netip.AddrPort, f func(clientConn)) {
	if len(clients) == 0 {
		return
	}
	set := map[netip.AddrPort]bool{}
	for _, c := range clients {
		set[c] = true
	}
	p.onEachThread(func(t *thread) {
		t.clients.each(func(c clientConn) {
			if set[c.clientAddr()] {
				f(c)
			}
		})
	})
}

func disabledBackends(s *state.State) map[lb.BackendID]bool {
	disabled := map[lb.BackendID]bool{}
	for id, a := range s.Admin {
		if a.Disable || a.Cut {
			disabled[id] = true
		}
	}
	return disabled
}

// without returns the elements of all that are not in some.
func without(all, some map[lb.BackendID]bool) map[lb.BackendID]bool {
	rest := maps.Clone(all)
	maps.DeleteFunc(rest, func(id lb.BackendID, _ bool) bool { return some[id] })
	return rest
}

// switchView replaces the view after a change of the state. The caller holds mu.
func (p *Proxy) switchView() { p.replaceView(false) }

// replaceView builds the view. With sameState, only the snapshot has changed.
func (p *Proxy) replaceView(sameState bool) {
	if p.snapshot == nil {
		return
	}
	v, err := newView(p.snapshot, runtimeState{state: p.state, ejected: p.outliers.ejected, slowStarts: p.slowStarts, now: time.Now(), old: p.view.Load(), unchanged: sameState})
	if err != nil { // Prepare has built it once
		p.log.Error("cannot build the view", "err", err)
		return
	}
	p.view.Store(v)
	p.reselectQueued(v)
	p.scheduleSlowStart(v)
}

// onEachThread runs f on the loop of every thread, without waiting for it.
func (p *Proxy) onEachThread(f func(*thread)) {
	for _, t := range p.threads {
		t.loop.Post(func() { f(t) })
	}
}

// Accept starts to accept connections on fd, a non-blocking listening socket, in the loop
// of a thread. The proxy owns fd, even if Accept fails. It fails if thread or listener do
// not exist.
func (p *Proxy) Accept(index int, listener string, fd int) error {
	return p.accept(index, listener, fd, func(t *thread) error { return t.listen(listener, fd) })
}

// AcceptDatagrams does the same for HTTP/3 on fd, a UDP socket.
func (p *Proxy) AcceptDatagrams(index int, listener string, fd int, ids ConnectionIDs) error {
	return p.accept(index, listener, fd, func(t *thread) error { return t.listenH3(listener, fd, ids) })
}

func (p *Proxy) accept(index int, listener string, fd int, listen func(*thread) error) error {
	v := p.view.Load()
	if index < 0 || index >= len(p.threads) || v == nil || v.listeners[listener] == nil {
		unix.Close(fd)
		return fmt.Errorf("accept on thread %d for listener %q: no such thread or listener", index, listener)
	}
	t := p.threads[index]
	t.loop.Post(func() {
		if err := listen(t); err != nil {
			p.log.Error("cannot accept", "listener", listener, "err", err)
		}
	})
	return nil
}

// StopAccept stops accepting on fd and closes it.
func (p *Proxy) StopAccept(listener string, fd int) {
	p.onEachThread(func(t *thread) { t.unlisten(fd) })
}

// Run runs the event loops until ctx ends or one of them fails.
func (p *Proxy) Run(ctx context.Context) error {
	// A loop that returns from a blocking wait must not wait for a processor while the
	// garbage collector or a TLS handshake uses it.
	runtime.GOMAXPROCS(len(p.threads) + 2)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, len(p.threads))
	var running sync.WaitGroup
	for i, t := range p.threads {
		running.Go(func() {
			errs[i] = t.loop.Run(ctx)
			cancel() // the connections of this loop would hang, so the process must end
		})
	}
	running.Go(func() { p.runWatchdog(ctx) })
	running.Go(func() { p.watchMemory(ctx) })
	running.Go(func() { p.shareBackends(ctx) })
	running.Go(func() { p.collectLimits(ctx) })
	running.Wait()
	if p.access != nil {
		p.access.close()
	}
	p.cache.close()
	p.limits.Close()
	return errors.Join(errs...)
}

// Drain stops accepting connections and asks clients to close theirs. Done is closed when
// no connection is left, or at the deadline.
func (p *Proxy) Drain(deadline time.Time) {
	if p.drainStarted.Swap(true) {
		return
	}
	p.expireLeases()
	p.mu.Lock()
	p.deadline = time.AfterFunc(time.Until(deadline), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.finishDrain()
	})
	p.mu.Unlock()
	half := max(0, time.Until(deadline)/2) // the deadline may have passed
	var left atomic.Int64
	left.Store(int64(len(p.threads)))
	p.onEachThread(func(t *thread) {
		t.drain(half)
		if left.Add(-1) > 0 {
			return
		}
		// Only now has every loop stopped accepting. Before, the process could end while
		// a loop accepts another connection.
		p.acceptStopped.Store(true)
		if p.connections.Load() == 0 {
			go p.finishAfterWrites()
		}
	})
}

// unsentCheckInterval is the interval at which a drain checks whether all data was sent.
const unsentCheckInterval = 20 * time.Millisecond

// finishAfterWrites ends a drain after the last connection. It waits for the end of the
// current iteration of every loop, which writes the last output, and until the kernel has
// sent that. If another process hands over a connection meanwhile, the drain continues
// until the end of that one.
func (p *Proxy) finishAfterWrites() {
	p.mu.Lock()
	joined := p.handedOver
	p.mu.Unlock()
	if p.connections.Load() > 0 {
		return
	}
	var left atomic.Int64
	left.Store(int64(len(p.threads)))
	p.onEachThread(func(t *thread) {
		t.loop.Post(func() { // in the next iteration
			if left.Add(-1) == 0 {
				go p.finishAfterSends(joined)
			}
		})
	})
}

func (p *Proxy) finishAfterSends(joined int) {
	for slices.ContainsFunc(p.threads, func(t *thread) bool { return t.loop.Flushing() > 0 }) {
		select {
		case <-time.After(unsentCheckInterval):
		case <-p.done: // the deadline has passed
			return
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.handedOver == joined {
		p.finishDrain()
	}
}

// finishDrain ends a drain. The caller holds mu.
func (p *Proxy) finishDrain() {
	if !p.drainFinished {
		p.drainFinished = true
		p.deadline.Stop()
		close(p.done)
	}
}

// clientGone counts the end of a client connection.
func (p *Proxy) clientGone() {
	if p.connections.Add(-1) == 0 && p.acceptStopped.Load() {
		go p.finishAfterWrites() // not on the loop, because it takes a lock
	}
}

// Done returns a channel that is closed at the end of a drain.
func (p *Proxy) Done() <-chan struct{} { return p.done }

// Flush writes the buffered lines of the access log, and the last invalidations to the disks of the
// cache. It blocks as long as the file of the log does.
func (p *Proxy) Flush() {
	var flushing sync.WaitGroup
	defer flushing.Wait()
	flushing.Go(p.cache.flush)
	if p.access != nil {
		p.access.flush()
	}
}

// LastIterations returns the start of the last iteration of each event loop, by thread.
func (p *Proxy) LastIterations() []time.Time {
	all := make([]time.Time, len(p.threads))
	for i, t := range p.threads {
		all[i] = t.loop.LastTurn()
	}
	return all
}

// Served reports whether a backend of an http2 pool has recently responded with a status
// that the health check of the pool expects.
func (p *Proxy) Served(id lb.BackendID, within time.Duration) bool {
	p.mu.Lock()
	l := p.loads[id]
	p.mu.Unlock()
	if l == nil {
		return false
	}
	at := time.Duration(l.lastCheckStatus.Load())
	return at > 0 && p.threads[0].loop.Clock()-at < within
}

// Stats returns the metrics of the proxy since its start, and the load of each backend.
func (p *Proxy) Stats() stats.Stats {
	s := stats.Stats{Connections: int(p.connections.Load()), Samples: p.samples()}
	for _, t := range p.threads {
		s.Requests += int(t.requests.Load())
		t.tally.addCanaries(&s)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	open := p.openConnections()
	for id, l := range p.loads {
		s.Backends = append(s.Backends, stats.BackendLoad{ID: id, Active: int(l.active.Load()),
			Connections: open[id.Address], Requests: l.requests.Load(), Failures: l.failures.Load(),
			Latency: l.firstByteTimes.timing(), Ejected: p.outliers.ejected[id]})
	}
	slices.SortFunc(s.Backends, func(a, b stats.BackendLoad) int { return compareIDs(a.ID, b.ID) })
	return s
}

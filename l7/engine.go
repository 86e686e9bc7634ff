package l7

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/quota"
	"github.com/cirque-lb/lb/l7/share"
)

// engineOptions configures newEngine. proxy.Options describes the fields.
type engineOptions struct {
	Threads int
	Access  *os.File
	Log     *slog.Logger
	Flight  []byte
	Limits  *os.File
	Span    func([]byte)
	Spoil   bool
}

// engine has the threads of a worker, its configuration and its connections to backends. Its methods may be called
// concurrently.
type engine struct {
	options engineOptions
	log     *slog.Logger
	threads []*thread

	view         atomic.Pointer[view]
	endpointList atomic.Pointer[[]*endpoint] // the values of endpoints, for threads
	limits       *quota.Table
	clientCounts *quota.Counts // keys of client networks
	memory       memoryWatcher
	handshakes   *share.Gate
	certificates certificateStore
	blocking     share.Counter // phases of filters that run off the loops
	access       *accessLog    // nil if none is written

	mu             sync.Mutex // guards the fields below
	snapshot       *Snapshot
	state          state.State
	endpoints      map[endpointKey]*endpoint
	peerBackends   []*builtBackend
	lingering      map[string]bool // pools with a load of a removed backend that still had requests
	listings       uint32          // calls of retireEndpoints
	loads          map[lb.BackendID]*load
	budgets        map[string]*retryBudget
	filters        map[string]*phaseTimes
	outliers       outlierDetectors
	slowStarts     map[lb.BackendID]time.Time // time at which each starting backend came up
	slowStartTimer *time.Timer                // next step of a slow start; nil before the first
}

// newEngine returns an engine without a configuration. It fails if the kernel has no resources
// for an event loop.
func newEngine(o engineOptions) (*engine, error) {
	o.Threads = max(1, o.Threads)
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	p := &engine{
		options: o, log: o.Log,
		endpoints: map[endpointKey]*endpoint{}, loads: map[lb.BackendID]*load{}, budgets: map[string]*retryBudget{}, filters: map[string]*phaseTimes{},
		slowStarts: map[lb.BackendID]time.Time{}, handshakes: newHandshakeGate(),
	}
	if err := p.openLimits(o.Limits); err != nil {
		return nil, err
	}
	p.clientCounts = p.limits.Counts("clients", nil)
	p.state.SessionKey = make([]byte, 32)
	rand.Read(p.state.SessionKey) // it never returns an error
	p.endpointList.Store(new([]*endpoint))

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

func (p *engine) closeLoops() error {
	p.limits.Close()
	for _, t := range p.threads {
		t.loop.Close()
	}
	return nil
}

// Commit makes s the running configuration. Requests in progress keep theirs.
func (p *engine) Commit(s *Snapshot) {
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
	p.certificates.commit(s.config, s.serverTLS)
	p.outliers.configure(p, s, unchanged)

	p.retireEndpoints()
	p.retireLoads(unchanged)
	p.markDrained(&p.state, unchanged)
	p.replaceView(true)

	rate := int64(s.config.Limits.BodyRate)
	p.onEachThread(func(t *thread) { t.loop.SetMinRate(rate) })
	if p.access != nil {
		p.access.combined.Store(s.config.Log.Format == "combined")
	}
}

// retireEndpoints removes the endpoints that the configuration no longer contains. The
// threads close their idle connections. The list of the others has the order in which they
// were created, because sweeps read adjacent memory faster.
func (p *engine) retireEndpoints() {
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
	for _, b := range p.peerBackends {
		add(b.endpoint)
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
func (p *engine) retireLoads(unchanged map[string]bool) {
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
func (p *engine) SetState(s state.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.SessionKey == nil {
		s.SessionKey = p.state.SessionKey
	}
	p.startRestored(&p.state, &s, time.Now())
	was := disabledBackends(&p.state)
	p.closeUnused(&p.state, &s)
	p.markDrained(&s, nil)
	p.state = s

	p.switchView()

	if disabled := disabledBackends(&s); len(disabled) > 0 {
		newly := without(disabled, was)
		p.onEachThread(func(t *thread) {
			t.closeBackendRequests(disabled)
			t.closeDials(newly)
		})
	}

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
func (p *engine) switchView() { p.replaceView(false) }

// replaceView builds the view. With sameState, only the snapshot has changed.
func (p *engine) replaceView(sameState bool) {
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
func (p *engine) onEachThread(f func(*thread)) {
	for _, t := range p.threads {
		t.loop.Post(func() { f(t) })
	}
}

// Run runs the event loops until ctx ends or one of them fails. Each task runs on a goroutine meanwhile, and must
// return when its context ends.
func (p *engine) Run(ctx context.Context, tasks ...func(context.Context)) error {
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

	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}

	running.Go(func() { p.collectLimits(ctx) })
	running.Wait()
	if p.access != nil {
		p.access.close()
	}

	p.limits.Close()
	return errors.Join(errs...)
}

// Flush implements proxy.Proxy.Flush.
func (p *engine) Flush() {

	if p.access != nil {
		p.access.flush()
	}
}

// LastIterations implements proxy.Proxy.LastIterations.
func (p *engine) LastIterations() []time.Time {
	all := make([]time.Time, len(p.threads))
	for i, t := range p.threads {
		all[i] = t.loop.LastTurn()
	}
	return all
}

// Served implements proxy.Proxy.Served.
func (p *engine) Served(id lb.BackendID, within time.Duration) bool {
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
func (p *engine) Stats() stats.Stats {
	s := stats.Stats{Samples: p.samples()}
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

// openLimits opens the shared memory. The proxy gets one of its own if there is none, or if the
// supervisor belongs to a version with another layout.
func (p *engine) openLimits(shared *os.File) (err error) {
	if shared != nil {
		if p.limits, err = quota.Open(shared); err == nil {
			return nil
		}
		p.log.Warn("limits apply to each worker separately until the next upgrade", "err", err)
	}
	p.limits, err = quota.Private()
	return err
}

// collectEvery is how soon the uses of a killed process end.
const collectEvery = time.Second

// collectLimits ends the uses of killed processes  until ctx ends.
func (p *engine) collectLimits(ctx context.Context) {
	tick := time.NewTicker(collectEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			p.limits.Collect()

		}
	}
}

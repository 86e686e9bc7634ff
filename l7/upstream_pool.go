package l7

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// builtPool is a pool of a configuration, with its backends.
type builtPool struct {
	Pool

	members       []*builtBackend // in the order of Pool.Backends
	index         int             // in Snapshot.pools
	budget        *retryBudget
	needsLatency  bool            // the balancer uses latencies
	maxFailures   int32           // failures in a row that start an outlier detection; 0: no outlier policy
	checkStatuses config.Statuses // responses with these statuses replace a health check; empty: none do
	secrets       [32]byte        // digest of the files for TLS
}

// builtBackend is one server of a pool.
type builtBackend struct {
	Backend

	id       lb.BackendID
	pool     *builtPool
	endpoint *endpoint
	load     *load
}

// load counts the requests of a worker process to a backend. It survives reloads. As in
// endpoint, the fields that each request uses come first.
type load struct {
	active   atomic.Int64
	pending  atomic.Int64 // requests in the queue of the endpoint
	requests atomic.Uint64
	drained  atomic.Bool // an operator keeps new requests away
	responseStats

	failures        atomic.Uint64
	lastCheckStatus atomic.Int64 // loop time of the last status in Pool.checkStatuses; 0: none
}

func (l *load) begin()  { l.active.Add(1); l.requests.Add(1) }
func (l *load) end()    { l.active.Add(-1) }
func (l *load) failed() { l.failures.Add(1) }

const (
	budgetWindow = 10 * time.Second
	minRetries   = 10 // retries per window that the budget always allows
)

// retryBudget limits the retries of a pool to a share of its requests in the current
// window of ten seconds and the one before. The retries of the client network with the most do not
// count against others, so that one client whose requests fail cannot use up their retries.
type retryBudget struct {
	window   atomic.Int64 // number of the current window
	requests [2]atomic.Int64

	mu      sync.Mutex
	retries [2]windowRetries
}

// windowRetries are the retries of one window.
type windowRetries struct {
	window    int64
	total     int64
	byNetwork map[netip.Addr]int64
	largest   netip.Addr // key with the highest count
}

// against returns the retries that count against a network.
func (r *windowRetries) against(network netip.Addr) int64 {
	if network == r.largest {
		return r.total
	}
	return r.total - r.byNetwork[r.largest]
}

// currentWindow returns the number of the window at now, and resets the counters when it
// begins. A thread whose clock is slightly behind still counts in the last window.
func (b *retryBudget) currentWindow(now time.Duration) int64 {
	w := int64(now / budgetWindow) // the clocks of all loops start at the same time
	if old := b.window.Load(); old < w && b.window.CompareAndSwap(old, w) {
		for i := max(old+1, w-1); i <= w; i++ {
			b.requests[i&1].Store(0)
		}
	}
	return w
}

// request counts a first attempt.
func (b *retryBudget) request(now time.Duration) { b.requests[b.currentWindow(now)&1].Add(1) }

// retry counts a retry for a client network and returns true, unless the budget is exhausted.
func (b *retryBudget) retry(now time.Duration, network netip.Addr, share float64) bool {
	w := b.currentWindow(now)
	requests := b.requests[0].Load() + b.requests[1].Load()
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := w - 1; i <= w; i++ {
		if r := &b.retries[i&1]; r.window < i || r.byNetwork == nil {
			*r = windowRetries{window: i, byNetwork: map[netip.Addr]int64{}}
		}
	}
	current, previous := &b.retries[w&1], &b.retries[(w+1)&1]
	if n := current.against(network); n >= minRetries && n+previous.against(network) >= int64(share*float64(requests)) {
		return false
	}
	current.total++
	if current.byNetwork[network]++; current.byNetwork[network] > current.byNetwork[current.largest] {
		current.largest = network
	}
	return true
}

// add appends a backend whose connections are those of e.
func (p *builtPool) add(c *config.Backend, e *endpoint, l *load) *builtBackend {
	b := &builtBackend{Backend: Backend{Config: c, PoolName: p.Name(), Index: len(p.members)}, pool: p, endpoint: e, load: l}
	b.id = b.ID()
	p.members, p.Backends = append(p.members, b), append(p.Backends, &b.Backend)
	return b
}

// member returns the backend of this configuration for one that a filter selected, which may belong to an earlier
// configuration. It returns nil if the backend was removed.
func (s *Snapshot) member(b *Backend) *builtBackend {
	p := s.byName[b.PoolName]
	if p != nil && uint(b.Index) < uint(len(p.Backends)) && p.Backends[b.Index] == b {
		return p.members[b.Index]
	}
	return s.backend(b.ID())
}

// backend returns the backend with an ID, or nil.
func (s *Snapshot) backend(id lb.BackendID) *builtBackend {
	if p := s.byName[id.Pool]; p != nil {
		if i := slices.IndexFunc(p.members, func(b *builtBackend) bool { return b.id == id }); i >= 0 {
			return p.members[i]
		}
	}
	return nil
}

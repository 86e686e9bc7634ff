package l7

import (
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// Pool is a pool of a configuration, with its backends.
type Pool struct {
	Config   *config.Pool
	Backends []*Backend

	index         int // in Snapshot.pools
	budget        *retryBudget
	needsLatency  bool            // the balancer uses latencies
	maxFailures   int32           // failures in a row that start an outlier detection; 0: no outlier policy
	checkStatuses config.Statuses // responses with these statuses replace a health check; empty: none do
	secrets       [32]byte        // digest of the files for TLS
}

// Name returns the pool's name.
func (p *Pool) Name() string { return p.Config.Name }

// Backend is one server of a pool.
type Backend struct {
	Config *config.Backend

	id       lb.BackendID
	pool     *Pool
	endpoint *endpoint
	load     *load
}

// Address returns the address as in the configuration: host:port or unix:PATH.
func (b *Backend) Address() string { return b.Config.Address }

// ID returns the pool and address.
func (b *Backend) ID() lb.BackendID { return b.id }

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
// window of ten seconds and the one before.
type retryBudget struct {
	window   atomic.Int64 // number of the current window
	requests [2]atomic.Int64
	retries  [2]atomic.Int64
}

// currentWindow returns the number of the window at now, and resets the counters when it
// begins. A thread whose clock is slightly behind still counts in the last window.
func (b *retryBudget) currentWindow(now time.Duration) int64 {
	w := int64(now / budgetWindow) // the clocks of all loops start at the same time
	if old := b.window.Load(); old < w && b.window.CompareAndSwap(old, w) {
		for i := max(old+1, w-1); i <= w; i++ {
			b.requests[i&1].Store(0)
			b.retries[i&1].Store(0)
		}
	}
	return w
}

// request counts a first attempt.
func (b *retryBudget) request(now time.Duration) { b.requests[b.currentWindow(now)&1].Add(1) }

// retry counts a retry and returns true, unless the budget is exhausted.
func (b *retryBudget) retry(now time.Duration, share float64) bool {
	w := b.currentWindow(now)
	requests := b.requests[0].Load() + b.requests[1].Load()
	current, previous := b.retries[w&1].Add(1), b.retries[(w+1)&1].Load()
	if current <= minRetries || current+previous <= int64(share*float64(requests)) {
		return true
	}
	b.retries[w&1].Add(-1)
	return false
}

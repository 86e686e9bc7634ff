package engine

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

const (
	budgetWindow = 10 * time.Second
	MinRetries   = 10 // retries per window that the budget always allows
)

// RetryBudget limits a pool's retries to a share of its requests, counted over the current ten-second window and the
// previous one. For example, a share of 0.2 allows 200 retries after 1000 requests.
//
// One client whose requests fail must not use up everyone's budget. So the client network with the most retries is
// treated separately: its retries count against itself, but not against the other networks.
type RetryBudget struct {
	window   atomic.Int64 // number of the current window
	requests [2]atomic.Int64
	// collected limits how often the request counts of all threads are collected (see attemptBatches). It holds the
	// loop time from which the next collection is allowed.
	collected atomic.Int64

	mu      sync.Mutex
	retries [2]windowRetries
}

// windowRetries counts the retries in one window.
type windowRetries struct {
	window    int64
	total     int64
	byNetwork map[netip.Addr]int64
	largest   netip.Addr // the network with the most retries
}

// against returns the retries that count against a network.
func (r *windowRetries) against(network netip.Addr) int64 {
	if network == r.largest {
		return r.total
	}
	return r.total - r.byNetwork[r.largest]
}

// currentWindow returns the number of the window that contains the given time. If that window is new, its request count
// is reset. A thread whose clock lags slightly may still get the previous window.
func (b *RetryBudget) currentWindow(now time.Duration) int64 {
	w := int64(now / budgetWindow) // the clocks of all loops start at the same time
	if old := b.window.Load(); old < w && b.window.CompareAndSwap(old, w) {
		for i := max(old+1, w-1); i <= w; i++ {
			b.requests[i&1].Store(0)
		}
	}
	return w
}

// retry counts a retry for a client network and returns true, unless the budget is exhausted.
func (b *RetryBudget) retry(now time.Duration, network netip.Addr, share float64) bool {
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
	if n := current.against(network); n >= MinRetries && n+previous.against(network) >= int64(share*float64(requests)) {
		return false
	}
	current.total++
	current.byNetwork[network]++
	if current.byNetwork[network] > current.byNetwork[current.largest] {
		current.largest = network
	}
	return true
}

// attemptBatches saves each request from writing to a RetryBudget, which all threads share. Each thread counts its
// first attempts locally, and adds them to the budget in batches. The budget therefore lags behind, so it is brought up
// to date before a retry is rejected. The slice must have one element per thread.
type attemptBatches []struct {
	mu    sync.Mutex // guards pools
	pools [batchPools]uncounted
	_     [56]byte // pads the struct to a multiple of the cache line size
}

const (
	batchPools = 16
	// collectAttemptsEvery is the minimum time between two collections. Without it, every rejected retry would lock the
	// batches of all threads.
	collectAttemptsEvery = time.Millisecond
)

type uncounted struct {
	budget           *RetryBudget
	window, requests int64
}

// Request counts a first attempt. pool is the index of the pool that b belongs to.
func (t attemptBatches) Request(thread int, b *RetryBudget, pool int, now time.Duration) {
	own, w := &t[thread], int64(now/budgetWindow)
	own.mu.Lock()
	u := &own.pools[uint(pool)%batchPools]
	if u.budget != b || u.window != w {
		u.flush(now)
		*u = uncounted{budget: b, window: w}
	}
	u.requests++
	own.mu.Unlock()
}

// retry counts a retry for a client network and returns true, unless the budget is exhausted.
func (t attemptBatches) retry(thread int, b *RetryBudget, now time.Duration, network netip.Addr, share float64) bool {
	t[thread:thread+1].collect(b, now)
	if b.retry(now, network, share) {
		return true
	}
	if next := b.collected.Load(); int64(now) < next || !b.collected.CompareAndSwap(next, int64(now+collectAttemptsEvery)) {
		return false
	}
	t.collect(b, now)
	return b.retry(now, network, share)
}

// collect flushes the batched requests for b. It searches all slots, because a reload can change a pool's index.
func (t attemptBatches) collect(b *RetryBudget, now time.Duration) {
	for i := range t {
		t[i].mu.Lock()
		for k := range t[i].pools {
			if u := &t[i].pools[k]; u.budget == b {
				u.flush(now)
			}
		}
		t[i].mu.Unlock()
	}
}

// flush adds the requests to their budget, unless their window is too old to count.
func (u *uncounted) flush(now time.Duration) {
	if u.requests > 0 && u.window >= u.budget.currentWindow(max(now, time.Duration(u.window)*budgetWindow))-1 {
		u.budget.requests[u.window&1].Add(u.requests)
	}
	u.requests = 0
}

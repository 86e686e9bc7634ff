package engine

import (
	"net/netip"
	"sync"
	"time"
)

// AttemptBatches has the first attempts that each thread has not yet added to their RetryBudget, so that a request writes
// no counter of other threads. A budget collects them before it rejects a retry. Create it with make, by thread.
type AttemptBatches []struct {
	mu    sync.Mutex // guards pools
	pools [batchPools]uncounted
	_     [56]byte // to a multiple of a cache line
}

const (
	batchPools = 16
	// collectAttemptsEvery bounds the cost of rejected retries, each of which would otherwise lock the batches of all threads.
	collectAttemptsEvery = time.Millisecond
)

type uncounted struct {
	budget           *RetryBudget
	window, requests int64
}

// Request counts a first attempt. pool is the number of the budget's pool.
func (t AttemptBatches) Request(thread int, b *RetryBudget, pool int, now time.Duration) {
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

// Retry counts a retry for a client network and returns true, unless the budget is exhausted.
func (t AttemptBatches) Retry(thread int, b *RetryBudget, now time.Duration, network netip.Addr, share float64) bool {
	if t[thread:thread+1].collect(b, now); b.retry(now, network, share) {
		return true
	}
	if next := b.collected.Load(); int64(now) < next || !b.collected.CompareAndSwap(next, int64(now+collectAttemptsEvery)) {
		return false
	}
	t.collect(b, now)
	return b.retry(now, network, share)
}

// collect searches all slots, because a reload can change the number of a pool.
func (t AttemptBatches) collect(b *RetryBudget, now time.Duration) {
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

// flush adds the requests to their budget, unless their window has left it.
func (u *uncounted) flush(now time.Duration) {
	if u.requests > 0 && u.window >= u.budget.currentWindow(max(now, time.Duration(u.window)*budgetWindow))-1 {
		u.budget.requests[u.window&1].Add(u.requests)
	}
	u.requests = 0
}

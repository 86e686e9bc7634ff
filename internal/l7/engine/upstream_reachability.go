package engine

import (
	"sync/atomic"
	"time"
)

// After a failed connection a backend is avoided for minAvoidance. Each further failure
// doubles that time, up to maxAvoidance.
const (
	minAvoidance = 100 * time.Millisecond
	maxAvoidance = 3200 * time.Millisecond
)

// Reachability records whether connections to an endpoint succeed. While they fail, requests prefer other backends,
// even without a health check or an outlier policy. A connection that the backend accepts and then closes does not
// count as failed, because the request may be the cause. All threads share one Reachability per endpoint, and the zero
// value means reachable.
type Reachability struct {
	avoidedUntil atomic.Int64 // the loop time when a connection may be tried again; 0 if the last one succeeded
	avoidance    atomic.Int64 // length of the avoidance period that ends at avoidedUntil
	// prewarmFailures counts the failed attempts to open a connection in advance.
	prewarmFailures atomic.Int32
}

// ConnectFailed records a connection that was refused or timed out. Failures during an avoidance period do not extend
// the period.
func (r *Reachability) ConnectFailed(now time.Duration) {
	if until := r.avoidedUntil.Load(); until <= int64(now) {
		r.avoid(until, now)
	}
}

// avoid starts the next, longer avoidance period. It returns false if another thread has already started that period.
func (r *Reachability) avoid(until int64, now time.Duration) bool {
	pause := min(max(2*r.avoidance.Load(), int64(minAvoidance)), int64(maxAvoidance))
	if !r.avoidedUntil.CompareAndSwap(until, int64(now)+pause) {
		return false
	}
	r.avoidance.Store(pause)
	return true
}

// Connected records a successful connection.
func (r *Reachability) Connected() {
	if r.avoidedUntil.Load() != 0 {
		r.avoidedUntil.Store(0)
		r.avoidance.Store(0)
	}
}

// IsAvoided reports whether requests should prefer other backends.
func (r *Reachability) IsAvoided() bool { return r.avoidedUntil.Load() != 0 }

// RetryDue returns true to exactly one caller at the end of each avoidance period, and starts the next period. That
// caller should try to connect.
func (r *Reachability) RetryDue(now time.Duration) bool {
	until := r.avoidedUntil.Load()
	return until != 0 && until <= int64(now) && r.avoid(until, now)
}

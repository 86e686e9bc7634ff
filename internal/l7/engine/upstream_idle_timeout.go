package engine

import (
	"sync/atomic"
	"time"
)

// idleTimeoutEstimate estimates how long a backend lets a connection stay idle before closing it. Many backends,
// including uvicorn and Go, do not announce this timeout. A request that arrives while the backend closes the
// connection may fail, so no request uses a connection around that time. All threads share the estimate. The zero value
// means that no timeout is known.
type idleTimeoutEstimate struct {
	lastIdle atomic.Int64 // idle time of the last connection that the backend closed, in ns
	timeout  atomic.Int64 // idle time after which the backend closes connections, in ns; 0 if unknown
}

// IdleMargin is the tolerance within which two idle times count as equal.
func IdleMargin(d time.Duration) time.Duration { return max(5*time.Millisecond, d/50) }

// Observe records that the backend closed a connection after this idle time. Two equal
// times in a row become the estimate.
func (r *idleTimeoutEstimate) Observe(idle time.Duration) {
	previous := time.Duration(r.lastIdle.Swap(int64(idle)))
	if (idle - previous).Abs() > IdleMargin(idle) {
		idle = 0
	}
	r.timeout.Store(int64(idle))
}

// expiresSoon reports whether the backend is about to close a connection that has been idle for the given time. A
// connection that is still open well past the estimated timeout disproves the estimate. expiresSoon then discards the
// estimate and returns false.
func (r *idleTimeoutEstimate) expiresSoon(idle time.Duration) bool {
	usual := time.Duration(r.timeout.Load())
	if usual == 0 || idle < usual-IdleMargin(usual) {
		return false
	}
	if idle > usual+2*IdleMargin(usual) {
		r.timeout.Store(0)
		return false
	}
	return true
}

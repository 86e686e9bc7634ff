package l7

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

// reachability records whether connections to an endpoint succeed. While they fail,
// requests prefer other backends. That needs neither a health check nor an outlier
// policy. All threads share it, and the zero value is a reachable endpoint.
type reachability struct {
	avoidedUntil atomic.Int64 // loop time of the next connection attempt; 0: the last one succeeded
	avoidance    atomic.Int64 // length of the time that ends at avoidedUntil
	// prewarmFailures counts failed connections for which no request waited.
	prewarmFailures atomic.Int32
	// silentEnds counts new connections in a row that the backend closed without a
	// response.
	silentEnds atomic.Int32
}

// maxSilentEnds connections in a row that end without a response make the endpoint
// unresponsive. A forwarder such as docker-proxy accepts every connection and closes it
// if its own backend is down. A backend that closes only some connections is not avoided.
const maxSilentEnds = 3

// connectionEnded records a new connection that ended without a response to its request.
func (r *reachability) connectionEnded(now time.Duration) {
	if r.silentEnds.Add(1) >= maxSilentEnds {
		r.connectFailed(now)
	}
}

// isUnresponsive reports whether the backend accepts connections but does not respond. Then
// only a response ends the avoidance; a successful connection does not.
func (r *reachability) isUnresponsive() bool { return r.silentEnds.Load() >= maxSilentEnds }

// responded records a response.
func (r *reachability) responded() {
	if r.silentEnds.Load() != 0 {
		r.silentEnds.Store(0)
		r.connected()
	}
}

// connectFailed records a connection that was refused or timed out. Failures during an
// avoidance do not extend it.
func (r *reachability) connectFailed(now time.Duration) {
	if until := r.avoidedUntil.Load(); until <= int64(now) {
		r.avoid(until, now)
	}
}

// avoid starts the next, longer avoidance. It returns false if another thread did that.
func (r *reachability) avoid(until int64, now time.Duration) bool {
	pause := min(max(2*r.avoidance.Load(), int64(minAvoidance)), int64(maxAvoidance))
	if !r.avoidedUntil.CompareAndSwap(until, int64(now)+pause) {
		return false
	}
	r.avoidance.Store(pause)
	return true
}

// connected records a successful connection.
func (r *reachability) connected() {
	if r.avoidedUntil.Load() != 0 && !r.isUnresponsive() {
		r.avoidedUntil.Store(0)
		r.avoidance.Store(0)
	}
}

// isAvoided reports whether requests should prefer other backends.
func (r *reachability) isAvoided() bool { return r.avoidedUntil.Load() != 0 }

// retryDue returns true to one caller at the end of each avoidance, which then tries to
// connect. It starts the next avoidance.
func (r *reachability) retryDue(now time.Duration) bool {
	until := r.avoidedUntil.Load()
	return until != 0 && until <= int64(now) && r.avoid(until, now)
}

// failureStreak counts failures in a row.
type failureStreak struct{ n atomic.Int32 }

func (s *failureStreak) add() int32 { return s.n.Add(1) }

func (s *failureStreak) count() int32 { return s.n.Load() }

func (s *failureStreak) reset() {
	if s.n.Load() != 0 { // avoids a write to a cache line that threads share
		s.n.Store(0)
	}
}

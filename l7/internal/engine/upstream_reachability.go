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

// Reachability records whether connections to an endpoint succeed. While they fail,
// requests prefer other backends. That needs neither a health check nor an outlier
// policy. All threads share it, and the zero value is a reachable endpoint.
type Reachability struct {
	avoidedUntil atomic.Int64 // loop time of the next connection attempt; 0: the last one succeeded
	avoidance    atomic.Int64 // length of the time that ends at avoidedUntil
	// prewarmFailures counts failed connections for which no request waited.
	prewarmFailures atomic.Int32
	// silentEnds counts new connections in a row that the backend closed without a
	// response.
	silentEnds atomic.Int32
}

// MaxSilentEnds connections in a row that end without a response make the endpoint
// unresponsive. A forwarder such as docker-proxy accepts every connection and closes it
// if its own backend is down. A backend that closes only some connections is not avoided.
const MaxSilentEnds = 3

// connectionEnded records a new connection that ended without a response to its request. key is balance.Outcome.Key:
// repeated requests with one key count once, since they may end the connections of every backend.
func (e *Endpoint) connectionEnded(now time.Duration, key uint64) {
	r := &e.Reachability
	if e.silentKey.Swap(key) == key && key != 0 && r.silentEnds.Load() > 0 {
		return
	}
	if r.silentEnds.Add(1) >= MaxSilentEnds {
		r.ConnectFailed(now)
	}
}

// isUnresponsive reports whether the backend accepts connections but does not respond. Then
// only a response ends the avoidance; a successful connection does not.
func (r *Reachability) isUnresponsive() bool { return r.silentEnds.Load() >= MaxSilentEnds }

// responded records a response.
func (r *Reachability) responded() {
	if r.silentEnds.Load() != 0 {
		r.silentEnds.Store(0)
		r.Connected()
	}
}

// ConnectFailed records a connection that was refused or timed out. Failures during an
// avoidance do not extend it.
func (r *Reachability) ConnectFailed(now time.Duration) {
	if until := r.avoidedUntil.Load(); until <= int64(now) {
		r.avoid(until, now)
	}
}

// avoid starts the next, longer avoidance. It returns false if another thread did that.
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
	if r.avoidedUntil.Load() != 0 && !r.isUnresponsive() {
		r.avoidedUntil.Store(0)
		r.avoidance.Store(0)
	}
}

// isAvoided reports whether requests should prefer other backends.
func (r *Reachability) IsAvoided() bool { return r.avoidedUntil.Load() != 0 }

// RetryDue returns true to one caller at the end of each avoidance, which then tries to
// connect. It starts the next avoidance.
func (r *Reachability) RetryDue(now time.Duration) bool {
	until := r.avoidedUntil.Load()
	return until != 0 && until <= int64(now) && r.avoid(until, now)
}

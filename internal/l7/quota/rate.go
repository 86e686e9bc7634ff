package quota

import (
	"sync/atomic"
	"time"
)

// rate is the state of one rate-limited key. Writers store rate.key before rate.arrival, and readers load them in the
// opposite order. So a reader that sees a new arrival time also sees the key that goes with it.
type rate struct {
	key     atomic.Uint64
	arrival atomic.Int64 // theoretical arrival time of the next request, by the kernel's monotonic clock
}

// Take applies a rate limit to a request. If the request is allowed, Take counts it and returns 0. Otherwise it returns
// how long the client has to wait. On average, one request is allowed per interval. The tolerance permits bursts: it is
// how far a client may get ahead of that schedule.
//
// This is the generic cell rate algorithm (ITU-T I.371): a token bucket whose whole state is one timestamp. A key can
// be stored in any of 8 entries. If all 8 are taken, the key with the fewest recent requests is evicted and loses its
// count. So too many keys make the limit less strict, but cannot exhaust the memory.
func (t *Table) Take(key uint64, at time.Time, interval, tolerance time.Duration) (wait time.Duration) {
	return max(0, t.take(key, at, interval, tolerance))
}

// take implements Take. Its result is signed, as Reserve describes.
func (t *Table) take(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	now := int64(t.clock + at.Sub(t.started))
	r := t.rateOf(key, now)
	for {
		arrival := r.arrival.Load()
		next := max(arrival, now)
		early := time.Duration(next - now)
		if early > tolerance {
			return early - tolerance
		}
		if r.arrival.CompareAndSwap(arrival, next+int64(interval)) {
			return -early
		}
	}
}

// Reaches counts an event, and reports whether the key has now had n events within one time window. The window opens
// with the first event. After the nth event, the count starts again.
//
// n must be below 2^20, because the count and the window's end time share one word. The count replaces the time's low
// 20 bits, which costs about a millisecond of precision.
func (t *Table) Reaches(key uint64, at time.Time, window time.Duration, n int) bool {
	const countMask = 1<<20 - 1
	now := int64(t.clock + at.Sub(t.started))
	r := t.rateOf(key, now)
	for {
		state := r.arrival.Load()
		next := state + 1
		// Start a new window if the old one has ended, or if the entry is new. Another loop may have just created the
		// entry with a time slightly ahead of ours, so allow a margin of maxLoopDelay.
		if state&^countMask <= now+int64(maxLoopDelay) {
			next = (now+int64(window))&^countMask + 1
		}
		reached := next&countMask >= int64(n)
		if reached {
			next = 0
		}
		if r.arrival.CompareAndSwap(state, next) {
			return reached
		}
	}
}

// rateOf returns the entry of a key, and creates it if necessary.
func (t *Table) rateOf(key uint64, now int64) *rate {
	first := key % (rateCount / ways) * ways
	set := t.rates[first : first+ways]
	for i := range set { // most keys have an entry
		if set[i].key.Load() == key {
			return &set[i]
		}
	}
	for {
		oldest, oldestArrival, oldestKey := &set[0], int64(0), uint64(0)
		for i := range set {
			arrival := set[i].arrival.Load()
			has := set[i].key.Load()
			if has == key {
				return &set[i]
			}
			if i == 0 || arrival < oldestArrival {
				oldest, oldestArrival, oldestKey = &set[i], arrival, has
			}
		}
		if !oldest.key.CompareAndSwap(oldestKey, key) {
			continue // another process has just used the entry, perhaps for the same key
		}
		if oldestArrival > now {
			oldest.arrival.CompareAndSwap(oldestArrival, now)
		}
		return oldest
	}
}

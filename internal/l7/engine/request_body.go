package engine

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/l7"
)

// requestBody holds the bytes of a request that filters, a queue, a buffering pool or a retry still need. The zero value
// is a body of which nothing has arrived.
type requestBody struct {
	state       bodyState
	ended       bool // the last byte has arrived
	isCollected bool // it has arrived in a buffering pool, so the backend is told the length
	paused      bool // the client is not being read
	tooSlow     bool // deadline comes from limits.body_rate rather than timeout.idle

	data     []byte      // borrowed from the loop's buffer pool
	spool    *spool.Body // takes the place of data if a buffering pool collects ReplayLimit bytes or more
	trailers l7.Header

	released int           // how many bytes were held for the Request phases
	deferred int           // how many bytes wait among the events of a suspension
	reserved int64         // the bytes beyond HighWater that count in the client's share
	max      int64         // the smallest Filter.MaxBody so far; 0 means no limit
	deadline time.Duration // the loop time by which the next piece must arrive, or 0
}

// bodyState says why a requestBody has its bytes. docs/internals/proxy.md draws the states.
type bodyState uint8

const (
	bodyKept       bodyState = iota // for an attempt or a retry, from the first byte on
	bodyHeld                        // for the Request phases; unfiltered, because any of those may call SkipBody
	bodyCollecting                  // for a buffering pool, whose first attempt waits for the end
	bodyReplaying                   // the attempt has yet to send all of the spool, which stands in for the client
	bodyDropped                     // it has none: further pieces pass through, and no retry can send the body
)

var bodyTransitions = transitions[bodyState]{
	bodyKept:       {bodyHeld, bodyCollecting, bodyReplaying, bodyDropped},
	bodyHeld:       {bodyKept},
	bodyCollecting: {bodyKept, bodyDropped},
	bodyReplaying:  {bodyKept, bodyDropped},
}

func (b *requestBody) enter(next bodyState) { bodyTransitions.move(&b.state, next) }

// isComplete reports whether an attempt has nothing more to expect, from the client or from the spool.
func (b *requestBody) isComplete() bool {
	return b.ended && b.state != bodyHeld && b.state != bodyReplaying
}

// isPaused reports whether the body waits for the proxy or the backend, rather than for the client.
func (b *requestBody) isPaused() bool { return b.paused || b.state == bodyReplaying }

// size returns the number of bytes in memory or in the spool.
func (b *requestBody) size() int64 {
	if b.spool != nil {
		return b.spool.Size()
	}
	return int64(len(b.data))
}

func (b *requestBody) add(l *loop.Loop, p []byte) { b.data = l.Append(b.data, p) }

// hasEnough reports whether a filter that reads n bytes can run. length is the declared length, or -1. The filter must
// be told whether it has the whole body, so without a length, hasEnough waits for one more byte or for the end.
func (b *requestBody) hasEnough(n, length int64) bool {
	return n <= 0 || b.ended || b.size() > n || b.size() == n && length > n
}

// prefix returns at most n of the held bytes, and whether they are the whole body.
func (b *requestBody) prefix(n int64) (p []byte, complete bool) {
	size := min(b.size(), max(0, n))
	return b.data[:size:size], b.ended && size == b.size()
}

// release passes the held bytes to next as if they had just arrived. next must not keep p.
func (b *requestBody) release(l *loop.Loop, next func(p []byte, end bool, trailers l7.Header)) {
	data, end, trailers := b.data, b.ended, b.trailers
	b.enter(bodyKept)
	b.data, b.ended, b.trailers, b.released, b.deadline = nil, false, nil, len(data), 0
	next(data, end, trailers)
	l.Recycle(data[:0])
}

// wasHeld reports whether a filter has asked for the body.
func (b *requestBody) wasHeld() bool { return b.state == bodyHeld || b.released > 0 }

// fits reports whether the body so far and n more bytes may be kept for a retry.
func (b *requestBody) fits(n int) bool {
	return b.state != bodyDropped && len(b.data)+n <= max(ReplayLimit, b.released)
}

// isBuffered reports whether further pieces must go to collect.
func (b *requestBody) isBuffered() bool { return b.state == bodyCollecting || b.spool != nil }

// collect stores a piece for a buffering pool. It calls newSpool once the body is too long for memory.
func (b *requestBody) collect(l *loop.Loop, p []byte, newSpool func() *spool.Body) {
	if b.spool == nil && len(b.data)+len(p) >= ReplayLimit {
		b.spool = newSpool()
		b.spool.Write(b.data)
		b.freeData(l)
	}
	if b.spool == nil {
		b.add(l, p)
	} else {
		b.spool.Write(p)
	}
	b.isCollected = b.ended
}

// rewind prepares for an attempt, which sends the body from its first byte.
func (b *requestBody) rewind() {
	if b.spool != nil {
		b.spool.Rewind()
		b.enter(bodyReplaying)
	}
}

// endReplay records that the attempt needs no more of the spool.
func (b *requestBody) endReplay() {
	if b.state == bodyReplaying {
		b.enter(bodyKept)
	}
}

// drop frees the bytes. Those that are held stay, because the phases of a rejected request may still read them.
func (b *requestBody) drop(l *loop.Loop) {
	if b.state != bodyHeld {
		b.enter(bodyDropped)
		b.freeData(l)
		b.spool.Close()
		b.spool = nil
	}
}

func (b *requestBody) freeData(l *loop.Loop) {
	if b.data != nil {
		l.Recycle(b.data[:0])
		b.data = nil
	}
}

// reserve charges the bytes beyond HighWater to a client's share, and reports whether they fit. The charge never
// shrinks, because bytes that have moved on to a filter or a backend's connection still take memory.
func (b *requestBody) reserve(m *memlimit.Watcher, client netip.Addr) bool {
	need := int64(max(0, len(b.data)+b.deferred-HighWater))
	if need > b.reserved {
		b.reserved = m.ReserveBody(fairshare.Site(client), b.reserved, need)
	}
	return b.reserved >= need
}

// unreserve gives back what reserve has charged.
func (b *requestBody) unreserve(m *memlimit.Watcher, client netip.Addr) {
	if b.reserved != 0 {
		b.reserved = m.ReserveBody(fairshare.Site(client), b.reserved, 0)
	}
}

// extendDeadline gives the client more time after n bytes, but no more than idle from now. For example, if rate is 1024
// bytes a second, 4 KiB move the deadline by 4 s. A rate of 0 always gives all of idle.
func (b *requestBody) extendDeadline(now, idle time.Duration, n int, rate int64) {
	due := now + idle
	if rate > 0 && b.deadline > 0 {
		due = min(due, b.deadline+time.Duration(n)*time.Second/time.Duration(rate))
	}
	b.deadline, b.tooSlow = due, due < now+idle
}

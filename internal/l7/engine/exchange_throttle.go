package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// A limit of bandwidth applies after all filters, so it changes no header and counts the bytes that the client gets. The
// bytes that have to wait go into the backlog (exchange_buffer.go), and their source pauses as it would for a slow
// client. They never wait in the client's connection, so the rules against slow clients do not see them.

// minThrottledPiece keeps the framing of a slow body small beside its content.
const minThrottledPiece = 1 << 10

// throttle releases a response's body piece by piece. It is an attachment of its exchange.
type throttle struct {
	x       *Exchange
	buckets []stock.Bucket
	piece   int  // the most bytes to reserve at once
	paid    int  // bytes that are reserved, but not sent yet
	waits   bool // they may be sent when the timer fires
	timer   loop.Timer
}

// Postponer is a Responder that gets its body from another exchange, whose deadline must move with the client's.
type Postponer interface{ Postpone(time.Duration) }

// beginThrottle applies the limits of all the request's filters, wherever they stand in the chain.
func (x *Exchange) beginThrottle() {
	t := &throttle{x: x, piece: loop.MaxIO}
	for _, limit := range x.chain.bandwidth {
		t.buckets = append(t.buckets, limit.BucketOf(&x.Session))
		t.piece = int(min(int64(t.piece), max(minThrottledPiece, limit.Rate/int64(time.Second/stock.BandwidthStep))))
	}
	x.throttle = t
	x.Attach(t)
}

// allowance returns how many of the next n bytes may be sent now. If that is none, the backlog continues later. The caller
// subtracts what it sends from t.paid.
func (t *throttle) allowance(n int) int {
	if t.paid == 0 && n > 0 {
		t.reserve(min(n, t.piece))
	}
	if t.waits {
		return 0
	}
	return min(n, t.paid)
}

func (t *throttle) reserve(n int) {
	l := t.x.Thread.Loop
	var delay time.Duration
	for i := range t.buckets {
		delay = max(delay, t.buckets[i].Reserve(n, l.Time()))
	}
	t.paid, t.waits = n, delay > 0
	if t.waits {
		l.Set(&t.timer, delay, t)
		t.x.Postpone(delay)
	}
}

// admits reports whether all n bytes may be sent now, and if so counts them as sent.
func (t *throttle) admits(n int) bool {
	if t.allowance(n) < n {
		return false
	}
	t.paid -= n
	return true
}

// isWaiting reports whether the limit holds the body back. t may be nil.
func (t *throttle) isWaiting() bool { return t != nil && t.waits }

// Expired implements loop.Expirer.
func (t *throttle) Expired(*loop.Timer) {
	t.waits = false
	t.x.ClientWritable()
}

// Release implements Attachment.
func (t *throttle) Release() {
	l := t.x.Thread.Loop
	l.Stop(&t.timer)
	for i := range t.buckets {
		t.buckets[i].Refund(t.paid, l.Time())
	}
}

// Postpone keeps a delay that the proxy imposes from counting towards timeout.total. A gRPC client's own deadline stays.
func (x *Exchange) Postpone(d time.Duration) {
	if x.Deadline == 0 || x.Session.Request.Header.Has("grpc-timeout") {
		return
	}
	x.Deadline += d
	if x.wait == waitNothing {
		x.setTimer(waitNothing, x.Deadline-x.Thread.Loop.Now())
	} else {
		x.RestartTimer()
	}
	if source, ok := x.Responder.(Postponer); ok {
		source.Postpone(d)
	}
}

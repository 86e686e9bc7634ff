package h2

import "time"

// resetSpan is the period to which Config.Resets applies.
const resetSpan = 10 * time.Second

// refillSpan is how long an empty token bucket takes to refill to Config.Control tokens; see Budget.Spend.
const refillSpan = 10 * time.Second

// Budget limits how much unproductive work an HTTP/2 or HTTP/3 peer can cause, such as stream resets and frames without
// content.
//
// Normal peers never reach the limits. The limit on resets applies only if more than half of the peer's streams are
// reset. Frames without content cost tokens, which the peer earns back by transferring real data.
type Budget struct {
	spanStart Now // when the two counters below were last set to zero
	opened    int
	resets    int

	// cancelsPaidAt is the time at which the peer's debt for hasty cancellations will be paid off, as in a leaky
	// bucket. Each such cancellation adds hastyCost. A debt of more than hastyBurst counts as a flood.
	cancelsPaidAt Now

	tokens     int // frames without content that the peer may still send
	refilledAt Now
}

// Open counts a stream that the peer opened.
func (b *Budget) Open(now Now) {
	b.roll(now)
	b.opened++
	b.cancelsPaidAt = max(0, b.cancelsPaidAt-hastyCost/2)
}

// Hasty is the age below which cancelling a stream counts towards a flood. Cancelling older streams is harmless: the
// peer must keep each one open for this long, so the limit on concurrent streams bounds its rate.
const Hasty = 25 * time.Millisecond

// These set the rate limit for hasty cancellations; see Budget.cancelsPaidAt. Such a cancellation adds hastyCost to the
// peer's debt, and opening a stream subtracts half as much. So a peer that cancels all its streams can cancel 500 in a
// burst, and then 200 per second.
const (
	hastyCost  = 10 * time.Millisecond
	hastyBurst = 500 * hastyCost / 2
)

// Cancel counts a stream that the peer cancelled, and reports whether the peer floods the connection.
func (b *Budget) Cancel(now, openedAt Now) bool {
	if now-openedAt >= Hasty {
		return false
	}
	b.cancelsPaidAt = max(b.cancelsPaidAt, now) + hastyCost
	return b.cancelsPaidAt-now > hastyBurst
}

// Reset counts n streams that were reset because of the peer's errors, and reports whether the limit is exceeded.
func (b *Budget) Reset(now Now, n, limit int) bool {
	b.roll(now)
	b.resets += n
	return b.resets > limit && 2*b.resets > b.opened
}

func (b *Budget) roll(now Now) {
	if now-b.spanStart >= resetSpan {
		b.spanStart, b.opened, b.resets = now, 0, 0
	}
}

// Spend uses a token. It returns true if no token was left, which means that the peer has exceeded the limit. A tenth
// of the limit is refilled each second.
func (b *Budget) Spend(now Now, limit int) bool {
	if b.tokens > 0 {
		b.tokens--
		return false
	}
	back := int64(now-b.refilledAt) * int64(limit) / int64(refillSpan)
	if now-b.refilledAt >= refillSpan {
		back = int64(limit)
	}
	if back <= 0 {
		return true
	}
	b.refilledAt = now
	b.tokens = int(back) - 1
	return false
}

// Earn adds n tokens.
func (b *Budget) Earn(n, limit int) { b.tokens = min(b.tokens+n, limit) }

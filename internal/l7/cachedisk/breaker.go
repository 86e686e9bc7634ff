package cachedisk

import (
	"sync"
	"sync/atomic"
	"time"
)

// breaker takes a device out of use if more than a fifth of its recent operations fail, or five in a row. After a rest
// period, the breaker tests the device itself, so that no client request has to serve as the test.
type breaker struct {
	score  atomic.Int64 // a failure adds failurePoints, a success subtracts one
	out    atomic.Bool
	report func(error) // called with the error, or with nil when the device is back in use
	test   func() error

	mu     sync.Mutex // guards the fields below, and keeps the reports in order
	rest   time.Duration
	back   time.Time // when the device last came back into use
	next   *time.Timer
	closed bool
}

const (
	failurePoints = 4
	maxPoints     = 5 * failurePoints

	// A failed device stays out of use for minRest at first. This period doubles each time the breaker trips, up to
	// maxRest. It drops back to minRest if the device had been working for longer than the next period would last.
	minRest = 30 * time.Second
	maxRest = time.Hour
)

func (b *breaker) succeeded() {
	if n := b.score.Load(); n > 0 {
		b.score.CompareAndSwap(n, n-1) // no retry, because losing an update is harmless
	}
}

func (b *breaker) failed(err error) {
	if b.score.Add(failurePoints) >= maxPoints {
		b.stop(err)
	}
}

// stop takes the device out of use.
func (b *breaker) stop(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed || b.out.Swap(true) {
		return
	}
	b.rest = min(2*b.rest, maxRest)
	if b.rest == 0 || time.Since(b.back) > b.rest {
		b.rest = minRest
	}
	b.next = time.AfterFunc(b.rest, b.retry)
	b.report(err)
}

// retry tests the device.
func (b *breaker) retry() {
	err := b.test()
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed:
	case err != nil:
		b.rest = min(2*b.rest, maxRest)
		b.next.Reset(b.rest)
	default:
		b.score.Store(0)
		b.back = time.Now()
		b.out.Store(false)
		b.report(nil)
	}
}

func (b *breaker) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if b.next != nil {
		b.next.Stop()
	}
}

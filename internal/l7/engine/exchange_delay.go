package engine

import (
	"errors"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// MaxDelayed is how many requests of a proxy wait for Session.Delay before only the clients with few of them may, see
// fairshare.Counter.
const MaxDelayed = 1024

var (
	errManyDelayed = errors.New("the client has used its share of the requests that may wait")
	errLongDelay   = errors.New("the request would have to wait beyond its deadline")
)

// BeginDelay follows a Request phase or a stage. It reports whether that has called Session.Delay. The exchange then
// continues with the next filter after the delay, or it has failed.
func (x *Exchange) BeginDelay() bool {
	d := x.delay
	if d == 0 {
		return false
	}
	x.delay = 0
	switch {
	case x.Thread.Loop.Now()+d >= x.Deadline:
		x.rejectDelay(d, errLongDelay)
	case !x.Thread.Engine.Delayed.Acquire(stock.Of(&x.Session).ShareOwner(), MaxDelayed):
		x.rejectDelay(d, errManyDelayed)
	default:
		x.suspension.begin(x.shortenDelay)
		x.pauseRequestBody()
		x.setTimer(waitDelay, d)
	}
	return true
}

func (x *Exchange) rejectDelay(d time.Duration, why error) {
	x.Fail(&l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited, RetryAfter: d, Err: why})
}

// shortenDelay ends the delay of a client that has left at the next tick.
func (x *Exchange) shortenDelay() {
	if x.wait == waitDelay {
		x.setTimer(waitDelay, 0)
	}
}

func (x *Exchange) endDelay() {
	x.wait = waitNothing
	x.Thread.Engine.Delayed.Release(stock.Of(&x.Session).ShareOwner())
	x.useState(x.Thread.Engine.View.Load())
	x.resume(nil, nil, func(*l7.Response, error) {
		if x.Thread.Engine.Bans.Contains(x.client) {
			x.Fail(errorBanned())
			return
		}
		x.Continue()
	})
}

func (x *filterView) Delay(d time.Duration) { x.delay = d }

package engine

import (
	"errors"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// MaxDelayed is a soft limit on the requests in one proxy that wait because of Session.Delay. Beyond the limit, only
// clients with few delayed requests may add more; see fairshare.Counter.
const MaxDelayed = 1024

var (
	errManyDelayed = errors.New("the client has used its share of the requests that may wait")
	errLongDelay   = errors.New("the request would have to wait beyond its deadline")
)

// BeginDelay runs after a Request phase or a stage, and reports whether that step called Session.Delay. If so, the
// exchange waits and then continues with the next filter. If the delay is refused, the request fails instead.
func (x *Exchange) BeginDelay() bool {
	d := x.chosen().delay
	if d == 0 {
		return false
	}
	x.choose().delay = 0
	switch {
	case x.Thread.Loop.Now()+d >= x.Deadline:
		x.rejectDelay(d, errLongDelay)
	case !x.Thread.Engine.Delayed.Acquire(stock.Of(&x.Session).ShareOwner(), MaxDelayed):
		x.rejectDelay(d, errManyDelayed)
	default:
		release := func(x *Exchange, _ string) { x.Thread.Engine.Delayed.Release(stock.Of(&x.Session).ShareOwner()) }
		x.Suspend(Wait{For: "delayed", Limit: d, Expired: (*Exchange).endDelay, Ended: release})
	}
	return true
}

func (x *Exchange) rejectDelay(d time.Duration, why error) {
	x.Fail(&l7.Error{Status: 429, Source: l7.FromClient, Reason: lb.RateLimited, RetryAfter: d, Err: why})
}

func (x *Exchange) endDelay() {
	if x.Thread.Engine.Bans.Contains(x.client) {
		x.Fail(errorBanned())
		return
	}
	x.Continue()
}

func (x *filterView) Delay(d time.Duration) {
	if e := (*Exchange)(x); d != e.chosen().delay {
		e.choose().delay = d
	}
}

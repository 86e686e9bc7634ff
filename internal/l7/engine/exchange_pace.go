package engine

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// A request that the client cancels before its response has cost a backend or a filter work, and no
// longer counts among the streams of the connection (CVE-2023-44487). Browsers do that too, for map
// tiles and images that leave the screen. So the proxy delays the next requests of a connection that
// cancels many, and serves the others on it as before. h2.Budget.Cancel closes it only in a flood.
const (
	CancelCost  = 10 * time.Millisecond // so 100 cancelled requests per second cause no delay
	CancelBurst = 100 * CancelCost
	maxPause    = time.Second // of a request
)

// Pacer has the debt of an HTTP/2 or HTTP/3 connection for its cancelled requests.
type Pacer struct{ paidAt time.Duration } // loop time

// charge counts a request whose work was wasted.
func (p *Pacer) charge(now time.Duration) {
	p.paidAt = min(max(p.paidAt, now)+CancelCost, now+CancelBurst+maxPause)
}

// credit counts the response of a backend. It pays for one cancelled request, so a busy connection of
// another proxy is not delayed.
func (p *Pacer) credit() { p.paidAt = max(0, p.paidAt-CancelCost) }

// Pause returns how long a new request waits.
func (p *Pacer) Pause(now time.Duration) time.Duration { return p.paidAt - CancelBurst - now }

// paced delays the Request phases if the connection has to wait, and reports whether it does.
func (x *Exchange) paced() bool {
	pause := x.Pacer.Pause(x.StartedAt)
	if pause <= 0 {
		return false
	}
	x.suspension.begin(func() {})
	x.pauseRequestBody()
	x.setTimer(waitPace, pause)
	return true
}

// endPause continues the request.
func (x *Exchange) endPause() {
	x.wait = waitNothing
	x.resume(nil, nil, func(*l7.Response, error) {
		if x.pastDeadline() {
			x.Pacer = nil // it has cost nothing
			x.deadlineExceeded()
			return
		}
		x.requestPhases(0)
	})
}

// abandon charges a request that the client ends before its response. A paused one is free, and can end
// at once.
func (x *Exchange) abandon() {
	switch {
	case x.wait == waitPace:
		x.suspension.active = false
	case x.Pacer != nil && x.Session.Response == nil:
		x.Pacer.charge(x.Thread.Loop.Now())
	}
}

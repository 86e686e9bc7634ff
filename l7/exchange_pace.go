package l7

import "time"

// A request that the client cancels before its response has cost a backend or a filter work, and no
// longer counts among the streams of the connection (CVE-2023-44487). Browsers do that too, for map
// tiles and images that leave the screen. So the proxy delays the next requests of a connection that
// cancels many, and serves the others on it as before. h2.Budget.Cancel closes it only in a flood.
const (
	cancelCost  = 10 * time.Millisecond // so 100 cancelled requests per second cause no delay
	cancelBurst = 100 * cancelCost
	maxPause    = time.Second // of a request
)

// pacer has the debt of an HTTP/2 or HTTP/3 connection for its cancelled requests.
type pacer struct{ paidAt time.Duration } // loop time

// charge counts a request whose work was wasted.
func (p *pacer) charge(now time.Duration) {
	p.paidAt = min(max(p.paidAt, now)+cancelCost, now+cancelBurst+maxPause)
}

// credit counts the response of a backend. It pays for one cancelled request, so a busy connection of
// another proxy is not delayed.
func (p *pacer) credit() { p.paidAt = max(0, p.paidAt-cancelCost) }

// pause returns how long a new request waits.
func (p *pacer) pause(now time.Duration) time.Duration { return p.paidAt - cancelBurst - now }

// paced delays the Request phases if the connection has to wait, and reports whether it does.
func (x *exchange) paced() bool {
	pause := x.pacer.pause(x.startedAt)
	if pause <= 0 {
		return false
	}
	x.suspended, x.cancelPhase = true, func() {}
	x.pauseRequestBody()
	x.setTimer(waitPace, pause)
	return true
}

// endPause continues the request.
func (x *exchange) endPause() {
	x.wait = waitNothing
	x.resume(nil, nil, func(*Response, error) {
		if x.pastDeadline() {
			x.pacer = nil // it has cost nothing
			x.deadlineExceeded()
			return
		}
		x.requestPhases(0)
	})
}

// abandon charges a request that the client ends before its response. A paused one is free, and can end
// at once.
func (x *exchange) abandon() {
	switch {
	case x.wait == waitPace:
		x.suspended = false
	case x.pacer != nil && x.session.Response == nil:
		x.pacer.charge(x.thread.loop.Now())
	}
}

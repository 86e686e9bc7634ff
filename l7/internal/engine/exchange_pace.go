package engine

import "github.com/cirque-lb/lb/l7"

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
		x.Pacer.Charge(x.Thread.Loop.Now())
	}
}

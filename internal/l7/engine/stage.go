package engine

import (
	"cmp"
	"time"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// A feature that must act on an exchange outside the phases of a filter is a stage in a package of its own. It calls
// the engine directly. The engine calls it only through the interfaces of this file, and only on routes that have it.

// Stage takes the place of a filter's functions in the Request and Response phases, and can answer later. A Response
// function of the filter replaces that of the stage. If a method returns true, the stage has taken the exchange. It then
// calls Continue or Fail, now or later, or it responds as the upstream. Only the filters before it see that response.
type Stage interface {
	Request(x *Exchange) (taken bool)
	Response(x *Exchange) (taken bool)
}

// Attachment is the state that a stage keeps in one exchange.
type Attachment interface {
	// Release follows the log line. The attachment must not use the exchange afterwards.
	Release()
}

// Responder is the attachment of a stage that can respond in place of a backend. An exchange has at most one.
type Responder interface {
	Attachment
	Upstream
	// Observe receives the head of a backend's response before the Response phases, if the stage let the request pass.
	Observe(*l7.Response)
	// Unanswered is called in its place if the exchange ends although a backend may have executed the request.
	Unanswered()
	// TimedOut is called at the end of the time that Await has set.
	TimedOut()
	// Source returns the backend that sent the response for this request alone, or nil.
	Source() *Backend
	// Describe adds to the record for the metrics and the access log.
	Describe(*telemetry.Record)
}

// isUnanswered reports whether a backend may have executed the request, and has not responded.
func (x *Exchange) isUnanswered() bool {
	e := x.Failure
	return x.RequestComplete && x.requestSentAt > x.respondedAt && (e == nil || e.Source == l7.FromClient || e.Sent || x.history.maybeProcessed)
}

// Attach keeps a until the exchange ends.
func (x *Exchange) Attach(a Attachment) { x.attachments = append(x.attachments, a) }

// Continue continues with the filter after the stage that has taken the exchange.
func (x *Exchange) Continue() {
	if x.Session.Response != nil {
		x.responsePhases(x.step + 1)
		return
	}
	x.DetachUpstream()
	x.Thread.Loop.Disarm(&x.Timer)
	x.turnaround = len(x.chain.Filters)
	x.requestPhases(x.step + 1)
}

// Suspend pauses client and backend, and defers their events. The exchange cannot end until the stage calls the
// result, once. Its argument then runs, unless the client has left.
func (x *Exchange) Suspend() (resume func(then func())) {
	x.suspension.begin(func() {})
	x.pauseBothSides()
	return func(then func()) { x.resume(nil, nil, func(*l7.Response, error) { then() }) }
}

// Await makes the responder the upstream, and calls its TimedOut after d or at the deadline of the request.
func (x *Exchange) Await(d time.Duration) {
	x.Upstream = x.Responder
	x.setTimer(waitResponder, d)
}

// Call runs a function of the filter whose stage has the exchange, as the phase with this name. It turns an error or a
// panic into the error for Fail.
func (x *Exchange) Call(phase string, f func() error) *l7.Error {
	err := func() (err error) {
		defer x.recoverPanic(&x.chain.Filters[x.currentFilter], phase, &err)
		defer x.checkRequestPath(x.Session.Request.Target, &err)
		return f()
	}()
	if err != nil {
		return x.filterError(x.currentFilter, err)
	}
	return nil
}

// EditUpstreamRequest runs the Upstream phases of the filters before an index, which must not block.
func (x *Exchange) EditUpstreamRequest(before int) *l7.Error {
	for _, i := range x.chain.upstream {
		if i >= before {
			break
		}
		if err := x.callUpstream(&x.chain.Filters[i]); err != nil {
			return x.filterError(i, err)
		}
	}
	return nil
}

// Assign sets route and pool of a request from another node.
func (x *Exchange) Assign(r *Route, p *Pool) {
	x.setRoute(r)
	x.SetPool(p)
	x.Deadline = x.StartedAt + r.Config.Timeout.Total
}

// CanSendFile reports whether the next n bytes of the response's body can go from a file to the client.
func (x *Exchange) CanSendFile(n int) bool {
	return !x.suspension.active && !x.headDelayed && !x.FiltersResponseBody() && x.Downstream.CanSendFile(n)
}

// SendFile sends such bytes without a copy, and returns how many the kernel has accepted. It pauses the upstream if the
// client is behind.
func (x *Exchange) SendFile(fd int, offset int64, n int) int {
	sent, blocked := x.Downstream.SendFile(fd, offset, n)
	if x.bytesOut += int64(sent); sent > 0 {
		x.RestartTimer()
	}
	if blocked {
		x.responsePaused = true
		x.Upstream.PauseBody()
	}
	return sent
}

// Inspect calls f with an exchange for req that has its route, if one matches, and never begins. So nothing is sent,
// counted or logged. The error is that for which a client would get a 400. The engine must have a configuration.
func (t *Thread) Inspect(req *l7.Request, f func(*Exchange, error)) {
	x := t.NewExchange(nil)
	defer t.recycle(x)
	x.View, x.chain, x.RequestComplete = t.Engine.View.Load(), &noChain, true
	x.Session.Request, x.Session.Start = req, t.Loop.Time()
	stock.Attach(&x.Session, (*filterView)(x), x.View.trusted)
	req.Header = x.View.Cleaner.Head(req.Listener, req.Client.Addr(), req.Header)
	r, err := x.selectRoute(x.View.Listeners[req.Listener])
	if r != nil {
		err = cmp.Or(err, x.enterRoute(r, x.View.Listeners[req.Listener].Common))
	}
	f(x, err)
}

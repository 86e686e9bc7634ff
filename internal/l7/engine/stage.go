package engine

import (
	"cmp"
	"time"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// A feature that must act on an exchange outside the usual filter phases, such as the cache, is a stage in its own
// package. A stage calls the engine directly. The engine calls the stage only through the interfaces in this file, and
// only on routes that use it.

// Stage implements a filter's request and response phases in a way that can finish asynchronously. The engine calls
// Stage.Request instead of Filter.Request. It calls Stage.Response only if Filter.Response is nil.
//
// A method returns true if the stage has taken over the exchange. The stage must then do one of three things, now or
// later: call Continue, call Fail, or send a response as if it were the backend. Only the filters before the stage see
// that response.
type Stage interface {
	Request(x *Exchange) (taken bool)
	Response(x *Exchange) (taken bool)
}

// Attachment is the state that a stage keeps in one exchange.
type Attachment interface {
	// Release is called after the log line is written. The attachment must not use the exchange afterwards.
	Release()
}

// Responder is the attachment of a stage that can respond in place of a backend. An exchange has at most one.
type Responder interface {
	Attachment
	Upstream
	// Observe receives the head of a backend's response before the Response phases, if the stage let the request pass.
	Observe(*l7.Response)
	// Unanswered is called at the end of the exchange if a backend may have received the request, and its response was
	// not awaited. Observe may have been called too, for the response to a retry.
	Unanswered()
	// TimedOut is called when the time passed to Await has elapsed.
	TimedOut()
	// Source returns the backend that sent the response, if the response was fetched for this request alone. Otherwise
	// Source returns nil.
	Source() *Backend
	// Describe adds to the record for the metrics and the access log.
	Describe(*telemetry.Record)
}

// isUnanswered reports whether a backend may still execute the request, because the last attempt or an earlier one has
// ended early. A part of the request is enough, since a backend may act before it has read the whole body.
func (x *Exchange) isUnanswered() bool {
	if x.requestSentAt == 0 {
		return false // maybeProcessed is also set if a full pool has rejected the request
	}
	e := x.Failure
	isUnsent := e != nil && e.Source == l7.FromUpstream && !e.Sent
	return x.history.maybeProcessed || x.requestSentAt > x.respondedAt && !isUnsent
}

// Attach keeps the attachment a until the exchange ends.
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

// Await makes the responder the upstream, and calls Responder.TimedOut after d or at the request's deadline.
func (x *Exchange) Await(d time.Duration) {
	x.Upstream = x.Responder
	x.setTimer(waitResponder, d)
}

// Call runs the filter callback f on behalf of the stage that has taken over the exchange. The phase argument names f
// in the log. If f fails or panics, Call returns an error that can be passed to Fail.
func (x *Exchange) Call(phase string, f func() error) *l7.Error {
	err := func() (err error) {
		defer x.recoverPanic(&x.chain.Filters[x.currentFilter], phase, &err)
		defer x.checkRequestPath(x.Session.Request.Target, &err)
		return f()
	}()
	if err != nil {
		return x.chain.filterError(x.currentFilter, err)
	}
	return nil
}

// EditUpstreamRequest runs the Upstream phases of the filters in x.chain.Filters[:before]. Those phases must not be
// Blocking.
func (x *Exchange) EditUpstreamRequest(before int) *l7.Error {
	if s := &x.Session; x.PickedBackend() != nil && s.Attempt == 0 {
		s.Backend, s.Attempt = x.PickedBackend(), 1
		defer func() { s.Backend, s.Attempt = nil, 0 }()
	}
	for _, i := range x.chain.upstream {
		if i >= before+x.chain.borrowed {
			break
		}
		c := phaseCall{phase: phaseUpstream, index: i, request: &x.UpstreamRequest}
		x.call(&c)
		if c.err != nil {
			return x.chain.filterError(i, c.err)
		}
	}
	if x.UpstreamRequest.Body != nil {
		return errorOfFilter(errCachedBody)
	}
	return nil
}

// Assign sets the route and the pool for a request from another node.
func (x *Exchange) Assign(r *Route, p *Pool) {
	x.setRoute(r)
	x.SetPool(p)
	x.Deadline = x.StartedAt + r.Config.Timeout.Total
}

// CanSendFile reports whether the next n bytes of the response's body can go from a file to the client.
func (x *Exchange) CanSendFile(n int) bool {
	return x.suspension == nil && x.response != responseDelayed && x.throttle == nil && !x.FiltersResponseBody() &&
		x.Downstream.CanSendFile(n)
}

// SendFile sends response body bytes from a file without copying them, and returns how many the kernel has accepted. It
// pauses the upstream if the client is not reading fast enough.
func (x *Exchange) SendFile(fd int, offset int64, n int) int {
	sent, blocked := x.Downstream.SendFile(fd, offset, n)
	x.bytesOut += int64(sent)
	if sent > 0 {
		x.RestartTimer()
	}
	if blocked {
		x.responsePaused = true
		x.Upstream.PauseBody()
	}
	return sent
}

// Inspect does a dry run of routing: nothing is sent, counted or logged. It calls f with an exchange for req, whose
// Route is set if a route matched. If a real request would be rejected with a 400, f also gets the error. The engine
// must have a configuration.
func (t *Thread) Inspect(req *l7.Request, f func(*Exchange, error)) {
	x := t.NewExchange(nil)
	defer t.recycle(x)
	x.View, x.chain, x.body.ended = t.Engine.View.Load(), &noChain, true
	x.poolsFrom = x.View
	x.Session.Request, x.Session.Start = req, t.Loop.Time()
	stock.Attach(&x.Session, (*filterView)(x), x.View.trusted)
	req.Header = x.View.Cleaner.Head(req.Listener, req.Client.Addr(), req.Header)
	r, err := x.selectRoute(x.View.Listeners[req.Listener])
	if r != nil {
		err = cmp.Or(err, x.enterRoute(r, x.View.Listeners[req.Listener].Common))
	}
	f(x, err)
}

package l7

import (
	"time"
)

// A feature that must act on an exchange outside the phases of a filter is a stage in a package of its own. It calls
// the engine directly. The engine calls it only through the interfaces of this file, and only on routes that have it.

// stage takes the place of a filter's functions in the Request and Response phases, and can answer later. A Response
// function of the filter replaces that of the stage. If a method
// returns true, the stage has taken the exchange. It then calls proceed or fail, now or later, or it responds as the
// upstream. Only the filters before it see that response.
type stage interface {
	Request(x *exchange) (taken bool)
	Response(x *exchange) (taken bool)
}

// attachment is the state that a stage keeps in one exchange.
type attachment interface {
	// release follows the log line. The attachment must not use the exchange afterwards.
	release()
}

// responder is the attachment of a stage that can respond in place of a backend. An exchange has at most one.
type responder interface {
	attachment
	upstream
	// observe receives the head of a backend's response before the Response phases, if the stage let the request pass.
	observe(*Response)
	// unanswered is called in its place if the exchange ends although a backend may have executed the request.
	unanswered()
	// timedOut is called at the end of the time that await has set.
	timedOut()
	// source returns the backend that sent the response for this request alone, or nil.
	source() *builtBackend
	// describe adds to the record for the metrics and the access log.
	describe(*outcome)
}

// isUnanswered reports whether a backend may have executed the request, and has not responded.
func (x *exchange) isUnanswered() bool {
	e := x.failure
	return x.requestComplete && x.requestSentAt > x.respondedAt && (e == nil || e.Source == FromClient || e.Sent || x.maybeProcessed)
}

// attach keeps a until the exchange ends.
func (x *exchange) attach(a attachment) { x.attachments = append(x.attachments, a) }

// proceed continues with the filter after the stage that has taken the exchange.
func (x *exchange) proceed() {
	if x.session.Response != nil {
		x.responsePhases(x.step + 1)
		return
	}
	x.detachUpstream()
	x.thread.loop.Disarm(&x.timer)
	x.turnaround = len(x.chain.filters)
	x.requestPhases(x.step + 1)
}

// suspend pauses client and backend, and defers their events. The exchange cannot end until the stage calls the
// result, once. That runs then, unless the client has left.
func (x *exchange) suspend() (resume func(then func())) {
	x.suspended, x.cancelPhase = true, func() {}
	x.pauseBothSides()
	return func(then func()) { x.resume(nil, nil, func(*Response, error) { then() }) }
}

// await makes the responder the upstream, and calls its timedOut after d or at the deadline of the request.
func (x *exchange) await(d time.Duration) {
	x.upstream = x.responder
	x.setTimer(waitResponder, d)
}

// call runs a function of the filter whose stage has the exchange, as the phase with this name. It turns an error or a
// panic into the error for fail.
func (x *exchange) call(phase string, f func() error) *Error {
	err := func() (err error) {
		defer x.recoverPanic(&x.chain.filters[x.currentFilter], phase, &err)
		return f()
	}()
	if err != nil {
		return x.filterError(x.currentFilter, err)
	}
	return nil
}

// editUpstreamRequest runs the Upstream phases of the filters before an index, which must not block.
func (x *exchange) editUpstreamRequest(before int) *Error {
	for _, i := range x.chain.upstream {
		if i >= before {
			break
		}
		if err := x.callUpstream(&x.chain.filters[i]); err != nil {
			return x.filterError(i, err)
		}
	}
	return nil
}

// assign sets route and pool of a request from another node.
func (x *exchange) assign(r *builtRoute, p *builtPool) {
	x.setRoute(r)
	x.setPool(p)
	x.deadline = x.startedAt + r.Config.Timeout.Total
}

// canSendFile reports whether the next n bytes of the response's body can go from a file to the client.
func (x *exchange) canSendFile(n int) bool {
	return !x.suspended && !x.headDelayed && !x.filtersResponseBody() && x.downstream.canSendFile(n)
}

// sendFile sends such bytes without a copy, and returns how many the kernel has accepted. It pauses the upstream if the
// client is behind.
func (x *exchange) sendFile(fd int, offset int64, n int) int {
	sent, blocked := x.downstream.sendFile(fd, offset, n)
	if x.bytesOut += int64(sent); sent > 0 {
		x.restartTimer()
	}
	if blocked {
		x.responsePaused = true
		x.upstream.pauseBody()
	}
	return sent
}

// inspect calls f with an exchange for req that has its route, if one matches, and never begins. So nothing is sent,
// counted or logged. The error is that for which a client would get a 400. The engine must have a configuration.
func (t *thread) inspect(req *Request, f func(*exchange, error)) {
	x := t.newExchange(nil)
	defer t.recycle(x)
	x.view, x.chain, x.requestComplete = t.engine.view.Load(), &noChain, true
	x.session.Request, x.session.Start = req, t.loop.Time()
	x.session.Attach((*filterView)(x), x.view.config.Trusted)
	r, err := x.selectRoute(x.view.listeners[req.Listener])
	if r != nil {
		x.setRoute(r)
		x.chain, req.Header = &r.chain, r.withoutIdentity(req.Header)
	}
	f(x, err)
}

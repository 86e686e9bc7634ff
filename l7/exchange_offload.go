package l7

import (
	"context"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/share"
)

// maxBlocking is how many phases of Blocking filters run at once in a proxy before only the clients
// with few of them get more, see share.Counter.
const maxBlocking = 256

// deferredEvent is an event that reached an exchange while a phase ran off the loop.
type deferredEvent struct {
	kind     eventKind
	data     []byte
	header   Header
	response *Response // in the memory of the exchange
	end      bool
	err      *Error
}

type eventKind uint8

const (
	eventRequestBody eventKind = iota
	eventRequestTrailers
	eventReject
	eventClientGone
	eventUpstreamHead
	eventUpstreamBody
	eventUpstreamTrailers
	eventUpstreamFailed
	eventConnected
	eventReselect
)

// offload runs phase on a goroutine, and afterwards the callback then on the loop.
// Meanwhile the loop does not touch the session: client and backend are paused, and events
// of bytes that were read before are deferred. If the client has used its share of
// maxBlocking, the callback gets an error at once.
func (x *exchange) offload(phase func() (*Response, error), then func(*Response, error)) {
	owner := x.session.ShareOwner()
	if !x.thread.engine.blocking.Acquire(owner, maxBlocking) {
		then(nil, &Error{Status: 503, Reason: lb.Overload})
		return
	}
	x.startPhase(owner, phase, then)
}

// startPhase is offload without the limit. The caller has counted the phase in
// Proxy.blocking.
func (x *exchange) startPhase(owner share.Client, phase func() (*Response, error), then func(*Response, error)) {
	x.phaseContext, x.cancelPhase = context.WithTimeout(context.Background(), x.route.Config.Timeout.Request)
	x.suspended = true
	if !x.finished {
		x.pauseBothSides()
	}
	go x.runPhase(owner, phase, then)
}

func (x *exchange) pauseBothSides() {
	x.pauseRequestBody()
	if x.upstream != nil {
		x.upstream.pauseBody()
		x.responsePaused = true
	}
}

// The functions below run one phase off the loop and continue with the next filter. In the
// loops over the filters, their closures would allocate even if no filter blocks.

func (x *exchange) offloadRequest(i, k int) {
	f := &x.chain.filters[i]
	x.offload(func() (*Response, error) { return x.callRequest(f) }, func(res *Response, err error) {
		if x.afterRequestPhase(i, res, err) {
			x.requestPhases(k + 1)
		}
	})
}

func (x *exchange) offloadPick(i, k int) {
	f := &x.chain.filters[i]
	var b *Backend
	x.offload(func() (_ *Response, err error) { b, err = x.callPick(f); return nil, err }, func(_ *Response, err error) {
		if x.afterPickPhase(i, b, err) {
			x.pickPhases(k + 1)
		}
	})
}

func (x *exchange) offloadUpstream(i, k int) {
	f := &x.chain.filters[i]
	x.offload(func() (*Response, error) { return nil, x.callUpstream(f) }, func(_ *Response, err error) {
		if x.afterUpstreamPhase(i, err) {
			x.upstreamPhases(k + 1)
		}
	})
}

func (x *exchange) offloadResponse(i, k int) {
	f := &x.chain.filters[i]
	x.offload(func() (*Response, error) { return nil, x.callResponse(f) }, func(_ *Response, err error) {
		if x.afterResponsePhase(i, err) {
			x.responsePhases(k + 1)
		}
	})
}

func (x *exchange) offloadRetry(f *builtFilter, k int, e *Error) {
	allowed := false
	x.offload(func() (*Response, error) { allowed = x.callRetry(f, e); return nil, nil }, func(_ *Response, err error) {
		if !allowed {
			x.fail(e)
			return
		}
		x.retryPhases(k+1, e)
	})
}

func (x *exchange) offloadFail(i, k int) {
	f, e := &x.chain.filters[i], x.failure
	x.offload(func() (*Response, error) { return x.callFail(f, e), nil }, func(res *Response, _ error) {
		if x.afterFailPhase(i, res) {
			x.failPhases(k + 1)
		}
	})
}

// offloadLog ignores maxBlocking, because the Log phase may release something that the
// Request phase acquired. The limit on requests bounds the number of Log phases.
func (x *exchange) offloadLog(f *builtFilter, k int) {
	owner := x.session.ShareOwner()
	x.thread.engine.blocking.Add(owner)
	x.startPhase(owner, func() (*Response, error) { x.callLog(f); return nil, nil }, func(*Response, error) { x.logPhases(k + 1) })
}

// If one body phase blocks, all body phases of that direction run off the loop together.

func (x *exchange) offloadRequestBody(p []byte, end bool, trailers Header) {
	p = slices.Clone(p)
	var out []byte
	var e *Error
	x.offload(func() (*Response, error) { out, e = x.requestBodyPhases(p, end); return nil, nil }, func(_ *Response, err error) {
		if err != nil { // from offload
			e = err.(*Error)
		}
		x.forwardRequestBody(out, end, trailers, e)
	})
}

func (x *exchange) offloadResponseBody(p []byte, end bool) {
	p = slices.Clone(p)
	var out []byte
	var e *Error
	x.offload(func() (*Response, error) { out, e = x.responseBodyPhases(p, end); return nil, nil }, func(_ *Response, err error) {
		if err != nil { // from offload
			e = err.(*Error)
		}
		x.forwardResponseBody(out, end, e)
	})
}

// runPhase runs on the goroutine.
func (x *exchange) runPhase(owner share.Client, phase func() (*Response, error), then func(*Response, error)) {
	res, err := phase()
	x.thread.engine.blocking.Release(owner)
	x.thread.loop.Post(func() { x.resume(res, err, then) })
}

// resume continues on the loop after a phase, and then replays the deferred events. If the
// client is gone, the exchange ends instead.
func (x *exchange) resume(res *Response, err error, then func(*Response, error)) {
	x.suspended = false
	x.cancelPhase()
	x.phaseContext, x.cancelPhase = nil, nil
	events := x.deferredEvents
	x.deferredEvents = nil
	if i := slices.IndexFunc(events, func(e deferredEvent) bool { return e.kind == eventClientGone }); i >= 0 && !x.finished {
		x.finish(events[i].err)
		return
	}
	serial := x.serial
	then(res, err)
	x.replayEvents(serial, events)
}

// replayEvents handles the deferred events of the request with that serial, and then
// resumes client and backend. If another phase leaves the loop meanwhile, the remaining
// events are deferred again.
func (x *exchange) replayEvents(serial uint64, events []deferredEvent) {
	for i, e := range events {
		if x.serial != serial || x.finished {
			return
		}
		if x.suspended {
			x.deferredEvents = append(x.deferredEvents, events[i:]...)
			return
		}
		x.replay(e)
	}
	if x.serial != serial || x.finished || x.suspended {
		return
	}
	if x.responsePaused && x.downstream.buffered() <= highWater {
		x.clientWritable()
	}
	if x.requestPaused && (x.requestHeadSent && x.upstream.buffered() < highWater || !x.requestHeadSent && len(x.requestBuffer) < highWater) {
		x.resumeRequestBody()
	}
}

func (x *exchange) replay(e deferredEvent) {
	switch e.kind {
	case eventRequestBody:
		x.requestBody(e.data, e.end)
	case eventRequestTrailers:
		x.requestTrailers(e.header)
	case eventReject:
		x.reject(x.session.Request, e.err)
	case eventUpstreamHead:
		if !x.generated { // the phase did not respond itself
			x.upstreamHead(e.response, e.end)
		}
	case eventUpstreamBody:
		x.upstreamBody(e.data, e.end)
	case eventUpstreamTrailers:
		x.upstreamTrailers(e.header)
	case eventUpstreamFailed:
		x.attemptFailed(e.err)
	case eventConnected:
		if x.upstream != nil { // the attempt was not aborted meanwhile
			x.connected()
		}
	case eventReselect:
		x.attempt()
	}
}

// deferEvent stores an event, and returns true, while a phase runs off the loop. The number
// of events is bounded: both sides are paused, so they come from bytes read before.
func (x *exchange) deferEvent(e deferredEvent) bool {
	if !x.suspended {
		return false
	}
	if e.kind == eventClientGone {
		x.cancelPhase()
	}
	if n := len(x.deferredEvents); n > 0 && e.kind == eventRequestBody && x.deferredEvents[n-1].kind == e.kind {
		last := &x.deferredEvents[n-1] // an event for each small piece would take far more memory than the window
		last.data, last.end = append(last.data, e.data...), e.end
		return true
	}
	e.data = slices.Clone(e.data)
	e.header = slices.Clone(e.header)
	x.deferredEvents = append(x.deferredEvents, e)
	return true
}

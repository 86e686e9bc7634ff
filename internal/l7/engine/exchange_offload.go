package engine

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// MaxBlocking is a soft limit on the Blocking filter phases that run at once in a proxy. Beyond the limit, only clients
// with few running phases may start more; see fairshare.Counter.
const MaxBlocking = 256

// suspension is the state of an exchange that is waiting for a Blocking phase, a subrequest, a stage or its pacer.
// Another goroutine may use the session meanwhile, so events from the client and the backend are queued here in order.
type suspension struct {
	active bool
	events []deferredEvent
	ctx    context.Context // the running Blocking phase's context, or nil
	cancel context.CancelFunc
	before *sessionCopy // nil unless a Blocking phase is running
}

// sessionCopy is what the loop may know of a session that a Blocking phase is using. The request's attempt goes on
// meanwhile: it can get its turn in a queue, receive a response or lose its client. The strings are not copied, because
// they stay valid until the exchange ends.
type sessionCopy struct {
	request  *l7.Request
	response *l7.Response // may be nil
	owner    fairshare.Client
}

func copyRequest(r *l7.Request) *l7.Request {
	c := *r
	c.Header = slices.Clone(r.Header)
	return &c
}

// Request returns the client's request, for reading on the loop. While a Blocking phase runs, the result is a copy from
// before that phase. Code that can run during such a phase must use Request instead of Session.Request.
func (x *Exchange) Request() *l7.Request {
	if c := x.suspension.before; c != nil {
		return c.request
	}
	return x.Session.Request
}

// response is like Request, for Session.Response.
func (x *Exchange) response() *l7.Response {
	if c := x.suspension.before; c != nil {
		return c.response
	}
	return x.Session.Response
}

// begin starts to defer events. cancel is called if the client leaves, and again when the suspension ends.
func (s *suspension) begin(cancel func()) { s.active, s.cancel = true, cancel }

// beginWithTimeout is like begin, but also creates the context for a Blocking phase.
func (s *suspension) beginWithTimeout(d time.Duration) {
	s.ctx, s.cancel = context.WithTimeout(context.Background(), d)
	s.active = true
}

// deferEvent queues e if the exchange is suspended, and reports whether it did. The queue cannot grow without bound:
// the proxy has stopped reading from the client and the backend, so new events come only from bytes that it had already
// read.
func (s *suspension) deferEvent(e deferredEvent) bool {
	if !s.active {
		return false
	}
	if e.kind == eventClientGone {
		s.cancel()
	}
	if n := len(s.events); n > 0 && e.kind == eventRequestBody && s.events[n-1].kind == e.kind {
		// Append the piece to the previous event. With a separate event for each small piece, a client could tie up far
		// more memory than its flow-control window allows.
		last := &s.events[n-1]
		last.data, last.end = append(last.data, e.data...), e.end
		return true
	}
	e.data = slices.Clone(e.data)
	e.header = slices.Clone(e.header)
	s.events = append(s.events, e)
	return true
}

// end ends the suspension and returns the deferred events.
func (s *suspension) end() []deferredEvent {
	cancel, events := s.cancel, s.events
	*s = suspension{}
	cancel()
	return events
}

// deferredEvent is an event that reached an exchange while a phase ran off the loop.
type deferredEvent struct {
	kind     eventKind
	data     []byte
	header   l7.Header
	response *l7.Response // points to storage that the exchange owns
	end      bool
	err      *l7.Error
}

type eventKind uint8

const (
	eventRequestBody eventKind = iota
	eventRequestTrailers
	eventReject
	eventClientGone
	eventBodyLost
	eventUpstreamHead // this kind and those below concern the current attempt at a backend
	eventUpstreamBody
	eventUpstreamTrailers
	eventUpstreamFailed
	eventConnected
	eventReselect
	eventAdmitted
	eventDispatch
)

// Offload calls phase() on a new goroutine, and passes the result to then() on the event loop. In between, the loop
// does not touch the session; see Request. It stops reading from the client and the backend, and defers any events that
// still arrive. If the client has used up its share of MaxBlocking, Offload skips the phase and calls then() at once
// with an error.
func (x *Exchange) Offload(phase func() (*l7.Response, error), then func(*l7.Response, error)) {
	x.offloadWithin(&x.Thread.Engine.Blocking, MaxBlocking, phase, then)
}

// offloadFilter is like Offload, but applies the filter's own MaxBlocking if that is set.
func (x *Exchange) offloadFilter(f *Filter, phase func() (*l7.Response, error), then func(*l7.Response, error)) {
	x.offloadWithin(cmp.Or(f.blocking, &x.Thread.Engine.Blocking), cmp.Or(f.MaxBlocking, MaxBlocking), phase, then)
}

// firstBlocking returns the first Blocking filter in a phase's list. The list must contain one.
func (c *Chain) firstBlocking(phase []int) *Filter {
	return &c.Filters[phase[slices.IndexFunc(phase, func(i int) bool { return c.Filters[i].Blocking })]]
}

func (x *Exchange) offloadWithin(
	running *fairshare.Counter, limit int, phase func() (*l7.Response, error), then func(*l7.Response, error),
) {
	owner := stock.Of(&x.Session).ShareOwner()
	if !running.Acquire(owner, limit) {
		then(nil, &l7.Error{Status: 503, Reason: lb.Overload, Err: errManyBlocking})
		return
	}
	x.startPhase(running, owner, phase, then)
}

// startPhase is like Offload, but checks no limit. The caller has already counted the phase in the `running` counter.
func (x *Exchange) startPhase(
	running *fairshare.Counter, owner fairshare.Client, phase func() (*l7.Response, error), then func(*l7.Response, error),
) {
	x.suspension.beginWithTimeout(x.Timeout.Request)
	x.suspension.before = &sessionCopy{copyRequest(x.Session.Request), stock.Unshared(x.Session.Response), owner}
	if !x.Finished {
		x.pauseBothSides()
	}
	go x.runPhase(running, owner, phase, then)
}

func (x *Exchange) pauseBothSides() {
	x.pauseRequestBody()
	if x.Upstream != nil {
		x.Upstream.PauseBody()
		x.responsePaused = true
	}
}

// Each function below runs one phase off the event loop, and then continues with the next filter. Do not merge them
// into their callers: the variables that their closures capture would then be allocated on the heap even if no filter
// blocks.

func (x *Exchange) offloadRequest(i, k int) {
	f := &x.chain.Filters[i]
	x.offloadFilter(f, func() (*l7.Response, error) { return x.callRequest(f) }, func(res *l7.Response, err error) {
		if f.SelectsPool && x.followsNewPool(err) {
			err = nil
		}
		if x.afterRequestPhase(i, res, err) {
			x.requestPhases(k + 1)
		}
	})
}

func (x *Exchange) offloadPick(i, k int) {
	f := &x.chain.Filters[i]
	var b *l7.Backend
	x.offloadFilter(f, func() (_ *l7.Response, err error) { b, err = x.callPick(f); return nil, err }, func(_ *l7.Response, err error) {
		if x.afterPickPhase(i, b, err) {
			x.pickPhases(k + 1)
		}
	})
}

func (x *Exchange) offloadUpstream(i, k int) {
	f := &x.chain.Filters[i]
	x.offloadFilter(f, func() (*l7.Response, error) { return nil, x.callUpstream(f) }, func(_ *l7.Response, err error) {
		if x.afterUpstreamPhase(i, err) {
			x.upstreamPhases(k + 1)
		}
	})
}

func (x *Exchange) offloadResponse(i, k int) {
	f := &x.chain.Filters[i]
	x.offloadFilter(f, func() (*l7.Response, error) { return nil, x.callResponse(f) }, func(_ *l7.Response, err error) {
		if x.afterResponsePhase(i, err) {
			x.responsePhases(k + 1)
		}
	})
}

func (x *Exchange) offloadRetry(f *Filter, k int, e *l7.Error) {
	allowed := false
	x.offloadFilter(f, func() (*l7.Response, error) { allowed = x.callRetry(f, e); return nil, nil }, func(_ *l7.Response, err error) {
		if !allowed {
			x.Fail(e)
			return
		}
		x.retryPhases(k+1, e)
	})
}

func (x *Exchange) offloadFail(i, k int) {
	f, e := &x.chain.Filters[i], x.Failure
	x.offloadFilter(f, func() (*l7.Response, error) { return x.callFail(f, e), nil }, func(res *l7.Response, _ error) {
		if x.afterFailPhase(i, res) {
			x.failPhases(k + 1)
		}
	})
}

// offloadLog runs a Log phase off the loop. It ignores MaxBlocking and never skips the phase, because the phase may
// have to release something that the Request phase acquired. The number of Log phases is still bounded, by the limit on
// requests.
func (x *Exchange) offloadLog(f *Filter, k int) {
	owner := stock.Of(&x.Session).ShareOwner()
	running := cmp.Or(f.blocking, &x.Thread.Engine.Blocking)
	running.Add(owner)
	x.startPhase(running, owner, func() (*l7.Response, error) { x.callLog(f); return nil, nil },
		func(*l7.Response, error) { x.logPhases(k + 1) })
}

// If one body phase blocks, all body phases of that direction run off the loop together.

func (x *Exchange) offloadRequestBody(p []byte, end bool, trailers l7.Header) {
	p = slices.Clone(p)
	var out []byte
	var e *l7.Error
	f := x.chain.firstBlocking(x.chain.requestBody)
	x.offloadFilter(f, func() (*l7.Response, error) { out, e = x.requestBodyPhases(p, end); return nil, nil }, func(
		_ *l7.Response, err error,
	) {
		if err != nil { // the error is from offloading; the filters' own errors are stored in e
			e = err.(*l7.Error)
		}
		x.forwardRequestBody(out, end, trailers, e)
	})
}

func (x *Exchange) offloadResponseBody(p []byte, end bool) {
	p = slices.Clone(p)
	var out []byte
	var e *l7.Error
	f := x.chain.firstBlocking(x.chain.responseBody)
	x.offloadFilter(f, func() (*l7.Response, error) { out, e = x.responseBodyPhases(p, end); return nil, nil }, func(
		_ *l7.Response, err error,
	) {
		if err != nil { // the error is from offloading; the filters' own errors are stored in e
			e = err.(*l7.Error)
		}
		x.forwardResponseBody(out, end, e)
	})
}

// runPhase is the body of the goroutine that startPhase starts.
func (x *Exchange) runPhase(
	running *fairshare.Counter, owner fairshare.Client, phase func() (*l7.Response, error), then func(*l7.Response, error),
) {
	res, err := phase()
	running.Release(owner)
	x.Thread.Loop.Post(func() { x.resume(res, err, then) })
}

// resume continues on the loop after a phase, and then replays the deferred events. If the
// client is gone, the exchange ends instead.
func (x *Exchange) resume(res *l7.Response, err error, then func(*l7.Response, error)) {
	events := x.suspension.end()
	if i := slices.IndexFunc(events, func(e deferredEvent) bool { return e.kind == eventClientGone }); i >= 0 && !x.Finished {
		x.Finish(events[i].err)
		return
	}
	if i := slices.IndexFunc(events, func(e deferredEvent) bool { return e.kind == eventBodyLost }); i >= 0 && !x.Finished {
		x.Fail(events[i].err) // the phase's result must not follow a gap
		return
	}
	serial := x.Serial
	then(res, err)
	x.replayEvents(serial, events)
}

// replayEvents handles the deferred events and then resumes reading from the client and the backend. An event may end
// the request, which stops the replay. serial is the request's x.Serial, and serves to detect that. An event may also
// suspend the exchange again. The remaining events then go back into the queue.
func (x *Exchange) replayEvents(serial uint64, events []deferredEvent) {
	for i, e := range events {
		if x.Serial != serial || x.Finished {
			return
		}
		if x.suspension.active {
			x.suspension.events = append(x.suspension.events, events[i:]...)
			return
		}
		x.replay(e)
	}
	if x.Serial != serial || x.Finished || x.suspension.active {
		return
	}
	if x.backlog.spool != nil || x.responsePaused && x.Downstream.Buffered() <= HighWater {
		x.ClientWritable()
	}
	if x.upload.spool != nil {
		x.upload.spool.Yield()
	} else if x.requestPaused && (x.requestHeadSent && x.Upstream.Buffered() < HighWater || !x.requestHeadSent && x.mayBufferMore()) {
		x.resumeRequestBody()
	}
}

func (x *Exchange) replay(e deferredEvent) {
	if x.HasUnsentBody() && e.kind >= eventUpstreamHead {
		return // drop the attempt's events, because a generated response is being sent instead
	}
	switch e.kind {
	case eventRequestBody:
		x.RequestBody(e.data, e.end)
	case eventRequestTrailers:
		x.RequestTrailers(e.header)
	case eventReject:
		x.Reject(x.Session.Request, e.err)
	case eventUpstreamHead:
		if !x.generated { // ignore the backend's head if a filter has generated a response meanwhile
			x.UpstreamHead(e.response, e.end)
		}
	case eventUpstreamBody:
		x.UpstreamBody(e.data, e.end)
	case eventUpstreamTrailers:
		x.UpstreamTrailers(e.header)
	case eventUpstreamFailed:
		x.attemptFailed(e.err)
	case eventConnected:
		if x.Upstream != nil { // the attempt was not aborted meanwhile
			x.connected()
		}
	case eventReselect:
		x.reselect()
	case eventAdmitted:
		x.attempt()
	case eventDispatch:
		if x.Failure == nil { // do not dispatch if a RequestBody phase has failed meanwhile
			x.dispatch()
		}
	}
}

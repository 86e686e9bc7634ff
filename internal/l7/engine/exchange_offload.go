package engine

import (
	"context"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// suspension is the state of an exchange that is waiting for a Blocking phase, a subrequest, a stage or its pacer.
// Meanwhile, events from the client and the backend are queued here in order.
type suspension struct {
	active bool
	events []deferredEvent
	cancel func()
}

// begin starts to defer events. cancel is called if the client leaves, and again when the suspension ends.
func (s *suspension) begin(cancel func()) { s.active, s.cancel = true, cancel }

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

// Offload suspends the exchange, runs slow work of the proxy's own on a goroutine, and passes the result to then on the
// loop. work must not use the exchange, and must return when its context ends. If the client has used up its share of
// the limit, then gets an error at once.
func (x *Exchange) Offload(running *fairshare.Counter, limit int, work func(context.Context) error, then func(error)) {
	owner, l := stock.Of(&x.Session).ShareOwner(), x.Thread.Loop
	if !running.Acquire(owner, limit) {
		then(&l7.Error{Status: 503, Reason: lb.Overload, Err: errManyBlocking})
		return
	}
	ctx := x.suspendWithContext()
	go func() {
		err := work(ctx)
		running.Release(owner)
		l.Post(func() { x.resume(nil, nil, func(*l7.Response, error) { then(err) }) })
	}()
}

// suspendWithContext suspends the exchange for a goroutine, and returns the context for that goroutine.
func (x *Exchange) suspendWithContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), x.Timeout.Request)
	x.suspension.begin(cancel)
	if !x.Finished {
		x.pauseBothSides()
	}
	return ctx
}

func (x *Exchange) pauseBothSides() {
	x.pauseRequestBody()
	if x.Upstream != nil {
		x.Upstream.PauseBody()
		x.responsePaused = true
	}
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
	if x.body.spool != nil {
		x.body.spool.Yield()
	} else if x.body.isPaused() && (x.requestHeadSent && x.Upstream.Buffered() < HighWater || !x.requestHeadSent && x.mayBufferMore()) {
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

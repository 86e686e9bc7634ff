package engine

import (
	"context"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Wait describes why a request is suspended. Only For is required. ARCHITECTURE.md shows how to add a wait.
type Wait struct {
	For string // the state that lbctl shows for the request's connection
	// If Expired is set, it continues the request after Limit.
	Limit   time.Duration
	Expired func(*Exchange)
	// Ended gives back what the request holds while it waits, such as its place in a list. It is called exactly once,
	// before the request goes on or ends, with OutcomeServed, outcomeTimeout or outcomeGone.
	Ended func(x *Exchange, outcome string)
	// ReadsBody lets the request's body arrive meanwhile, so that even an HTTP/1 client is seen to leave. Use it for a wait
	// between the Request phases and a backend. Any other wait defers the events of the client and the backend, and pauses
	// both, except to read an upload ahead; see limitDeferredBody.
	ReadsBody bool
	// Hurry is for work that must not outlive its request. If it is set, neither the deadline nor a client that leaves ends
	// the wait, which therefore needs a bound of its own. Hurry is called when the client has left.
	Hurry func()
}

// Suspend makes the request wait until Ticket.Resume. The caller must then return to the loop. At its deadline, the
// request fails with 504, and if its client leaves, it ends. A request has one wait at a time, except that a Blocking
// RequestBody phase may run during a wait with ReadsBody.
func (x *Exchange) Suspend(w Wait) Ticket {
	s, l := x.Thread.suspensions.Get(), x.Thread.Loop
	s.Wait, s.x = w, x
	if x.suspension == nil {
		x.lastPool = x.Pool() // for countAtDeletedPools, which must not read the session during the wait
	}
	if freelist.Poison && (*s.place() != nil || w.ReadsBody && x.Upstream != nil) {
		panic("a request that is busy cannot wait for " + w.For)
	}
	*s.place() = s
	if left := x.Deadline - l.Now(); s.hasDeadline() && (w.Expired == nil || left < w.Limit) {
		l.Set(&s.timer, left, s)
	} else if w.Expired != nil {
		l.Set(&s.timer, w.Limit, s)
	}
	if w.ReadsBody {
		x.stopTimer()
		if x.body.isPaused() && x.mayBufferMore() {
			x.resumeRequestBody()
		}
	} else if !x.Finished {
		s.readsAhead = x.kind == KindClient && x.Session.Response == nil && x.Session.Request.Version < l7.HTTP20 && x.isWrite()
		x.pauseBothSides()
	}
	return Ticket{s, s.serial}
}

// IsQueued reports whether the request is in a wait with ReadsBody.
func (x *Exchange) IsQueued() bool { return x.queued != nil }

// Ticket identifies one wait. Unlike a pointer to an Exchange, it is safe to keep after the request has ended.
type Ticket struct {
	suspension *suspension
	serial     uint64
}

// Resume ends the wait, and continues the request with then. It does nothing if the wait is over. Call it on the
// request's loop; other goroutines use Loop.Post.
func (t Ticket) Resume(then func(*Exchange)) {
	if t.suspension.serial == t.serial {
		t.suspension.resume(OutcomeServed, then)
	}
}

// suspension is a wait in progress.
type suspension struct {
	Wait
	x      *Exchange
	serial uint64 `recycle:"keep"`
	timer  loop.Timer
	events []deferredEvent

	readsAhead bool // the request is an HTTP/1 write that has no response yet
}

// Reset clears s for reuse, which invalidates its ticket.
func (s *suspension) Reset() { *s = suspension{serial: s.serial + 1} }

func (s *suspension) place() **suspension {
	if s.ReadsBody {
		return &s.x.queued
	}
	return &s.x.suspension
}

// hasDeadline is false for a request that has failed, because its error page may be about that very deadline.
func (s *suspension) hasDeadline() bool {
	return s.Hurry == nil && s.x.Deadline > 0 && s.x.Failure == nil
}

// Expired implements loop.Expirer.
func (s *suspension) Expired(*loop.Timer) {
	if s.hasDeadline() && s.x.pastDeadline() {
		s.x.responsePaused = s.x.responsePaused && s.x.Downstream.Buffered() > HighWater // the wait's pause is not the client's fault
		s.resume(outcomeGone, (*Exchange).deadlineExceeded)
	} else {
		s.resume(outcomeTimeout, s.Wait.Expired)
	}
}

// end ends a wait without continuing the request. s may be nil.
func (s *suspension) end(outcome string) {
	if s == nil {
		return
	}
	x, ended := s.x, s.Ended
	*s.place() = nil
	x.Thread.Loop.Stop(&s.timer)
	x.Thread.suspensions.Put(s)
	if ended != nil {
		ended(x, outcome)
	}
}

// resume calls then, and replays the deferred events. If the client has left, the request ends instead.
func (s *suspension) resume(outcome string, then func(*Exchange)) {
	x, serial, events, readsBody := s.x, s.x.Serial, s.events, s.ReadsBody
	if s.readsAhead && !x.Finished {
		x.pauseRequestBody() // as after any wait, so that the time does not count against the client
	}
	s.end(outcome)
	find := func(k eventKind) int {
		return slices.IndexFunc(events, func(e deferredEvent) bool { return e.kind == k })
	}
	switch gone, lost := find(eventClientGone), find(eventBodyLost); {
	case readsBody:
		x.proceed(then)
	case gone >= 0 && !x.Finished:
		x.Finish(events[gone].err)
	case lost >= 0 && !x.Finished:
		x.Fail(events[lost].err) // a phase's result must not follow a gap
	default:
		then(x)
		if outcome != OutcomeServed && x.Serial == serial && x.Failure != nil { // the attempt is over
			events = slices.DeleteFunc(events, func(e deferredEvent) bool { return e.kind >= eventUpstreamHead })
		}
		x.replayEvents(serial, events)
	}
}

// proceed takes the request's next step towards a backend, once a Blocking phase that may be running has returned.
func (x *Exchange) proceed(step func(*Exchange)) {
	if !x.suspension.deferEvent(deferredEvent{kind: eventStep, step: step}) {
		step(x)
	}
}

// deferEvent queues e unless s is nil, and reports whether it did. The queue is bounded, because the backend is
// paused, and limitDeferredBody pauses the client.
func (s *suspension) deferEvent(e deferredEvent) bool {
	if s == nil {
		return false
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

// deferredEvent is an event that reached an exchange while it was suspended.
type deferredEvent struct {
	kind     eventKind
	data     []byte
	header   l7.Header
	response *l7.Response // points to storage that the exchange owns
	end      bool
	err      *l7.Error
	step     func(*Exchange)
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
	eventFlush
	eventStep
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
	ctx, cancel := context.WithTimeout(context.Background(), x.Timeout.Request)
	ticket := x.Suspend(Wait{For: "filter", Ended: func(*Exchange, string) { cancel() }})
	go func() {
		err := work(ctx)
		running.Release(owner)
		l.Post(func() { ticket.Resume(func(*Exchange) { then(err) }) })
	}()
}

func (x *Exchange) pauseBothSides() {
	x.limitDeferredBody()
	if x.Upstream != nil {
		x.Upstream.PauseBody()
		x.responsePaused = true
	}
}

// replayEvents handles the deferred events and then resumes reading from the client and the backend. An event may end
// the request, which stops the replay. serial is the request's x.Serial, and serves to detect that. An event may also
// suspend the exchange again. The remaining events then go back into the queue.
func (x *Exchange) replayEvents(serial uint64, events []deferredEvent) {
	for i, e := range events {
		if x.Serial != serial || x.Finished {
			return
		}
		if x.suspension != nil {
			x.suspension.events = append(x.suspension.events, events[i:]...)
			return
		}
		x.replay(e)
	}
	if x.Serial != serial || x.Finished || x.suspension != nil {
		return
	}
	if x.backlog != nil || x.responsePaused && x.Downstream.Buffered() <= HighWater {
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
		x.body.deferred -= len(e.data)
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
	case eventFlush:
		x.flush()
	case eventStep:
		if x.Failure == nil {
			e.step(x)
		}
	}
}

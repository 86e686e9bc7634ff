package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// ReplayLimit is the longest request body, in bytes, that a retry can send again. A larger Filter.ReadBody raises the
// limit, and a pool that buffers lifts it.
const ReplayLimit = 64 << 10

// HighWater is the number of unsent bytes at which the exchange stops reading from the
// other side.
const HighWater = 64 << 10

// dispatch runs after the Request phases. It sends the route's redirect or fixed response, asks its folder, or selects a
// pool and starts the first attempt.
func (x *Exchange) dispatch() {
	route := x.Route
	switch {
	case route.Config.Redirect != nil:
		if res, err := httpmsg.RedirectResponse(&x.Session, route.Config.Redirect); err != nil {
			x.Fail(err)
		} else {
			x.Respond(res)
		}
		return
	case route.Config.Respond != nil && route.Config.Respond.Status == config.NoResponse:
		x.Failure = &l7.Error{Status: config.NoResponse, Reason: lb.AccessDenied}
		x.Downstream.Abort(x.Failure)
		x.Finish(x.Failure)
		return
	case route.Config.Respond != nil:
		if res, err := httpmsg.FixedResponse(&x.Session, route.Config.Respond, route.file); err != nil {
			x.Fail(err)
		} else {
			x.Respond(res)
		}
		return
	case route.rule == nil:
		x.Fail(&l7.Error{Status: 404, Reason: lb.NoRoute})
		return
	case route.Folder != nil && x.tryFolder():
		return
	}
	pool := x.ChoosePool()
	if pool == nil {
		x.Fail(&l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
		return
	}
	if x.chain.challenge != nil && x.sendChallenge(pool) {
		return
	}
	if x.chain.handler != nil {
		x.callHandler(pool)
		return
	}
	x.bufferOrDispatch(pool)
}

func (x *Exchange) bufferOrDispatch(pool *Pool) {
	if v, p := x.backendsOf(pool); !x.body.isComplete() && (p.buffers(x.Session.Request) || v.serving(p).buffers(x.Session.Request)) {
		x.beginUpload(pool)
		return
	}
	x.dispatchTo(pool)
}

func (x *Exchange) dispatchTo(pool *Pool) {
	x.SetPool(pool)
	x.dispatchedAt = x.Thread.Loop.Now()
	x.Thread.Engine.attempts.Request(x.Thread.Index, &pool.budget, pool.Index, x.dispatchedAt)
	x.attempt()
}

// ChoosePool sets and returns the request's pool: the one that a filter selected, or else one of the route's. It returns
// nil if all weights are 0.
func (x *Exchange) ChoosePool() *Pool {
	if x.Pool() == nil {
		x.routedTo = x.poolOfRoute(x.View, x.Route)
		if x.routedTo == nil {
			return nil
		}
		x.SetPool(x.routedTo)
	}
	x.UpdatePool()
	return x.Pool()
}

// poolOfRoute returns the pool that the route prefers for the request, or the one to which the client's connection or
// session is tied, or else picks one by weight. r must belong to v. The result is nil if all weights are 0.
func (x *Exchange) poolOfRoute(v *View, r *Route) *Pool {
	if r.preferred != nil {
		if p := x.preferredPool(v, r); p != nil {
			return p
		}
	}
	if p := x.boundPool(v, r); p != nil {
		return p
	}
	if p := v.sessionPool(r, x.Session.Request); p != nil {
		return p
	}
	return v.selectPool(r, rand.Uint64())
}

// attempt selects a backend and starts connecting to it. The exchange continues in x.connected on success, in
// x.UpstreamFailed on an error, or in x.Expired on a timeout.
func (x *Exchange) attempt() {
	x.Session.Attempt++
	x.body.rewind()
	x.setBackend(nil)
	x.pickedByBalancer, x.pickedByFilter, x.load = false, false, attemptLoad{}
	x.UpdatePool()
	if v, p := x.knownPools().lastKnown(x.Pool()); p.Config.Fallback != "" && !x.hasEjectedSession() {
		if to := v.FallBack(x.Thread, p, &x.history.tried); to != p {
			x.fallBackTo(to)
		}
	}
	x.pick()
}

func (x *Exchange) needsFallback() bool {
	v, p := x.knownPools().lastKnown(x.Pool())
	return v.serving(p) != p
}

func (x *Exchange) fallBackTo(p *Pool) {
	x.history.fellBackFrom = cmp.Or(x.history.fellBackFrom, x.Pool())
	x.SetPool(p)
	x.Thread.Engine.attempts.Request(x.Thread.Index, &p.budget, p.Index, x.Thread.Loop.Now())
}

// keepsAffinity reports whether the attempt should still go to the backend that a session or an affinity prefers. It
// returns true until this request has failed at that backend. If the failure was on a reused connection, the backend
// gets a second chance: the request is first repeated there on a new connection.
func (h *attemptHistory) keepsAffinity() bool {
	return h.retries == 0 || h.retries == 1 && h.needsNewConnection
}

// followsKey reports whether the balancer chose the backend by a hash key or a sticky session. Such a choice is only a
// preference: another backend could also serve the request.
func (x *Exchange) followsKey() bool {
	c := x.Backend.Pool.Config
	return x.pickedByBalancer && !x.load.isFree && (c.Hashes() || c.Sticky != nil)
}

// pickMatching selects the result of View.findBackend, which may be nil.
func (x *Exchange) pickMatching(matches func(*Backend) bool) *Backend {
	v, p := x.backendsOf(x.Pool())
	b := v.findBackend(p, matches)
	if b != nil {
		x.history.tried = append(x.history.tried, b)
	}
	return b
}

// pickByBalancer selects the backend if no filter did.
func (x *Exchange) pickByBalancer() {
	x.pickedByBalancer, x.pickedByFilter = true, false
	if !x.admit(x.Pool()) {
		return
	}
	b := x.boundBackend()
	if b == nil {
		b = x.preferredBackend()
	}
	if b == nil {
		b = x.sessionBackend()
	}
	if b == nil {
		b = x.pickUndrained()
	}
	switch {
	case b != nil:
		x.connect(b)
	case x.UpdatePool() || x.needsFallback():
		// The pool lost its last backend after the attempt began, so start again with the pool that now serves in its
		// place.
		x.history.unprocessed++
		x.attempt()
	case x.surviveOutage():
	default:
		x.Fail(&l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
	}
}

// connect gets a connection to b, or waits in a queue if b is full. If an operator has drained b in the meantime, the
// balancer or filter that chose b chooses again.
func (x *Exchange) connect(b *Backend) {
	x.setBackend(b)
	x.attemptedAt = x.Thread.Loop.Now()
	if b == x.history.closedIdle && x.followsKey() && x.hasUntriedBackend() {
		x.history.retriedSameBackend = true
	}
	reserved := (!b.HasWaitersBefore(x.load.isFree) || x.boundTo(b.Pool) != nil) && b.reserve()
	if !reserved && b.Load.drained.Load() {
		if x.pickedByBalancer {
			x.pickByBalancer()
		} else {
			x.pickAgain(fmt.Errorf("%s is drained", b.ID()))
		}
		return
	}
	if x.trace != nil {
		x.beginAttemptSpan(b)
	}
	if reserved {
		if x.connectReserved(b) {
			return
		}
		b.Endpoint.wakeQueue(x.Thread)
	}
	x.enqueue(b)
}

// connectReserved takes an idle connection to b or opens a new one. The caller has already counted the request in the
// backend's load. If no connection is available, connectReserved removes the request from that count and returns false.
func (x *Exchange) connectReserved(b *Backend) bool {
	up, reused, err := x.Thread.connect(x, b, x.history.needsNewConnection)
	if err != nil && isFull(err) {
		b.end()
		return false
	}
	if x.queued != nil {
		x.queued.end(OutcomeServed)
		x.load.isTrial = x.load.isFree && b.Load.Stats.IsSuspended() && !b.isSound()
	}
	x.attemptedAt = x.Thread.Loop.Now()
	if b != x.Backend { // another backend became free before the selected one
		x.history.tried.Replace(x.Backend, b)
		x.setBackend(b)
		if x.trace != nil {
			x.trace.attempt.backend = b
		}
	}
	x.Thread.backends.Request(&b.Load.Backend, int(b.Load.number))
	x.beginLoad()
	if err != nil {
		x.UpstreamFailed(err)
		return true
	}
	x.Upstream, x.connectionReused = up, reused
	if reused {
		x.connected()
	} else {
		x.setTimer(waitConnection, b.Pool.Config.Connections.ConnectTimeout)
	}
	return true
}

// enqueue waits until b, or another backend that can serve the request, has room. The total wait over all attempts is
// limited by connections.wait.
func (x *Exchange) enqueue(b *Backend) {
	left := x.queueing.waitLeft(b.Pool)
	if left <= 0 {
		x.Thread.Tally.Event(stats.MetricQueuedRequests, "pool", b.Pool.Name, "outcome", "full")
		x.attemptFailed(ErrorFull())
		return
	}
	x.Thread.Enqueue(x, stock.Of(&x.Session).ShareOwner(), x.newQueueEntry(), b, x.load.isFree)
	x.Suspend(queueWait(left))
}

// TryBackend implements waiter.
func (x *Exchange) TryBackend(b *Backend) bool {
	return b.reserve() && x.connectReserved(b)
}

// CanRiskTrial implements waiter.
func (x *Exchange) CanRiskTrial() bool {
	return x.body.isComplete() && x.Session.Attempt == 1 && x.attemptsLeft() && x.onlyReads()
}

// Reselect implements waiter.
func (x *Exchange) Reselect() {
	x.endAttempt(nil)
	x.history.unprocessed++
	x.history.tried.Undo(x.Backend)
	x.proceed((*Exchange).attempt)
}

// connected continues the attempt on its connection, which is ready for a request.
func (x *Exchange) connected() {
	// Stop applying connect_timeout, which could otherwise expire while a Blocking filter phase runs.
	x.wait = waitNothing
	if x.Upstream == nil || x.suspension.deferEvent(deferredEvent{kind: eventStep, step: (*Exchange).connected}) {
		return // the attempt has failed during a Blocking phase, or such a phase still runs
	}
	if x.needsHTTP1() {
		x.switchToHTTP1()
		return
	}
	x.BuildUpstreamRequest()
	if x.trace != nil {
		x.propagateTrace()
	}
	x.upstreamPhases(0)
}

// sendRequest runs after the Upstream phases. It sends the head and as much of the body as has arrived.
func (x *Exchange) sendRequest() {
	if isLater := x.Thread.Loop.Now() != x.StartedAt; isLater && x.end(x.EndingByBan()) {
		return
	}
	if x.chain.changesIn && !httpmsg.ValidRequestLine(&x.UpstreamRequest) {
		x.abortAttempt()
		x.Fail(errorOfFilter(httpmsg.ErrRequestLine))
		return
	}
	if x.folder.responds {
		x.Upstream.(Download).Start(&x.UpstreamRequest)
		return
	}
	if x.chain.changesIn {
		if err := x.checkBody(); err != nil {
			x.abortAttempt()
			x.Fail(errorOfFilter(err))
			return
		}
	}
	if (x.pickedByFilter || x.PickedBackend() != nil) && x.Backend.isUnlisted() && x.Backend.Socket == "" {
		x.addHop()
	}
	if x.handler != nil && !x.admitHandler() {
		return
	}
	if x.PendingMirror != nil {
		x.mirrorHead()
	}
	x.requestSentAt = x.Thread.Loop.Now()
	x.requestHeadSent = true
	if x.writeQueue != nil {
		x.writeQueue.noteSent()
	}
	body, isReplaced := x.body.data, x.UpstreamRequest.Body != nil
	if isReplaced {
		body = x.UpstreamRequest.Body
	}
	bodyless := x.body.isComplete() && len(body) == 0 && len(x.body.trailers) == 0
	x.Upstream.SendHead(&x.UpstreamRequest, bodyless)
	x.waitForResponse()
	if bodyless {
		return
	}
	if x.body.spool != nil && !isReplaced {
		x.sendUpload()
		return
	}
	x.sendUpstream(body)
	if !x.needsReplayBuffer() {
		x.body.drop(x.Thread.Loop)
	}
	if x.body.isPaused() && x.Upstream.Buffered() < HighWater {
		x.resumeRequestBody()
	}
}

// CheckedRequest returns x.Parsed, which also shows that a parser has validated all the fields. It returns nil if filters
// may have changed the request, in which case the encoder must validate every string.
func (x *Exchange) CheckedRequest() []byte {
	if x.chain.changesIn {
		return nil
	}
	return x.Parsed
}

// sendUpstream sends p to the backend. If p is the last piece of the body, the trailers are sent too.
func (x *Exchange) sendUpstream(p []byte) {
	trailers := x.body.isComplete() && len(x.body.trailers) > 0
	x.Upstream.SendBody(p, x.body.isComplete() && !trailers)
	if trailers {
		x.Upstream.SendTrailers(x.trailersToSend())
	}
}

// filterRequestBody runs the RequestBody phases on a piece of the body and passes the result to forwardRequestBody. The
// arguments `end` and `trailers` are passed on unchanged.
func (x *Exchange) filterRequestBody(p []byte, end bool, trailers l7.Header) {
	switch {
	case x.HasUnsentBody(): // the response is already generated, so discard the piece without filtering or mirroring it
	case x.body.max > 0 && x.BytesIn > x.body.max && !x.responseComplete:
		x.abortAttempt()
		x.Fail(errorBodyTooLarge())
	case x.body.state == bodyHeld:
		x.holdBody(p, end, trailers)
	default:
		x.requestBodyPhases(0, p, end, trailers)
	}
}

// forwardRequestBody sends a filtered piece of the body to the backend. It buffers the piece while there is no
// connection, or while a retry may need the piece.
func (x *Exchange) forwardRequestBody(p []byte, end bool, trailers l7.Header) {
	if x.requestHeadSent && !x.length.admits(int64(len(p)), end) {
		x.abortAttempt()
		x.Fail(errorOfFilter(errWrongLength))
		return
	}
	x.body.ended, x.body.trailers = end, trailers
	if x.PendingMirror != nil {
		x.mirrorBody(p)
	}
	if x.responseComplete {
		return // the backend needs no more of the request
	}
	if x.body.isBuffered() {
		x.addToUpload(p, end)
		return
	}
	if x.body.state != bodyDropped && (!x.requestHeadSent || x.needsReplayBuffer() && x.body.fits(len(p))) {
		x.body.add(x.Thread.Loop, p)
	} else {
		x.body.drop(x.Thread.Loop)
	}
	if !x.requestHeadSent {
		x.limitUnsentBody()
		return
	}
	x.sendUpstream(p)
	if x.Upstream.Buffered() > HighWater {
		x.pauseRequestBody()
	}
	x.progressAt = x.Thread.Loop.Now()
	x.extendBodyDeadline(len(p))
	x.waitForResponse()
}

func (x *Exchange) pauseRequestBody() {
	if !x.body.isPaused() && !x.body.isComplete() {
		x.body.paused = true
		x.Downstream.PauseBody()
	}
}

func (x *Exchange) resumeRequestBody() {
	if x.body.spool != nil {
		x.body.spool.Yield()
	} else {
		x.resumeClient()
	}
}

func (x *Exchange) resumeClient() {
	x.body.paused, x.body.deadline = false, 0
	if x.requestHeadSent {
		x.noteRequestProgress()
	}
	x.Downstream.ResumeBody()
}

// RoomForFields is the initial capacity of a list of header fields. It includes room for
// the fields that filters add.
const RoomForFields = 32

// newResponseH1 returns fresh storage for a response from an HTTP/1 backend, and recycles the previous attempt's
// storage.
func (x *Exchange) newResponseH1() *responseState {
	x.Thread.spare.responsesH1.Drop(&x.responseH1)
	x.responseH1 = x.Thread.spare.responsesH1.Get()
	if cap(x.responseH1.parser.Fields) < RoomForFields {
		x.responseH1.parser.Fields = make([]l7.Field, 0, RoomForFields)
	}
	return x.responseH1
}

// DetachUpstream ends an attempt whose upstream has dropped its reference to the exchange.
func (x *Exchange) DetachUpstream() {
	x.Upstream = nil
	x.endAttempt(nil)
}

// upstreamDone ends the attempt after a complete response. The rest of the request is not
// sent.
func (x *Exchange) upstreamDone() {
	x.DetachUpstream()
	x.Thread.Loop.Disarm(&x.Timer)
	x.body.drop(x.Thread.Loop)
	x.responseComplete = true
}

// abortAttempt ends the attempt early, if there is one, and drops the buffered body.
func (x *Exchange) abortAttempt() {
	x.endAttempt(errAbandoned)
	x.body.drop(x.Thread.Loop)
}

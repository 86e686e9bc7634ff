package l7

import (
	"math/rand/v2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// replayLimit is the longest request body, in bytes, that a retry can send again.
const replayLimit = 64 << 10

// highWater is the number of unsent bytes at which the exchange stops reading from the
// other side.
const highWater = 64 << 10

// dispatch follows the Request phases. It sends the route's own response, or selects a
// pool and starts the first attempt.
func (x *exchange) dispatch() {
	route := x.route
	switch {
	case route.Config.Redirect != nil:
		x.respond(redirectResponse(x.session.Request, x.session.Scheme(), route.Config.Redirect))
		return
	case route.Config.Respond != nil:
		x.respond(fixedResponse(route.Config.Respond))
		return
	}
	pool := x.choosePool()
	if pool == nil {
		x.fail(&Error{Status: 503, Reason: lb.NoHealthyBackend})
		return
	}
	x.dispatchTo(pool)
}

func (x *exchange) dispatchTo(pool *builtPool) {
	x.setPool(pool)
	x.dispatchedAt = x.thread.loop.Now()
	pool.budget.request(x.dispatchedAt)
	x.attempt()
}

// choosePool returns the pool that a filter selected, or that of the client's session, or one by weight.
// nil: all weights are 0.
func (x *exchange) choosePool() *builtPool {
	if p := x.pool(); p != nil {
		return p
	}
	if p := x.boundPool(); p != nil {
		return p
	}
	if p := x.sessionPool(x.route); p != nil {
		return p
	}
	return x.view.selectPool(x.route, rand.Uint64())
}

// attempt selects a backend and connects to it. The next event is connected,
// upstreamFailed or the timer.
func (x *exchange) attempt() {
	x.session.Attempt++
	x.setBackend(nil)
	x.pickedByBalancer = false
	x.pickPhases(0)
}

// keepsAffinity reports whether the attempt goes to the backend of a session or of an affinity: the
// first one does, and its repetition on a new connection.
func (x *exchange) keepsAffinity() bool {
	return x.session.Attempt <= 1 || x.session.Attempt == 2 && x.needsNewConnection
}

// pickMatching selects the first backend of the pool that matches and is not drained; nil: there is none.
func (x *exchange) pickMatching(matches func(*builtBackend) bool) *builtBackend {
	for i, b := range x.view.poolViews[x.pool().index].backends {
		if matches(b) && !b.load.drained.Load() {
			x.triedCandidates = append(x.triedCandidates, i)
			return b
		}
	}
	return nil
}

// pickByBalancer selects the backend if no filter did.
func (x *exchange) pickByBalancer() {
	x.pickedByBalancer = true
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
	if b == nil {
		x.fail(&Error{Status: 503, Reason: lb.NoHealthyBackend})
		return
	}
	x.connect(b)
}

// connect gets a connection to b, or waits in the queue of b if b is full. If an operator
// drains b, the balancer selects another backend.
func (x *exchange) connect(b *builtBackend) {
	x.setBackend(b)
	x.attemptedAt = x.thread.loop.Now()
	reserved := (b.load.pending.Load() == 0 || x.boundTo(b.pool) != nil) && b.reserve()
	if !reserved && b.load.drained.Load() {
		x.pickByBalancer()
		return
	}
	b.load.requests.Add(1)
	if x.trace != nil {
		x.beginAttemptSpan(b)
	}
	if reserved {
		if x.connectReserved() {
			return
		}
		b.endpoint.wakeQueue(x.thread)
	}
	x.enqueue(b)
}

// connectReserved takes an idle connection to the attempt's backend or opens one. The
// request is counted in the backend's load already. If the backend has no connection for
// it, connectReserved takes it out of the load and returns false.
func (x *exchange) connectReserved() bool {
	b := x.backend
	up, reused, err := x.thread.connect(x, b, x.needsNewConnection)
	if err != nil && isFull(err) {
		b.load.end()
		return false
	}
	if x.queueEntry.queue != nil {
		x.queueTime += x.queueEntry.leave(outcomeServed)
	}
	x.attemptedAt = x.thread.loop.Now()
	x.countedInLoad = true
	if err != nil {
		x.upstreamFailed(err)
		return true
	}
	x.upstream, x.connectionReused = up, reused
	if reused {
		x.connected()
	} else {
		x.setTimer(waitConnection, b.pool.Config.Connections.ConnectTimeout)
	}
	return true
}

// enqueue waits until b has room. All attempts together wait for connections.wait at
// most.
func (x *exchange) enqueue(b *builtBackend) {
	left := b.pool.Config.Connections.Wait - x.queueTime
	if left <= 0 {
		x.thread.tally.event("lbd_upstream_queued_requests_total", "pool", b.pool.Name(), "outcome", "full")
		x.attemptFailed(errorFull())
		return
	}
	x.setTimer(waitQueue, left)
	x.thread.enqueue(x, x.session.ShareOwner(), &x.queueEntry, b)
}

// tryConnect implements waiter.
func (x *exchange) tryConnect() bool {
	return x.backend.reserve() && x.connectReserved()
}

// reselect implements waiter.
func (x *exchange) reselect(current *view) {
	x.detachUpstream()
	x.useState(current)
	x.unprocessedAttempts++
	if !x.deferEvent(deferredEvent{kind: eventReselect}) {
		x.attempt()
	}
}

// connected continues the attempt on its connection, which is ready for a request.
func (x *exchange) connected() {
	x.wait = waitNothing // a Blocking phase may take longer than connect_timeout
	if x.deferEvent(deferredEvent{kind: eventConnected}) {
		return
	}
	x.buildUpstreamRequest()
	if x.trace != nil {
		x.propagateTrace()
	}
	x.upstreamPhases(0)
}

// sendRequest follows the Upstream phases. It sends the head, and the part of the body
// that was received so far.
func (x *exchange) sendRequest() {
	if x.chain.changesIn && !validRequestLine(&x.upstreamRequest) {
		x.abortAttempt()
		x.fail(&Error{Status: 500, Reason: lb.FilterError, Err: errRequestLine})
		return
	}
	if x.mirror != nil {
		x.mirrorHead()
	}
	x.requestSentAt = x.thread.loop.Now()
	x.requestHeadSent = true
	bodyless := x.requestComplete && len(x.requestBuffer) == 0 && len(x.trailers) == 0
	x.upstream.sendHead(&x.upstreamRequest, bodyless)
	x.waitForResponse()
	if !bodyless {
		x.sendBufferedBody()
	}
}

// checkedRequest returns the memory of the request's head if its fields need no further check, or nil: the encoder
// must check the strings of filters.
func (x *exchange) checkedRequest() []byte {
	if x.chain.changesIn {
		return nil
	}
	return x.parsed
}

// sendBufferedBody sends the part of the body that arrived before the connection was
// ready.
func (x *exchange) sendBufferedBody() {
	x.sendUpstream(x.requestBuffer)
	if !x.needsReplayBuffer() {
		x.dropRequestBuffer()
	}
	if x.requestPaused && x.upstream.buffered() < highWater {
		x.resumeRequestBody()
	}
}

// sendUpstream sends p, and after the last piece of the body the trailers.
func (x *exchange) sendUpstream(p []byte) {
	trailers := x.requestComplete && len(x.trailers) > 0
	x.upstream.sendBody(p, x.requestComplete && !trailers)
	if trailers {
		x.upstream.sendTrailers(x.trailers)
	}
}

// filterRequestBody runs the RequestBody phases on a piece of the body. end and trailers
// are those of the client; forwardRequestBody follows.
func (x *exchange) filterRequestBody(p []byte, end bool, trailers Header) {
	if x.chain.blockingIn && x.filtersRequestBody() {
		x.offloadRequestBody(p, end, trailers)
		return
	}
	var e *Error
	if len(x.chain.requestBody) > 0 {
		p, e = x.requestBodyPhases(p, end)
	}
	x.forwardRequestBody(p, end, trailers, e)
}

// forwardRequestBody sends a filtered piece of the body to the backend. It buffers the
// piece while there is no connection or a retry may need it. e is the error of a filter.
func (x *exchange) forwardRequestBody(p []byte, end bool, trailers Header, e *Error) {
	if e != nil {
		x.abortAttempt()
		x.fail(e)
		return
	}
	x.requestComplete, x.trailers = end, trailers
	if x.mirror != nil {
		x.mirrorBody(p)
	}
	if x.responseComplete {
		return // the backend needs no more of the request
	}
	if x.bufferFromStart && (!x.requestHeadSent || x.needsReplayBuffer() && len(x.requestBuffer)+len(p) <= replayLimit) {
		x.requestBuffer = x.thread.loop.Append(x.requestBuffer, p)
	} else {
		x.dropRequestBuffer()
	}
	if !x.requestHeadSent {
		if len(x.requestBuffer) >= highWater {
			x.pauseRequestBody()
		}
		return
	}
	x.sendUpstream(p)
	if x.upstream.buffered() > highWater {
		x.pauseRequestBody()
	}
	x.extendBodyDeadline(len(p))
	x.waitForResponse()
}

func (x *exchange) pauseRequestBody() {
	if !x.requestPaused && !x.requestComplete {
		x.requestPaused = true
		x.downstream.pauseBody()
	}
}

func (x *exchange) resumeRequestBody() {
	x.requestPaused = false
	x.bodyDeadline = 0
	x.downstream.resumeBody()
}

// dropRequestBuffer frees the buffered body. Later attempts cannot send it.
func (x *exchange) dropRequestBuffer() {
	if x.requestBuffer != nil {
		x.thread.loop.Recycle(x.requestBuffer[:0])
		x.requestBuffer = nil
	}
	x.bufferFromStart = false
}

// roomForFields is the initial capacity of a list of header fields. It includes room for
// the fields that filters add.
const roomForFields = 32

// newResponseH1 returns the memory for the response of an HTTP/1 backend. It replaces
// that of the previous attempt.
func (x *exchange) newResponseH1() *responseState {
	if x.responseH1 != nil {
		x.thread.responseStates.put(x.responseH1)
	}
	x.responseH1 = x.thread.responseStates.get()
	if cap(x.responseH1.parser.Fields) < roomForFields {
		x.responseH1.parser.Fields = make([]Field, 0, roomForFields)
	}
	return x.responseH1
}

// detachUpstream ends an attempt whose connection or stream has ended: it removes the attempt
// from the load of its backend. An attempt that waits leaves the queue of its backend.
func (x *exchange) detachUpstream() {
	if x.queueEntry.queue != nil {
		x.queueTime += x.queueEntry.leave("gone")
	}
	x.upstream = nil
	x.wait = waitNothing
	x.requestHeadSent = false
	if x.countedInLoad {
		x.countedInLoad = false
		b := x.backend
		b.load.end()
		if b.endpoint.key.protocol != config.HTTP1 || b.pool.Config.Connections.Requests > 0 {
			b.endpoint.wakeQueue(x.thread)
		}
	}
}

// upstreamDone ends the attempt after a complete response. The rest of the request is not
// sent.
func (x *exchange) upstreamDone() {
	x.detachUpstream()
	x.thread.loop.Disarm(&x.timer)
	x.dropRequestBuffer()
	x.responseComplete = true
}

// abortAttempt ends the attempt early, if there is one, and drops the buffered body.
func (x *exchange) abortAttempt() {
	if x.upstream != nil {
		x.observeAbandoned()
		x.upstream.abort()
	}
	x.detachUpstream()
	x.dropRequestBuffer()
}

package engine

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/l7"
)

// A filter may base its decision on the request body; see l7.Filter.ReadBody. No backend may receive a byte before that
// decision, so the exchange holds the beginning of the body until the Request phases have run.

// errorBodyTooLarge returns the error for a body above l7.Filter.MaxBody.
func errorBodyTooLarge() *l7.Error {
	return &l7.Error{Status: 413, Source: l7.FromClient, Reason: lb.BodyTooLarge}
}

// awaitBody applies the MaxBody and ReadBody settings of f, which is step k of the Request phases. It returns true if
// the request has failed or must wait for its body.
func (x *Exchange) awaitBody(f *Filter, k int) bool {
	req := x.Session.Request
	if x.body.isComplete() || x.isGRPCStream() {
		return false
	}
	if f.MaxBody > 0 {
		x.body.max = min(f.MaxBody, cmp.Or(x.body.max, f.MaxBody))
	}
	if x.body.max > 0 && max(req.Length, x.BytesIn) > x.body.max {
		return !x.afterRequestPhase(x.currentFilter, nil, errorBodyTooLarge())
	}
	if x.body.hasEnough(f.ReadBody, req.Length) {
		return false
	}
	if x.body.state != bodyHeld {
		x.body.enter(bodyHeld)
		x.askForBody()
	}
	x.step, x.turnaround = k, x.currentFilter
	x.waitForResponse()
	return true
}

// askForBody responds to Expect: 100-continue in place of the backend.
func (x *Exchange) askForBody() {
	if x.acceptsInterim(100) {
		x.Downstream.SendInterim(100, nil)
	}
	x.Session.Request.Header.Del("expect") // the client must get only one 100 (RFC 9110, section 10.1.1)
}

// isGRPCStream reports whether the request looks like a gRPC stream and goes to a pool with `protocol: grpc`. The
// proxy must not wait for the body of a gRPC stream, because the client may need a response before it sends more. The
// Content-Type alone is not proof, since any client can forge it. That is why the pool's protocol must match too.
func (x *Exchange) isGRPCStream() bool {
	req, isOther := x.Session.Request, func(s Split) bool { return s.Pool.Config.Protocol != config.GRPC }
	if req.Length >= 0 || req.Version < l7.HTTP20 || !grpc.IsNative(req) {
		return false
	}
	if p := x.Pool(); p != nil {
		return !isOther(Split{Pool: p})
	}
	return len(x.Route.Splits) > 0 && !slices.ContainsFunc(x.Route.Splits, isOther)
}

// holdBody stores a piece of the body. If a Request phase was waiting for this piece, the phases continue.
func (x *Exchange) holdBody(p []byte, end bool, trailers l7.Header) {
	x.body.add(x.Thread.Loop, p)
	x.body.ended, x.body.trailers = end, trailers
	if end && len(trailers) == 0 {
		x.Session.Request.Length = x.BytesIn
	}
	switch {
	case x.wait != waitRequestBody:
	case x.Thread.Engine.Memory.Rejects(x.Session.Client()):
		x.preempt(lb.MemoryLimit)
	default:
		x.extendBodyDeadline(len(p))
		x.stopTimer()
		x.turnaround = len(x.chain.Filters)
		x.requestPhases(x.step)
	}
}

// releaseBody runs after the Request phases. It passes the held bytes through the RequestBody phases and then calls
// dispatch.
func (x *Exchange) releaseBody() {
	serial := x.Serial
	x.body.release(x.Thread.Loop, x.filterRequestBody)
	if x.Serial == serial && x.Failure == nil {
		x.proceed((*Exchange).dispatch)
	}
}

// RequestComplete reports whether the whole request has arrived, and no part of it waits for a filter or in a spool.
func (x *Exchange) RequestComplete() bool { return x.body.isComplete() }

// Body implements Session.Body.
func (x *filterView) Body() ([]byte, bool) {
	return (*Exchange)(x).heldPrefix(&x.chain.Filters[x.currentFilter])
}

// heldPrefix returns the part of the body that f has asked for, and whether that is the whole body.
func (x *Exchange) heldPrefix(f *Filter) ([]byte, bool) {
	if x.body.state != bodyHeld {
		return nil, x.BytesIn == 0 && x.body.isComplete()
	}
	return x.body.prefix(f.ReadBody)
}

// An HTTP/1 client's FIN arrives behind its body. If the proxy stopped reading the body of a waiting request, it would
// not notice that the client has left, and the abandoned write could later overwrite a newer one. So the proxy reads
// ahead, as far as the client's share of the memory allows.

// limitUnsentBody runs after a piece of the body was buffered for want of a connection. Beyond its client's share, a
// request that waits for a restart fails. One that waits for a full backend is only paused, because such waits are
// routine and mostly short.
func (x *Exchange) limitUnsentBody() {
	if x.queueing.awaitsRestart() && !x.body.reserve(&x.Thread.Engine.Memory, x.client) {
		x.preempt(lb.MemoryLimit)
	} else if !x.mayBufferMore() {
		x.pauseRequestBody()
	}
}

// mayBufferMore reports whether to read more of a body that cannot be sent yet.
func (x *Exchange) mayBufferMore() bool {
	if len(x.body.data) < HighWater || x.queueing.awaitsRestart() || x.body.state == bodyHeld || x.body.state == bodyCollecting {
		return true
	}
	hidesFIN := x.queued != nil && x.Session.Request.Version < l7.HTTP20
	return hidesFIN && x.body.reserve(&x.Thread.Engine.Memory, x.client)
}

// deferRequestBody keeps a piece of the body until the request's wait is over.
func (x *Exchange) deferRequestBody(p []byte, end bool) {
	x.suspension.deferEvent(deferredEvent{kind: eventRequestBody, data: p, end: end})
	x.body.deferred += len(p)
	if !end {
		x.limitDeferredBody()
	}
}

// limitDeferredBody pauses or resumes the client of a suspended request.
func (x *Exchange) limitDeferredBody() {
	if !x.mayDeferMore() {
		x.pauseRequestBody()
	} else if x.body.paused {
		x.resumeClient()
	}
}

// mayDeferMore reports whether a suspended request reads on. Once the head has been sent, little room is needed: the FIN
// only has to be seen before the last piece leaves its filter.
func (x *Exchange) mayDeferMore() bool {
	switch {
	case !x.suspension.readsAhead || x.body.spool != nil:
		return false
	case x.requestHeadSent:
		return x.Upstream != nil && x.Upstream.Buffered()+x.body.deferred < HighWater
	}
	return x.body.reserve(&x.Thread.Engine.Memory, x.client)
}

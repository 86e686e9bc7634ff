package engine

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// A filter may base its decision on the request body; see l7.Filter.ReadBody. No backend may receive a byte before that
// decision, so the exchange holds the beginning of the body until the Request phases have run.

// heldBody holds body bytes exactly as the client sent them. They stay unfiltered until all Request phases have run,
// because any of those phases may call SkipBody. A nil *heldBody means that no filter has waited for the body.
type heldBody struct {
	data     []byte // borrowed from the loop's buffer pool
	trailers l7.Header
	end      bool
	released bool
	size     int // len(data) at the time of Release
}

// isCollecting reports whether b is still collecting, so that the next piece must be added to it.
func (b *heldBody) isCollecting() bool { return b != nil && !b.released }

// Add stores a piece. end and trailers are as received from the client.
func (b *heldBody) Add(l *loop.Loop, p []byte, end bool, trailers l7.Header) {
	b.data, b.end, b.trailers = l.Append(b.data, p), end, trailers
}

// hasEnough reports whether enough of the body has arrived for a filter that reads n bytes. length is the declared body
// length, or -1 if it is unknown.
//
// The filter must be told whether its n bytes are the whole body. So if the length is unknown, hasEnough waits for one
// more byte or for the end of the body.
func (b *heldBody) hasEnough(n, length int64) bool {
	if b == nil {
		return n <= 0
	}
	have := int64(len(b.data))
	return n <= 0 || b.end || have > n || have == n && length > n
}

// prefix returns at most n bytes, and whether they are the whole body.
func (b *heldBody) prefix(n int64) (p []byte, complete bool) {
	size := int(min(int64(len(b.data)), max(0, n)))
	return b.data[:size:size], b.end && size == len(b.data)
}

// Release passes the held bytes to next, which must not keep them. Afterwards b collects no more pieces.
func (b *heldBody) Release(l *loop.Loop, next func(p []byte, end bool, trailers l7.Header)) {
	data := b.data
	b.data, b.released, b.size = nil, true, len(data)
	next(data, b.end, b.trailers)
	l.Recycle(data[:0])
}

// Released returns how many bytes Release has passed on.
func (b *heldBody) Released() int {
	if b == nil {
		return 0
	}
	return b.size
}

// memory returns the bytes that b occupies.
func (b *heldBody) memory() int { return cap(b.data) }

// errorBodyTooLarge returns the error for a body above l7.Filter.MaxBody.
func errorBodyTooLarge() *l7.Error {
	return &l7.Error{Status: 413, Source: l7.FromClient, Reason: lb.BodyTooLarge}
}

// awaitBody applies the MaxBody and ReadBody settings of f, which is step k of the Request phases. It returns true if
// the request has failed or must wait for its body.
func (x *Exchange) awaitBody(f *Filter, k int) bool {
	req := x.Session.Request
	if x.RequestComplete || x.isGRPCStream() {
		return false
	}
	if f.MaxBody > 0 {
		x.maxBody = min(f.MaxBody, cmp.Or(x.maxBody, f.MaxBody))
	}
	if x.maxBody > 0 && max(req.Length, x.BytesIn) > x.maxBody {
		return !x.afterRequestPhase(x.currentFilter, nil, errorBodyTooLarge())
	}
	if x.body.hasEnough(f.ReadBody, req.Length) {
		return false
	}
	if x.body == nil {
		x.body = new(heldBody)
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
	x.body.Add(x.Thread.Loop, p, end, trailers)
	if end && len(trailers) == 0 {
		x.Session.Request.Length = x.BytesIn
	}
	switch {
	case x.wait != waitRequestBody:
	case x.Thread.Engine.Memory.Rejects(x.Session.Client()):
		x.preempt(lb.MemoryLimit)
	default:
		x.extendBodyDeadline(len(p))
		x.Thread.Loop.Disarm(&x.Timer)
		x.wait, x.turnaround = waitNothing, len(x.chain.Filters)
		x.requestPhases(x.step)
	}
}

// releaseBody runs after the Request phases. It passes the held bytes through the RequestBody phases and then calls
// dispatch.
func (x *Exchange) releaseBody() {
	serial := x.Serial
	x.bodyDeadline = 0
	x.body.Release(x.Thread.Loop, x.filterRequestBody)
	if x.Serial == serial && x.Failure == nil && !x.suspension.deferEvent(deferredEvent{kind: eventDispatch}) {
		x.dispatch()
	}
}

// replayLimit returns the longest body that a retry can send again, in bytes.
func (x *Exchange) replayLimit() int { return max(ReplayLimit, x.body.Released()) }

// Body implements Session.Body.
func (x *filterView) Body() ([]byte, bool) {
	return (*Exchange)(x).heldPrefix(&x.chain.Filters[x.currentFilter])
}

// heldPrefix returns the part of the body that f has asked for, and whether that is the whole body.
func (x *Exchange) heldPrefix(f *Filter) ([]byte, bool) {
	if !x.body.isCollecting() {
		return nil, x.BytesIn == 0 && x.RequestComplete
	}
	return x.body.prefix(f.ReadBody)
}

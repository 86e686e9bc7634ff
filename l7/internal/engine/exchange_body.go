package engine

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/grpc"
)

// heldBody is the beginning of a request's body, read for Filter.ReadBody. It stays unfiltered until all Request
// phases have run, because each of them may call SkipBody.
type heldBody struct {
	data     []byte
	trailers l7.Header
	end      bool
	released bool // to the RequestBody phases
	size     int  // of data at that time
}

// awaitBody applies MaxBody and ReadBody of the filter at place k of the Request phases. It reports whether the
// request has failed, or waits for its body.
func (x *Exchange) awaitBody(f *Filter, k int) bool {
	req := x.Session.Request
	if x.RequestComplete || x.isCallStream() {
		return false
	}
	if f.MaxBody > 0 {
		x.maxBody = min(f.MaxBody, cmp.Or(x.maxBody, f.MaxBody))
	}
	if x.maxBody > 0 && max(req.Length, x.BytesIn) > x.maxBody {
		return !x.afterRequestPhase(x.currentFilter, nil, errorTooLarge())
	}
	// A body of unknown length may end at the limit, and is then complete.
	if x.body != nil && x.body.end || f.ReadBody <= 0 || x.BytesIn > f.ReadBody || x.BytesIn == f.ReadBody && req.Length > f.ReadBody {
		return false
	}
	if x.body == nil {
		if x.body = new(heldBody); x.acceptsInterim(100) {
			x.Downstream.SendInterim(100, nil)
		}
		req.Header.Del("expect") // RFC 9110, section 10.1.1: the client gets one 100
	}
	x.step, x.turnaround = k, x.currentFilter
	x.waitForResponse()
	return true
}

func errorTooLarge() *l7.Error {
	return &l7.Error{Status: 413, Source: l7.FromClient, Reason: lb.BodyTooLarge}
}

// isCallStream reports whether the request may be a gRPC stream, whose client waits for responses and sends without
// end. As in allowsSilence, the Content-Type alone is no proof.
func (x *Exchange) isCallStream() bool {
	req, isOther := x.Session.Request, func(s Split) bool { return s.Pool.Config.Protocol != config.GRPC }
	return req.Length < 0 && req.Version >= l7.HTTP20 && grpc.IsNative(req) &&
		(x.allowsSilence() || x.Pool() == nil && len(x.Route.Splits) > 0 && !slices.ContainsFunc(x.Route.Splits, isOther))
}

// holdBody stores a piece of the body. The Request phases continue if one of them waits for it.
func (x *Exchange) holdBody(p []byte, end bool, trailers l7.Header) {
	b, req := x.body, x.Session.Request
	b.data, b.end, b.trailers = x.Thread.Loop.Append(b.data, p), end, trailers
	if end && len(trailers) == 0 {
		req.Length = x.BytesIn
	}
	switch {
	case x.wait != waitRequestBody:
	case x.Thread.Engine.Memory.Rejects(x.Session.Client()):
		x.displace(lb.MemoryLimit)
	default:
		x.extendBodyDeadline(len(p))
		x.Thread.Loop.Disarm(&x.Timer)
		x.wait, x.turnaround = waitNothing, len(x.chain.Filters)
		x.requestPhases(x.step)
	}
}

// releaseBody follows the Request phases. It passes the held bytes through the RequestBody phases. dispatch follows.
func (x *Exchange) releaseBody() {
	b, serial, loop := x.body, x.Serial, x.Thread.Loop
	data := b.data
	b.data, b.released, b.size, x.bodyDeadline = nil, true, len(data), 0
	x.filterRequestBody(data, b.end, b.trailers)
	loop.Recycle(data[:0])
	if x.Serial == serial && x.Failure == nil && !x.deferEvent(deferredEvent{kind: eventDispatch}) {
		x.dispatch()
	}
}

// replayLimit returns the longest body that a retry can send again, in bytes.
func (x *Exchange) replayLimit() int {
	if x.body == nil {
		return ReplayLimit
	}
	return max(ReplayLimit, x.body.size)
}

// Body implements Session.Body.
func (x *filterView) Body() ([]byte, bool) {
	b := x.body
	if b == nil || b.released {
		return nil, x.RequestComplete && x.BytesIn == 0
	}
	n := min(int64(len(b.data)), max(0, x.chain.Filters[x.currentFilter].ReadBody))
	return b.data[:n:n], b.end && n == x.BytesIn
}

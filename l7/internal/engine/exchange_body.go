package engine

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/grpc"
)

// awaitBody applies MaxBody and ReadBody of the filter at place k of the Request phases. It reports whether the
// request has failed, or waits for its body.
func (x *Exchange) awaitBody(f *Filter, k int) bool {
	req := x.Session.Request
	if x.RequestComplete || x.isCallTo(config.GRPC) {
		return false
	}
	if f.MaxBody > 0 {
		x.maxBody = min(f.MaxBody, cmp.Or(x.maxBody, f.MaxBody))
	}
	if x.maxBody > 0 && max(req.Length, x.BytesIn) > x.maxBody {
		return !x.afterRequestPhase(x.currentFilter, nil, ErrorBodyTooLarge())
	}
	if onlyBuffers := f.Request == nil && f.Subrequest == nil && f.Stage == nil; x.body.Has(f.ReadBody, req.Length) ||
		onlyBuffers && x.isCallTo(config.HTTP2, config.GRPC) { // a client that lies evades no check
		return false
	}
	if x.body == nil {
		x.body = &HeldBody{Owner: x.censusClient()}
		if x.acceptsInterim(100) {
			x.Downstream.SendInterim(100, nil)
		}
		req.Header.Del("expect") // RFC 9110, section 10.1.1: the client gets one 100
	}
	x.step, x.turnaround = k, x.currentFilter
	x.waitForResponse()
	return true
}

// isCallTo reports whether the request may be a gRPC stream, whose client waits for responses and sends without end, and
// goes to a pool with one of these protocols. As in allowsSilence, the Content-Type alone is no proof.
func (x *Exchange) isCallTo(protocols ...config.PoolProtocol) bool {
	req, isOther := x.Session.Request, func(s Split) bool { return !slices.Contains(protocols, s.Pool.Config.Protocol) }
	if req.Length >= 0 || req.Version < l7.HTTP20 || !grpc.IsNative(req) {
		return false
	}
	if p := x.Pool(); p != nil {
		return !isOther(Split{Pool: p})
	}
	return len(x.Route.Splits) > 0 && !slices.ContainsFunc(x.Route.Splits, isOther)
}

// holdBody stores a piece of the body. The Request phases continue if one of them waits for it.
func (x *Exchange) holdBody(p []byte, end bool, trailers l7.Header) {
	if x.body.Add(x.Thread.Loop, p, end, trailers); end && len(trailers) == 0 {
		x.Session.Request.Length = x.BytesIn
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
	if !x.body.Holds() {
		return nil, x.RequestComplete && x.BytesIn == 0
	}
	return x.body.Prefix(x.chain.Filters[x.currentFilter].ReadBody)
}

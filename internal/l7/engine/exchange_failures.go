package engine

import (
	"fmt"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// recordFailure counts a failed request for `lbctl status` and lists it for `lbctl why`. Other requests are ignored.
func (x *Exchange) recordFailure(o *telemetry.Record) {
	x.describeAttempts(o)
	cause, failed := o.Cause()
	if failed {
		x.Thread.Tally.Failed(x.Route.configured(), cause)
	}
	switch hasLeft := o.Reason == lb.ClientAbort; {
	case hasLeft && x.queueing.abandonedAfter() > 0:
		cause.Reason = lb.Overload
		o.Err = fmt.Errorf("the client gave up after %v in the pool's queue", x.queueing.abandonedAfter().Round(time.Millisecond))
	case hasLeft && failed:
		o.Err = fmt.Errorf("the client gave up after lbd had waited %v for the backend", o.Stall.Round(time.Millisecond))
	case failed:
	case wasCut(o):
		cause.Rejected = o.Source == l7.FromClient
	default:
		return
	}
	if x.rejectedByServer && IsMalformed(cause.Reason) { // the server has already listed it, along with its first bytes
		return
	}
	entry := x.failedRequest(cause)
	if cause.GRPC != 0 && cause.Reason == "" {
		entry.Error = x.callMessage()
	}
	x.Thread.FailedRequests.Add(x.Route.configured(), &entry, o.Err)
}

// noteStall runs when the client leaves, and records how long lbd had been waiting for the backend. Streams may be silent
// for any time, so they never stall. A stalled body also counts as a failure of its backend, but does not eject it.
func (x *Exchange) noteStall() {
	now := x.Thread.Loop.Now()
	switch {
	case x.waitsForClient(), x.Session.Pool == nil && x.handler == nil:
	case !x.response.hasBegun():
		if !x.isPatientCall() && !strings.Contains(x.Session.Request.Header.Get("accept"), eventStream) {
			x.stall = now - max(x.StartedAt, x.uploadedAt)
		}
	case x.hasLength && x.wait == waitResponseBody && !x.responseComplete && x.body.isComplete():
		x.stall = now - x.bodyAwaitedAt
		if b := x.load.backend; b != nil && x.stall >= telemetry.MinBodyStall && x.load.result < balance.Failed {
			b.Load.Failures.Add(lb.UpstreamTimeout)
		}
	}
}

// wasCut reports whether lbd has ended a transfer because of a timeout, a limit or a drain. Its status may be 200, so it is
// listed even if it does not count as a failure.
func wasCut(o *telemetry.Record) bool {
	switch o.Reason {
	case lb.ClientTimeout, lb.SlowClient, lb.UpstreamTimeout, lb.Overload, lb.MemoryLimit, lb.ConnectionLimit, lb.NoDescriptors,
		lb.BackendDisabled:
		return o.Status != 0 || o.Pool != ""
	}
	return false
}

// IsMalformed reports whether a reason means that the request violates HTTP.
func IsMalformed(reason lb.Reason) bool {
	switch reason {
	case lb.BadRequest, lb.BadFraming, lb.HeadTooLarge, lb.URITooLong, lb.MethodRejected, lb.VersionRejected,
		lb.NotImplemented, lb.ExpectRejected:
		return true
	}
	return false
}

// recordRetry adds an attempt that is about to be retried to the list of failed requests. The attempt's error appears
// nowhere else, not even in the access log.
func (x *Exchange) recordRetry(e *l7.Error) {
	if x.Backend == nil || x.isRoutine(e) {
		return
	}
	entry := x.failedRequest(stats.Cause{Pool: x.Backend.Pool.Name, Backend: x.Backend.Address, Status: e.Status, Reason: e.Reason})
	entry.Retried = true
	x.Thread.FailedRequests.Add(x.Route.configured(), &entry, explained(e.Err, e.Reason))
}

// RecordConnection counts and logs a connection that carries no requests. A failed connection is also added to the list
// of failures.
func (t *Thread) RecordConnection(o *telemetry.Record) {
	o.Err = explained(o.Err, o.Reason)
	if cause, failed := o.Cause(); failed || wasCut(o) {
		cause.Rejected = cause.Pool == "" // without a pool, lbd itself turned the connection away
		t.FailedRequests.Add(nil, &stats.FailedRequest{Time: t.Loop.Time(), Listener: o.Listener, Client: o.Client, Cause: cause}, o.Err)
	}
	t.Tally.Request(o)
	t.Engine.clientAttempts.Count(&t.Tally, stats.Place{Kind: stats.ConnectionAttempts, Listener: o.Listener}, o.Client.Addr(), o, t.Loop.Time())
	if log := t.Engine.Access; log != nil {
		log.Write(t.Index, o)
	}
}

func (x *Exchange) failedRequest(cause stats.Cause) stats.FailedRequest {
	req := x.Session.Request
	client := req.Client
	if x.client.IsValid() && x.client != client.Addr().Unmap() {
		client = netip.AddrPortFrom(x.client, 0)
	}
	return stats.FailedRequest{
		Time: x.Thread.Loop.Time(), Listener: req.Listener, Client: client, Method: req.Method,
		Host: req.Host, Path: req.Target, Cause: cause,
	}
}

// configured returns r's configuration, or nil if r is nil or stands for no route; see Common.Unrouted.
func (r *Route) configured() *config.Route {
	if r == nil || r.rule == nil {
		return nil
	}
	return r.Config
}

// callMessage returns the decoded grpc-message.
func (x *Exchange) callMessage() string {
	message := x.Session.Trailer.Get("grpc-message")
	if message == "" && x.Session.Response != nil {
		message = x.Session.Response.Header.Get("grpc-message")
	}
	if decoded, err := url.PathUnescape(message); err == nil {
		return decoded
	}
	return message
}

package engine

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// waitKind names what an exchange expects from its client or its upstream while its timer is armed. For anything else,
// see Wait.
type waitKind uint8

const (
	waitNothing      waitKind = iota
	waitConnection            // a connection to the backend
	waitRequestBody           // the next piece of the request's body
	waitResponseHead          // the response's head
	waitFirstByte             // the first byte of the response's body, while the head is delayed
	waitResponseBody          // the next piece of the response's body
	waitTunnel                // a byte in either direction of a tunnel
	waitResponder             // a stage's response; see Await
	waitFolder                // the response of a Folder
)

// setTimer records that the exchange is waiting for the event w, and arms the timer. The timer fires after d, or at the
// exchange's deadline if that comes first.
func (x *Exchange) setTimer(w waitKind, d time.Duration) {
	x.wait = w
	if x.Deadline > 0 {
		d = min(d, max(0, x.Deadline-x.Thread.Loop.Now()))
	}
	x.Thread.Loop.Set(&x.Timer, d, x)
}

func (x *Exchange) stopTimer() {
	x.wait = waitNothing
	x.Thread.Loop.Disarm(&x.Timer)
}

// waitForResponse runs after a piece of the request was sent. It sets the timer for the next expected event, which is
// either another piece of the request or the response.
func (x *Exchange) waitForResponse() {
	x.noteRequestProgress()
	switch {
	case x.Session.Response != nil:
		x.RestartTimer()
	case x.body.isComplete():
		wait, extra := x.responseTimeouts()
		x.extraWait = extra
		x.setTimer(waitResponseHead, wait)
	default:
		if x.body.deadline == 0 {
			x.body.deadline = x.Thread.Loop.Now() + x.requestIdleTimeout()
		}
		x.setTimer(waitRequestBody, x.body.deadline-x.Thread.Loop.Now())
	}
}

// allowsSilence reports whether the client and the backend may pause for a long time, as in a gRPC stream. This depends
// on the pool's protocol rather than on the Content-Type, which any client can forge.
func (x *Exchange) allowsSilence() bool {
	var p *Pool
	if x.handler != nil {
		p = x.handler.caller.pool
	} else {
		p = x.Pool()
	}
	return p != nil && p.Config.Protocol == config.GRPC
}

// isPatientCall reports whether the request is a gRPC call that may be quiet for timeout.tunnel even before its response
// begins. A unary call looks like a watch without a first event, so it waits as long, unless it has a deadline.
func (x *Exchange) isPatientCall() bool {
	return x.allowsSilence() && x.Timeout.DefaultRequest && x.Session.Request.Method == "POST" && x.hasClient()
}

// requestTimeout returns timeout.request, or for a patient call timeout.tunnel if that is longer.
func (x *Exchange) requestTimeout() time.Duration {
	if x.isPatientCall() {
		return max(x.Timeout.Request, x.Timeout.Tunnel)
	}
	return x.Timeout.Request
}

// requestIdleTimeout returns the longest pause allowed between pieces of the request body. Normally that is
// timeout.idle. But a gRPC client, or a client that expects a 100, may be waiting for the backend before it sends more.
// Such a client gets as much time as the backend, if that is longer.
func (x *Exchange) requestIdleTimeout() time.Duration {
	t, req := &x.Timeout, x.Session.Request
	switch {
	case x.allowsSilence() && x.requestHeadSent:
		return max(t.Idle, x.requestTimeout())
	case x.allowsSilence(), x.BytesIn == 0 && !x.interimSent && req.Header.Has("expect"):
		return max(t.Idle, t.Request)
	}
	return t.Idle
}

// shedIfQuiet ends a patient call that has had no response, if the proxy is short of connections, memory or descriptors.
// Its sender may then pause only for timeout.request, and its backend for streamSilence. A stream whose response has
// begun is left to the usage scan, like a tunnel, because its client would open it again at once.
func (x *Exchange) shedIfQuiet() (ended bool) {
	var limit time.Duration
	switch {
	case x.Finished, x.suspension != nil, !x.requestHeadSent:
		return false
	case x.wait == waitRequestBody && !x.body.isPaused():
		limit = max(x.Timeout.Idle, x.Timeout.Request)
	case x.wait == waitResponseHead:
		limit = streamSilence
	default:
		return false
	}
	if x.Thread.Loop.Now()-max(x.progressAt, x.requestSentAt) < limit || !x.isPatientCall() {
		return false
	}
	short := x.shortage()
	if short != nil {
		x.preempt(short.Reason)
	}
	return short != nil
}

// extendBodyDeadline runs after n bytes of the request's body have arrived. A gRPC stream has no minimum rate.
func (x *Exchange) extendBodyDeadline(n int) {
	rate := int64(x.View.Config.Limits.BodyRate)
	if x.allowsSilence() {
		rate = 0
	}
	x.body.extendDeadline(x.Thread.Loop.Now(), x.requestIdleTimeout(), n, rate)
}

// waitForBody sets the timer for the next piece of the response's body.
func (x *Exchange) waitForBody() {
	x.bodyAwaitedAt = x.Thread.Loop.Now()
	x.setTimer(waitResponseBody, x.responseIdleTimeout())
}

// responseIdleTimeout is the longest pause allowed between pieces of the response body. A gRPC stream may pause for
// timeout.tunnel. Any other stream may pause for streamSilence, unless the route sets timeout.idle.
func (x *Exchange) responseIdleTimeout() time.Duration {
	t := &x.Timeout
	if x.allowsSilence() {
		return max(t.Idle, t.Tunnel)
	}
	if t.DefaultIdle && x.isStream() {
		return streamSilence
	}
	return t.Idle
}

// RestartTimer restarts the idle timeout after bytes have passed in the response or the tunnel.
func (x *Exchange) RestartTimer() {
	t := &x.Timeout
	switch x.wait {
	case waitResponseBody:
		x.waitForBody()
	case waitTunnel:
		x.setTimer(waitTunnel, t.Tunnel)
	}
}

// suspendedRecheck is how long a timeout is postponed, each time, while a filter phase is still running off the loop.
const suspendedRecheck = 50 * time.Millisecond

// pastDeadline reports whether timeout.total or the client's own deadline has passed.
func (x *Exchange) pastDeadline() bool { return x.Deadline > 0 && x.Thread.Loop.Now() >= x.Deadline }

// isDialQueued reports whether the attempt's connection is still in the event loop's queue of connections to dial.
func (x *Exchange) isDialQueued() bool {
	switch up := x.Upstream.(type) {
	case *ClientH1:
		return up.Conn.IsDialQueued()
	case *RequestH2:
		return up.Client.socket.IsDialQueued()
	}
	return false
}

// Expired handles the timeout of x.wait.
func (x *Exchange) Expired(*loop.Timer) {
	late := x.pastDeadline()
	if x.suspension != nil && (late || x.wait != waitConnection) {
		// Postpone the timeout until the running phase has returned. The phase has a timeout of its own.
		x.Thread.Loop.Set(&x.Timer, suspendedRecheck, x)
		return
	}
	if late {
		x.deadlineExceeded()
		return
	}
	switch x.wait {
	case waitConnection:
		x.failAttempt(httpmsg.ConnectTimeoutError(x.isDialQueued()))
	case waitRequestBody:
		x.requestBodyTimedOut()
	case waitResponseHead:
		x.responseTimedOut()
	case waitFirstByte:
		x.sendDelayedHead(false)
	case waitResponseBody:
		x.responseBodyTimedOut()
	case waitTunnel:
		x.tunnelTimedOut()
	case waitFolder:
		x.failAttempt(&l7.Error{Status: 503, Reason: lb.FolderError, Err: errFolderHangs})
	case waitResponder:
		x.Responder.TimedOut()
	}
}

// deadlineExceeded ends the exchange at its deadline. The error blames whichever side the exchange was waiting for.
func (x *Exchange) deadlineExceeded() {
	e := &l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true}
	if x.responsePaused || x.wait == waitRequestBody && !x.body.isPaused() {
		e = &l7.Error{Status: 408, Source: l7.FromClient, Reason: lb.ClientTimeout}
	}
	e.Err = TimeoutError("the end of the response", "timeout.total", x.Timeout.Total)
	d := x.Deadline - x.StartedAt
	if d < x.Timeout.Total && x.Session.Request.Header.Has("grpc-timeout") {
		e.Err = errClientDeadline
	}
	x.chargeShortDeadline()
	x.abortAttempt()
	x.Fail(e)
}

// chargeShortDeadline applies the rule of shortDeadline.
func (x *Exchange) chargeShortDeadline() {
	if d := x.Deadline - x.StartedAt; x.pastDeadline() && d < shortDeadline && d < x.Timeout.Total {
		x.abandon()
		if d < h2.Hasty {
			x.Downstream.CountAsReset()
		}
	}
}

// If a client sets a deadline shorter than shortDeadline and it expires, the request counts as cancelled by the client.
// Without this rule, a client could keep backends busy at little cost by sending many such requests.
const shortDeadline = time.Second

// partitionGrace is long enough for a 30 s network partition, plus the 30 s that TCP may then wait before it
// retransmits.
const partitionGrace = time.Minute

// ExcusesSilence reports whether clients with overdue requests get more time. It returns true during the first minute
// of a network partition. A client may then only seem silent, because its packets arrive at another node that cannot
// forward them here.
func (t *Thread) ExcusesSilence() bool { return int64(t.Loop.Now()) < t.Engine.graceUntil.Load() }

// requestBodyTimedOut responds with 408, unless the proxy itself has paused the client.
func (x *Exchange) requestBodyTimedOut() {
	justResumed := x.body.deadline == 0
	if x.body.isPaused() || justResumed || x.Thread.ExcusesSilence() {
		x.body.deadline = 0
		x.waitForResponse()
		return
	}
	e := &l7.Error{Status: 408, Source: l7.FromClient, Reason: lb.ClientTimeout}
	key, after := "timeout.idle", x.requestIdleTimeout()
	switch {
	case after > max(x.Timeout.Idle, x.Timeout.Request):
		key = "timeout.tunnel"
	case after > x.Timeout.Idle:
		key = "timeout.request"
	}
	e.Err = TimeoutError("the request's body", key, after)
	if x.body.tooSlow {
		e.Reason, e.Err = lb.SlowClient, loop.ErrSlow
	}
	x.abortAttempt()
	x.Fail(e)
}

// responseBodyTimedOut ends the attempt, unless the proxy itself has paused the backend.
// The client's connection has its own timeout for a client that does not read.
func (x *Exchange) responseBodyTimedOut() {
	if x.responsePaused {
		x.RestartTimer()
		return
	}
	key, after := "timeout.idle", x.responseIdleTimeout()
	if x.allowsSilence() && after > x.Timeout.Idle {
		key = "timeout.tunnel"
	}
	err := TimeoutError("the response's body", key, after)
	x.failAttempt(&l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true, Err: err})
}

// streamSilence is how long a streaming backend may stay silent by default, both before the response head and between
// pieces of the body. A route overrides it by setting timeout.request or timeout.idle. The value matches the timeout in
// the usual client libraries for AI model servers.
const streamSilence = 10 * time.Minute

const eventStream = "text/event-stream"

// isStream reports whether the response should be treated as a stream. Any response of unknown length may be a stream,
// because AI model servers also stream JSON and plain text. The rule is stricter for a cache fetch, which other
// requests may be waiting for: there, only an event stream counts.
func (x *Exchange) isStream() bool {
	res := x.Session.Response
	if res == nil || res.Length >= 0 {
		return false
	}
	return x.hasClient() || x.kind == KindFetch && strings.HasPrefix(res.Header.Get("content-type"), eventStream)
}

// hasClient reports whether a client is waiting for the response. Such a request is cancelled when the client leaves.
func (x *Exchange) hasClient() bool {
	return x.kind == KindClient || x.internal != nil && x.internal.HasClient()
}

// streamWait returns how much longer to wait for the response head once the default timeout.request has expired. Two
// kinds of request get extra time:
//   - a POST, because an AI model server responds only after its computation
//   - a request for an event stream, because many servers send the head with the first event
//
// Other requests are better served by a retry.
func (x *Exchange) streamWait() time.Duration {
	if !x.mayRespondLate() || !x.Timeout.DefaultRequest || x.isPatientCall() {
		return 0
	}
	return max(0, x.requestSentAt+streamSilence-x.Thread.Loop.Now())
}

// longestResponseWait returns how long the request waits for a response head in all, including streamWait.
func (x *Exchange) longestResponseWait() time.Duration {
	if x.Timeout.DefaultRequest && x.mayRespondLate() && !x.isPatientCall() {
		return streamSilence
	}
	return x.requestTimeout()
}

func (x *Exchange) mayRespondLate() bool {
	req := x.Session.Request
	mayBeSlow := req.Method == "POST" && !x.isIdempotent() || strings.Contains(req.Header.Get("accept"), eventStream)
	return mayBeSlow && x.hasClient()
}

package engine

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// waitKind is the event that the timer of an exchange limits.
type waitKind uint8

const (
	waitNothing      waitKind = iota
	waitConnection            // a connection to the backend
	waitQueue                 // room at a full backend
	waitRequestBody           // the next piece of the request's body
	waitResponseHead          // the response's head
	waitFirstByte             // the first byte of the response's body, while the head is delayed
	waitResponseBody          // the next piece of the response's body
	waitTunnel                // a byte in either direction of a tunnel
	waitResponder             // the response of a stage, see Await
	waitPace                  // the end of a pause, see Pacer
	waitDelay                 // the end of Session.Delay
)

// setTimer limits the wait for w to d, or to the deadline if that is earlier.
func (x *Exchange) setTimer(w waitKind, d time.Duration) {
	x.wait = w
	if x.Deadline > 0 {
		d = min(d, max(0, x.Deadline-x.Thread.Loop.Now()))
	}
	x.Thread.Loop.Set(&x.Timer, d, x)
}

// waitForResponse sets the timer for the next event after a piece of the request was sent:
// another piece, or the response.
func (x *Exchange) waitForResponse() {
	x.noteRequestProgress()
	switch {
	case x.Session.Response != nil:
		x.RestartTimer()
	case x.RequestComplete:
		wait, extra := x.responseTimeouts()
		x.extraWait = extra
		x.setTimer(waitResponseHead, wait)
	default:
		if x.bodyDeadline == 0 {
			x.bodyDeadline = x.Thread.Loop.Now() + x.requestIdleTimeout()
		}
		x.setTimer(waitRequestBody, x.bodyDeadline-x.Thread.Loop.Now())
	}
}

// allowsSilence reports whether client and backend may pause for long, as in a gRPC stream.
// The protocol of the pool decides it, because a client can send any Content-Type.
func (x *Exchange) allowsSilence() bool {
	return x.Pool() != nil && x.Pool().Config.Protocol == config.GRPC
}

// requestIdleTimeout is the longest pause between pieces of the request's body. Some
// clients wait for a part of the response before they send more: gRPC clients with a
// streaming call, and clients that expect a 100.
func (x *Exchange) requestIdleTimeout() time.Duration {
	t, req := &x.Timeout, x.Session.Request
	if x.allowsSilence() || x.BytesIn == 0 && !x.interimSent && req.Header.Has("expect") {
		return max(t.Idle, t.Request)
	}
	return t.Idle
}

// extendBodyDeadline moves bodyDeadline after n bytes of the request's body. They extend
// it by the time that they take at limits.body_rate, up to timeout.idle from now. A gRPC
// stream has no minimum rate.
func (x *Exchange) extendBodyDeadline(n int) {
	now, idle := x.Thread.Loop.Now(), x.requestIdleTimeout()
	due := now + idle
	if rate := x.View.Config.Limits.BodyRate; rate > 0 && x.bodyDeadline > 0 && !x.allowsSilence() {
		due = min(due, x.bodyDeadline+time.Duration(n)*time.Second/time.Duration(rate))
	}
	x.bodyDeadline, x.bodyTooSlow = due, due < now+idle
}

// waitForBody sets the timer for the next piece of the response's body.
func (x *Exchange) waitForBody() { x.setTimer(waitResponseBody, x.responseIdleTimeout()) }

// responseIdleTimeout is the longest pause between pieces of the response's body. A gRPC
// stream may pause for timeout.tunnel, and another stream by default for streamSilence.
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

// RestartTimer restarts an idle timeout after a byte of the response or tunnel.
func (x *Exchange) RestartTimer() {
	t := &x.Timeout
	switch x.wait {
	case waitResponseBody:
		x.setTimer(waitResponseBody, x.responseIdleTimeout())
	case waitTunnel:
		x.setTimer(waitTunnel, t.Tunnel)
	}
}

// suspendedRecheck is the interval at which an expired timer checks whether the phase off
// the loop has returned.
const suspendedRecheck = 50 * time.Millisecond

// pastDeadline reports whether timeout.total or the client's own deadline has passed.
func (x *Exchange) pastDeadline() bool { return x.Deadline > 0 && x.Thread.Loop.Now() >= x.Deadline }

// Expired handles the timeout of x.wait.
func (x *Exchange) Expired(*loop.Timer) {
	switch x.wait {
	case waitPace:
		x.endPause()
		return
	case waitDelay:
		x.endDelay()
		return
	}
	late := x.pastDeadline()
	if x.suspension.active && (late || x.wait != waitConnection && x.wait != waitQueue) {
		x.Thread.Loop.Set(&x.Timer, suspendedRecheck, x) // the context of the phase limits its time
		return
	}
	if late {
		x.deadlineExceeded()
		return
	}
	switch x.wait {
	case waitConnection:
		x.failAttempt(&l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.ConnectTimeout, Failure: l7.FailedConnect})
	case waitQueue:
		x.queueTimedOut()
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
	case waitResponder:
		x.Responder.TimedOut()
	}
}

func (x *Exchange) queueTimedOut() {
	if x.QueueEntry.awaitsRestart() {
		x.endAdmissionWait("timeout") // a last attempt gives the error of the outage
		return
	}
	e := errorOverloaded(x.QueueEntry.pool)
	x.QueueEntry.Leave("timeout")
	x.UpstreamFailed(e)
}

// deadlineExceeded ends the exchange at its deadline. The error names the side that the
// exchange waits for.
func (x *Exchange) deadlineExceeded() {
	e := &l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true}
	if x.responsePaused || x.wait == waitRequestBody && !x.requestPaused {
		e = &l7.Error{Status: 408, Source: l7.FromClient, Reason: lb.ClientTimeout}
	}
	if d := x.Deadline - x.StartedAt; d < shortDeadline && d < x.Timeout.Total {
		if x.abandon(); d < h2.Hasty {
			x.Downstream.CountAsReset()
		}
	}
	x.abortAttempt()
	x.Fail(e)
}

// shortDeadline is the deadline below which a client's expired requests count as cancelled.
// With many of them a client could keep backends busy at little cost.
const shortDeadline = time.Second

// partitionGrace covers a partition of 30 s, after which TCP may wait as long again before it retransmits.
const partitionGrace = time.Minute

// ExcusesSilence reports whether a client whose request is overdue gets more time. It does in the first minute of a partition,
// because its packets may be arriving at a node that cannot forward them.
func (t *Thread) ExcusesSilence() bool { return int64(t.Loop.Now()) < t.Engine.graceUntil.Load() }

// requestBodyTimedOut responds with 408, unless the proxy itself has paused the client.
func (x *Exchange) requestBodyTimedOut() {
	if x.requestPaused || x.Thread.ExcusesSilence() {
		x.bodyDeadline = 0
		x.waitForResponse()
		return
	}
	e := &l7.Error{Status: 408, Source: l7.FromClient, Reason: lb.ClientTimeout}
	if x.bodyTooSlow {
		e.Reason = lb.SlowClient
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
	x.failAttempt(&l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true})
}

// streamSilence is how long a backend may be silent before and inside a stream, unless the route
// sets timeout.request or timeout.idle. It equals the timeout of the usual clients of model servers.
const streamSilence = 10 * time.Minute

const eventStream = "text/event-stream"

// isStream reports whether the response is a stream. Every response of unknown length can be one,
// because model servers also stream JSON and plain text. A fetch of the cache can delay other
// requests, so a stored response counts only if it is an event stream.
func (x *Exchange) isStream() bool {
	res := x.Session.Response
	if res == nil || res.Length >= 0 {
		return false
	}
	return x.hasClient() || x.kind == KindFetch && strings.HasPrefix(res.Header.Get("content-type"), eventStream)
}

// hasClient reports whether a client waits for the response. It cancels the request when it leaves.
func (x *Exchange) hasClient() bool {
	return x.kind == KindClient || x.internal != nil && x.internal.HasClient()
}

// streamWait returns how much longer the response's head may take after the default timeout.request.
// A model server responds to a POST after its computation, and many servers send the head of an event
// stream with the first event. Other requests gain more from a retry.
func (x *Exchange) streamWait() time.Duration {
	req := x.Session.Request
	mayBeSlow := req.Method == "POST" && !x.isIdempotent() || strings.Contains(req.Header.Get("accept"), eventStream)
	if !mayBeSlow || !x.hasClient() || !x.Timeout.DefaultRequest {
		return 0
	}
	return max(0, x.requestSentAt+streamSilence-x.Thread.Loop.Now())
}

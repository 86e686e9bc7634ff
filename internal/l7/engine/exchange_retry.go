package engine

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// attemptHistory records the results of a request's earlier attempts, so that the next attempt does not fail in the
// same way. Once set, a flag stays set.
type attemptHistory struct {
	tried              Tried
	unprocessed        int  // attempts that no backend processed; they do not count in retry.attempts
	retries            int  // attempts caused by a failure rather than by a change to the pool
	maybeProcessed     bool // a backend may have processed one of the failed attempts
	needsNewConnection bool // the next attempt must not reuse an idle connection
	blamesBackend      bool // an attempt failed for a reason other than a routine connection close
	hasSession         bool // a session cookie chose the backend for one of the attempts
	sessionResponded   bool // the session's backend sent a status that caused a retry
	// isolated is set if the backend closed an HTTP/2 connection during this request. The next attempt then gets a
	// dedicated connection.
	isolated     bool
	overBudget   bool  // retry.budget has denied the last retry
	pickedAgain  bool  // a filter has selected a backend that was drained or removed
	fellBackFrom *Pool // the first pool, if the request has gone to its fallback

	// closedIdle is the backend that closed an idle connection just as this request was sent on it. If a hash key or a
	// session ties the request to that backend, it is retried there, and retriedSameBackend is set. This retry does not
	// count in retry.attempts, so it does not use up the chance to try another backend.
	closedIdle         *Backend
	retriedSameBackend bool

	lacksHTTP1 bool      // an HTTP/2 backend rejected the HTTP/1.1 request needed for an upgrade
	upgradesAt *Endpoint // the HTTP/2 backend that gets this upgrade over HTTP/1.1; see h2_client_upgrade.go
}

// counted returns how many of the first n attempts count in retry.attempts.
func (h *attemptHistory) counted(n int) int {
	if h.retriedSameBackend {
		n--
	}
	return n - h.unprocessed
}

func (h *attemptHistory) failed(e *l7.Error) {
	h.maybeProcessed = h.maybeProcessed || !httpmsg.IsUnprocessed(e)
}

// retried updates the history when a request is retried after the failure e. If a reused connection broke, the next
// attempt gets a new connection, because the other idle connections may be broken too.
func (h *attemptHistory) retried(e *l7.Error, reused bool) {
	h.retries++
	h.needsNewConnection = h.needsNewConnection || reused && e.Failure != l7.FailedTimeout && e.Failure != l7.FailedStatus
}

// isIdempotent reports whether the request may be processed twice: its method is in
// retry.methods.
func (x *Exchange) isIdempotent() bool {
	return slices.Contains(x.Route.retry.methods, x.Session.Request.Method)
}

// needsReplayBuffer reports whether the request body must be kept for a possible retry. Even a POST may need this,
// because any request can be retried if no backend has processed it. That happens, for example, when an HTTP/2 backend
// refuses the stream, or when a reused connection closes before the backend reads a byte.
func (x *Exchange) needsReplayBuffer() bool {
	on := &x.Route.retry
	switch {
	case !x.body.fits(0), x.handler != nil:
		return false
	case x.Pool().Config.Protocol != config.HTTP1 && on.refused, x.connectionReused && on.reset:
		return true
	}
	return ((on.timeout || on.reset || len(x.Route.Config.Retry.Status) > 0) && x.isIdempotent() || len(x.chain.retryStatus) > 0) &&
		x.attemptsLeft()
}

// attemptsLeft reports whether retry.attempts allows one more attempt. Attempts that
// no backend processed do not count.
func (x *Exchange) attemptsLeft() bool {
	return x.history.counted(x.Session.Attempt) < x.Route.Config.Retry.Attempts
}

// attemptFailed starts another attempt if the route allows a retry, and otherwise responds with e. It checks the
// deadline first, because a gRPC backend knows the client's deadline and may end the call just before the proxy's own
// timer fires.
func (x *Exchange) attemptFailed(e *l7.Error) {
	if x.flushDue && !x.flushBefore(e) {
		return
	}
	if x.pastDeadline() && !x.response.hasBegun() {
		x.deadlineExceeded()
		return
	}
	x.history.failed(e)
	switch {
	case x.backlog != nil && e.Source == l7.FromUpstream:
		x.endBacklog(e)
	case x.response.hasBegun():
		x.abort(e)
	case x.folder.responds, x.handler != nil:
		x.Fail(e)
	case x.foundNoListener(e) && x.surviveOutage():
	case x.mayRetry(e):
		x.retryPhases(0, e)
	case !x.history.maybeProcessed && !x.canReplayBody() && x.Downstream.RefuseStream():
		x.Finish(e)
	default:
		x.Fail(e)
	}
}

// canReplayBody reports whether another attempt can send the body from its beginning.
func (x *Exchange) canReplayBody() bool {
	return x.body.state != bodyDropped || x.body.isComplete() && x.BytesIn == 0
}

// mayRetry reports whether another attempt may follow the failure e, and counts that attempt in the retry budget. No
// attempt follows once a response has begun.
func (x *Exchange) mayRetry(e *l7.Error) bool {
	if x.Session.Response != nil || !x.canReplayBody() || !x.retriesAfter(e) {
		return false
	}
	if httpmsg.IsUnprocessed(e) && x.retryIsFree(e) {
		x.history.unprocessed++ // counts neither in retry.attempts nor in the budget
		return true
	}
	// The budget keeps retries from overloading the rest of a pool. A filter's backends need not share a load at all: if
	// one of two providers is down, half of the requests must go on to the other.
	if !x.attemptsLeft() || x.pickedByFilter {
		return x.attemptsLeft()
	}
	t, share := x.Thread, float64(x.Route.Config.Retry.Budget)
	x.history.overBudget = !t.Engine.attempts.retry(t.Index, &x.Pool().budget, t.Loop.Now(), stock.Of(&x.Session).ShareOwner().Network, share)
	return !x.history.overBudget
}

var errOverBudget = errors.New("not retried, because the pool has used up retry.budget")

// withDeniedRetry adds to a request's error, which may be nil, that the retry budget has prevented another attempt.
func withDeniedRetry(err error) error {
	if err == nil {
		return errOverBudget
	}
	return fmt.Errorf("%w; %w", err, errOverBudget)
}

// maxUnprocessed is the maximum number of free retries per request; see retryIsFree.
const maxUnprocessed = 8

// retryIsFree is called for a request that no backend has processed. It reports whether the retry is exempt from
// retry.attempts and the retry budget, which it usually is. But a backend that refuses or closes new connections will
// probably do so again. After such a failure, the retry is free only if another backend is left to try.
func (x *Exchange) retryIsFree(e *l7.Error) bool {
	if x.history.unprocessed >= maxUnprocessed || x.Thread.Loop.Now()-x.dispatchedAt >= x.Timeout.Request {
		return false
	}
	if e.Failure != l7.FailedConnect && (x.connectionReused || e.Failure != l7.FailedNoResponse) {
		return true
	}
	v, p := x.nextBackends()
	return x.pickedByBalancer && v.HasUntried(p, x.history.tried)
}

// hasUntriedBackend reports whether the next attempt may get a backend that this request did not try.
func (x *Exchange) hasUntriedBackend() bool {
	if x.pickedByFilter && x.Backend != nil && x.Backend.isUnlisted() {
		return true // only the filter knows its other choices
	}
	v, p := x.nextBackends()
	c := &v.PoolViews[p.Index]
	return x.history.tried.leftOf(c.Backends, c.spare[:c.backups]) > 0
}

// retriesAfter reports whether the route's retry.on includes the failure e.
func (x *Exchange) retriesAfter(e *l7.Error) bool {
	on := &x.Route.retry
	switch e.Failure {
	case l7.FailedConnect:
		return on.connect
	case l7.FailedRefused, l7.FailedGoaway:
		return on.refused
	case l7.FailedNoResponse:
		if e.Sent && errors.Is(e.Err, syscall.ETIMEDOUT) && !x.mayRunTwiceAtOnce() {
			return false // the kernel has given up, but the backend may only be cut off
		}
		// A reused connection that breaks was probably just being closed as idle, so the same backend is worth another
		// try. But if a new connection is reset, a retry helps only at another backend.
		return on.reset && (!e.Sent || x.isIdempotent() && (x.connectionReused || !x.interimSent && x.hasUntriedBackend()))
	case l7.FailedTimeout:
		return on.timeout && x.mayRetryTimeout()
	case l7.FailedStatus:
		return true // retryStatus has already checked that this response should be retried
	}
	return false
}

// retryStatus discards a response and starts another attempt if the status is in retry.status or a filter rejects the
// response. It reports whether another attempt was started.
//
// It never retries if the response head arrived while the exchange was suspended. More events from the same attempt may
// then be waiting to be replayed.
func (x *Exchange) retryStatus(res *l7.Response, end bool) bool {
	if x.Backend == nil || x.suspension != nil || x.response == responseDeferred {
		return false
	}
	if res.Status == 508 && x.pickedByFilter {
		return false // each hop of a loop would multiply the attempts, and no budget limits them
	}
	listed := (x.Route.Config.Retry.Status.Contains(res.Status) || res.Status >= 500 && x.expectsFailure()) &&
		x.hasUntriedBackend() && x.isIdempotent()
	if !listed && !slices.ContainsFunc(x.chain.retryStatus, func(i int) bool { return x.callRetryStatus(i, res) }) {
		return false
	}
	e := &l7.Error{Status: res.Status, Source: l7.FromUpstream, Reason: lb.UpstreamStatus, Sent: true, Failure: l7.FailedStatus}
	if x.pastDeadline() || !x.mayRetry(e) {
		return false
	}
	x.history.maybeProcessed = true
	if own := x.findSession(); own != nil && own.isSame(x.Backend) {
		x.history.sessionResponded = true
	}
	if end {
		x.Upstream = nil
	}
	x.endAttempt(nil)
	x.retryPhases(0, e)
	return true
}

// expectsFailure reports whether the attempt is a read-only request that was sent to a failing backend as a trial, to
// test whether the backend has recovered. The client should not suffer for this test, so an error status or a late
// response causes a retry.
func (x *Exchange) expectsFailure() bool {
	return x.load.isTrial && x.Backend.Load.Stats.IsSuspended() && x.onlyReads()
}

// onlyReads reports whether the request is a GET or HEAD that retry.methods allows. The proxy may repeat such a request
// even in cases that the route's retry settings do not list. That would be unsafe for a write, even an idempotent one:
// an abandoned PUT can still complete later, and overwrite the client's next PUT.
func (x *Exchange) onlyReads() bool {
	method := x.Session.Request.Method
	return (method == "GET" || method == "HEAD") && x.isIdempotent()
}

// minTrialTimeout is the minimum response timeout for a trial request, which tests whether a failing backend has
// recovered.
const minTrialTimeout = time.Second

// newlyDown returns the backends whose check has begun to fail.
func newlyDown(before, now *state.State) map[terms.BackendID]bool {
	down := map[terms.BackendID]bool{}
	for id, h := range now.Health {
		if h == terms.Down && before.Health[id] != terms.Down {
			down[id] = true
		}
	}
	return down
}

// retryUnanswered retries the read-only requests that are waiting for a backend that is down and has stopped
// responding. Some backends fail their health check on purpose before they shut down. As long as such a backend still
// sends responses, its requests are not retried.
func (t *Thread) retryUnanswered(down map[terms.BackendID]bool) {
	for _, x := range slices.Clone(t.Active) {
		b := x.Backend
		if x.load.backend == nil || !down[b.ID()] || !x.onlyReads() {
			continue
		}
		if b.Load.Stats.Silence(t.Loop.Now()) > max(time.Second, b.Pool.monitor.Late()) {
			x.retryElsewhere()
		}
	}
}

// retryElsewhere replaces an attempt that is still waiting for a response from a backend that is down. If a retry is
// not safe, or no backend is up, it returns false and the attempt continues.
func (x *Exchange) retryElsewhere() bool {
	if x.wait != waitResponseHead || x.suspension != nil || x.interimSent || x.kind == KindPeerCall || !x.mayRunTwiceAtOnce() {
		return false
	}
	v, p := x.nextBackends()
	e := &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.BackendDown, Sent: true, Failure: l7.FailedNoResponse}
	if v.availability(p) != state.Available || !x.mayRetry(e) {
		return false
	}
	x.replaceAttempt(e)
	return true
}

// replaceAttempt aborts the current attempt, which the backend may still be processing, and retries the request.
// mayRetry must already have allowed the retry.
func (x *Exchange) replaceAttempt(e *l7.Error) {
	x.endAttempt(e)
	x.history.maybeProcessed = true
	x.retryPhases(0, e)
}

// mayRetryTimeout reports whether the request can be repeated because its response is late. The retry needs another
// backend, because the same backend would not be faster.
func (x *Exchange) mayRetryTimeout() bool {
	return x.hasUntriedBackend() && !x.interimSent && x.mayRunTwiceAtOnce()
}

// mayRunTwiceAtOnce reports whether the request may be repeated while a backend may still be working on it. The first
// copy of a write could complete after the client's next write, and undo that. A route accepts this risk by setting
// timeout.attempt.
func (x *Exchange) mayRunTwiceAtOnce() bool {
	return x.isIdempotent() && (!x.isWrite() || x.Timeout.Attempt > 0)
}

// responseTimeouts returns how long to wait for the response head, and how much longer to wait if no retry is possible
// at that point. For example, with timeout.attempt 2s and timeout.request 10s, it returns 2s and 8s for a request that
// can be retried.
func (x *Exchange) responseTimeouts() (wait, extra time.Duration) {
	request, attempt := x.requestTimeout(), x.Timeout.Attempt
	if attempt == 0 && x.expectsFailure() {
		attempt = min(max(minTrialTimeout, 4*x.Backend.Pool.monitor.Late()), request)
	}
	if attempt == 0 || !x.attemptsLeft() || !x.mayRetryTimeout() {
		return request, 0
	}
	return attempt, request - attempt
}

// responseTimedOut handles the expiry of timeout.attempt or timeout.request. After timeout.attempt it starts another
// attempt. If no retry is possible, the current attempt may continue until timeout.request.
func (x *Exchange) responseTimedOut() {
	e := &l7.Error{Status: 504, Source: l7.FromUpstream, Reason: lb.UpstreamTimeout, Sent: true, Failure: l7.FailedTimeout}
	extra := x.extraWait
	x.extraWait, e.Err = 0, x.responseTimeoutError(extra)
	switch {
	case x.handler != nil && x.handler.caller.waiting > 0:
		x.waitForResponse() // see poolCall.endWait
	case extra == 0 && x.streamWait() > 0:
		x.setTimer(waitResponseHead, x.streamWait())
	case extra == 0:
		x.failAttempt(e)
	case !x.mayRetry(e):
		x.setTimer(waitResponseHead, extra)
	default:
		x.replaceAttempt(e)
	}
}

// retry starts another attempt after the failure e.
func (x *Exchange) retry(e *l7.Error) {
	x.Thread.Tally.Retry(e.Reason)
	x.recordRetry(e)
	if x.trace != nil {
		x.endAttemptSpan(e)
	}
	if !x.pickedByBalancer && x.Backend != nil && len(x.chain.pick) > 0 {
		x.history.tried = append(x.history.tried, x.Backend)
	}
	x.requestHeadSent = false
	if h := &x.history; !x.isRoutine(e) || e.Reason == lb.BackendDown {
		h.blamesBackend = true
	} else if x.Pool().Config.Hashes() { // let the hash key select the same backend again
		h.tried.Undo(x.Backend)
	}
	if x.isRoutine(e) && !httpmsg.IsUnprocessed(e) && !x.history.needsNewConnection {
		x.history.closedIdle = x.Backend
	}
	x.history.retried(e, x.connectionReused)
	x.attempt()
}

// retryOn is a route's retry.on and retry.methods.
type retryOn struct {
	connect, reset, refused, timeout bool
	methods                          []string // methods that are retried even if a backend may have processed the request
}

// newRetryOn builds a retryOn from a route's retry settings.
func newRetryOn(c *config.Retry) retryOn {
	on := func(name string) bool { return slices.Contains(c.On, name) }
	return retryOn{on("connect"), on("reset"), on("refused"), on("timeout"), c.Methods}
}

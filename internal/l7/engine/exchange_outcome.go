package engine

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// attemptLoad records how one attempt counts in its backend's load and statistics.
type attemptLoad struct {
	backend    *Backend       // nil unless the attempt counts in a backend's load
	sentAt     time.Duration  // when the request was completely sent, or 0 if it has not been
	answeredAt time.Duration  // when the backend responded (see noteAnswer), or 0 if it has not yet
	ticket     balance.Ticket // set by beginWait; stays 0 if the request is tied to one backend
	nodeCount  quota.Use      // the attempt's entry in the node-wide count; see load.nodeCountKey
	result     balance.Result // the provisional result, based on the response so far
	// ahead is how many requests were in progress at the backend when the attempt began, including the attempt itself.
	ahead       int32
	hasHead     bool
	wantsTunnel bool // the request asks for an upgrade, and no 101 has arrived
	isLong      bool // the response is a tunnel, or its body is large or of unknown length
	keepsAlive  bool // watchConnection has enabled TCP keep-alive
	isWaiting   bool // balance.Stats.Begin was called, but End was not yet
	isTrial     bool // the request tests whether a slow or suspended backend has recovered
	isFree      bool // any backend in the pool could serve the request
	isObserved  bool // result has been reported to the monitor
}

// errAbandoned ends an attempt because the client has left or the request's deadline has passed.
var errAbandoned = &l7.Error{Source: l7.FromClient, Reason: lb.ClientAbort}

// overdueConnect applies when a client leaves while the proxy is still connecting to the backend. If connecting has
// already taken this long, it counts as a backend failure. Without this rule, an unreachable backend would go unnoticed
// whenever clients give up before connect_timeout.
const overdueConnect = 500 * time.Millisecond

// endAttempt is called at the end of every attempt. It aborts the upstream if one is still attached, releases the
// permit or the queue entry, and reports the outcome. e is the failure, errAbandoned, or nil.
//
// The proxy may end an attempt for its own reasons before any response has arrived. e is then nil or an error from the
// proxy. Such an attempt says nothing about the backend, so its outcome is not reported.
func (x *Exchange) endAttempt(e *l7.Error) {
	x.queued.end(outcomeGone)
	if x.Upstream != nil {
		if r, ok := x.Upstream.(*RequestH2); ok && e != nil && x.requestHeadSent && !x.load.hasHead {
			r.Client.probe(x.requestSentAt)
		}
		x.Upstream.Abort()
	}
	if e == errAbandoned && x.load.backend != nil && x.wait == waitConnection && x.Thread.Loop.Now()-x.attemptedAt >= overdueConnect {
		x.Backend.Load.unconnected.Add(1)
	}
	x.Upstream, x.wait, x.requestHeadSent = nil, waitNothing, false
	if x.load.backend == nil {
		return
	}
	b, now := x.Backend, x.Thread.Loop.Now()
	switch {
	case e != nil && e.Source == l7.FromUpstream:
		switch {
		// The TLS server name came from the request's host, so the client may have caused this error. Count it, but do
		// not report it to the monitor. Otherwise any client could get the backend ejected by asking for an unknown
		// host.
		case e.Reason == lb.UpstreamTLS && b.Endpoint.Key.namedByHost:
			b.Load.Failures.Add(e.Reason)
		case e.Failure == l7.FailedConnect:
			b.Endpoint.Reachability.ConnectFailed(now)
			b.Load.unconnected.Add(1)
			x.observeFailure(balance.Unreachable, e.Reason)
		case x.isRoutine(e) && !e.Sent:
		default:
			x.observeFailure(balance.Failed, e.Reason)
		}
	case x.load.answeredAt > 0, x.load.hasHead && e == nil:
		x.load.isLong = false
		x.noteAnswer()
		x.observe(x.load.result)
	case e == errAbandoned:
		if x.body.isPaused() && x.load.sentAt == 0 {
			// The backend has stopped reading the request, so measure its latency from the last progress.
			x.load.sentAt = max(x.progressAt, x.requestSentAt)
		}
		// This counts as a failure only if the monitor finds that the backend hangs.
		x.observeFailure(balance.Abandoned, lb.UpstreamTimeout)
	}
	if e == errAbandoned || e != nil && e.Failure == l7.FailedTimeout {
		x.noteUnanswered()
	}
	// Release the permit, unless the client abandoned the request. Most backends keep working on an abandoned request,
	// so in that case the permit is left to expire.
	if e != errAbandoned {
		x.admission.releasePermit(x.Thread.Loop)
	} else if x.queueing.waited() >= longQueueTime && !x.load.hasHead {
		b.Pool.noteLoss(b, now)
	}
	x.load.endWait(false)
	x.Thread.Engine.Limits.Release(x.load.nodeCount)
	x.load = attemptLoad{}
	b.end()
	if b.Multiplexes() || b.Pool.Config.Connections.Requests > 0 {
		b.Endpoint.wakeQueue(x.Thread)
	}
}

// isRoutine reports whether e is a failure that healthy backends also cause, by closing a connection that is idle or
// has served many requests.
func (x *Exchange) isRoutine(e *l7.Error) bool {
	return e.Failure == l7.FailedGoaway || e.Failure == l7.FailedNoResponse && x.connectionReused
}

// observe reports a result that was derived from the response status.
func (x *Exchange) observe(result balance.Result) { x.observeFailure(result, lb.UpstreamStatus) }

// observeFailure reports the attempt's result, which may also be a success; reason is used only for a failure. Normally
// only the first call for an attempt counts. But if a stream was reported as a success and fails later, that failure is
// reported too.
func (x *Exchange) observeFailure(result balance.Result, reason lb.Reason) {
	a := &x.load
	if x.Backend.isUnlisted() || a.isObserved && (result != balance.Failed || a.result == balance.Failed || x.response.isTunnel()) {
		return
	}
	o := balance.Outcome{Result: result, Latency: -1, Queued: x.queueing.waited(), Ahead: int(a.ahead) - 1, Trial: a.isTrial}
	o.Behind = int(max(0, x.Backend.Load.Active.Load()-x.Backend.Endpoint.LongLived.Load()-1))
	switch {
	case a.sentAt == 0, x.admission.bypassesQueue(x.Backend.Pool):
	case a.answeredAt > 0:
		o.Latency = a.answeredAt - a.sentAt
	default:
		o.Latency = x.Thread.Loop.Now() - a.sentAt
	}
	s := &x.Backend.Load.Stats
	o.IsBound, o.IsOvertaken = x.isBound(), s.IsOvertaken(a.ticket)
	if o.IsBound {
		x.Backend.Pool.boundMonitor.sample(x.Backend, x.Thread.Loop.Now(), &o)
	}
	if result >= balance.Failed || s.IsObserved() {
		o.Client = stock.Of(&x.Session).ShareOwner().Network
	}
	if a.wantsTunnel && !o.IsBound {
		s.ErrorsOf(true).Add(x.Thread.Loop.Now())
	}
	a.result, a.isObserved = result, true
	x.Backend.observe(x.Thread, &o, reason)
}

// isBound reports whether a session, a hash key or a filter ties the request to a backend; see balance.Outcome.
func (x *Exchange) isBound() bool { return !x.load.isFree || x.history.hasSession }

// observe passes the outcome of a request or a TCP connection to the counters, the balancer and the ejection logic.
// reason is used only for failures.
func (b *Backend) observe(t *Thread, o *balance.Outcome, reason lb.Reason) {
	// A client that gives up on a long poll makes a healthy backend look hung. Only a comparison with the pool's other
	// backends shows whether this backend really hangs.
	isHung := b.Pool.monitor.IsHung(&b.Load.Stats, t.Loop.Now(), o) && b.Load.Stats.IsSuspended()
	if o.Result == balance.Failed || o.Result == balance.Unreachable || isHung {
		b.Load.Failures.Add(reason)
	}
	if o.Result == balance.Unreachable && reason == lb.ConnectFailed && b.Pool.Config.Check != nil {
		t.Engine.Refusals.note(b.ID())
	}
	if b.Pool.monitor.Observe(&b.Load.Stats, t.Loop.Now(), o) {
		go t.Engine.updateEjections()
	}
}

// beginLoad starts the attempt's load accounting. The caller has already incremented load.Active.
func (x *Exchange) beginLoad() {
	b := x.Backend
	x.load.backend, x.load.wantsTunnel = b, x.IsConnection()
	active := b.Load.Active.Load()
	x.load.ahead = int32(max(1, active-b.Endpoint.LongLived.Load()))
	if x.isBound() && active == 1 {
		b.Load.Stats.ResetSilence(x.Thread.Loop.Now())
	}
	if x.body.isComplete() {
		x.beginWait()
	}
	if (x.load.wantsTunnel || b.Pool.Config.Balance == "least_request") && !b.isUnlisted() {
		x.load.nodeCount, _ = x.Thread.Engine.Limits.Acquire(b.Load.nodeCountKey, 0)
	}
}

// noteRequestProgress tracks whom the attempt is waiting for. During an upload, that is normally the client. It is the
// backend once the whole request has been sent, or while the backend is not reading. The latency measurement starts
// when the whole request has been sent.
func (x *Exchange) noteRequestProgress() {
	a := &x.load
	if x.load.backend == nil || a.hasHead || a.sentAt > 0 {
		return
	}
	if x.body.isComplete() {
		a.sentAt = x.Thread.Loop.Now()
	}
	if x.body.isComplete() || x.body.isPaused() {
		x.beginWait()
	} else {
		x.load.endWait(false)
	}
}

// beginWait tells the balancer that the attempt is waiting for its backend. This applies only to attempts that any
// backend could have served; see isBound.
func (x *Exchange) beginWait() {
	if a := &x.load; !a.isWaiting && !x.isBound() && !x.admission.bypassesQueue(x.Backend.Pool) {
		a.ticket, a.isWaiting = x.Backend.Load.Stats.Begin(x.Thread.Loop.Now()), true
	}
}

func (a *attemptLoad) endWait(hasResponded bool) {
	if a.isWaiting {
		a.isWaiting = false
		a.backend.Load.Stats.End(a.ticket, hasResponded)
	}
}

// checkStatusStep is the minimum interval between writes to lastCheckStatus. Writes are kept rare because every request
// reads that cache line.
const checkStatusStep = 20 * time.Millisecond

// noteStatus records the status of a response for the health check; see Pool.checkStatuses.
func (b *Backend) noteStatus(status int, now time.Duration) {
	if len(b.Pool.checkStatuses) > 0 && b.Pool.checkStatuses.Contains(status) {
		if last := time.Duration(b.Load.lastCheckStatus.Load()); last == 0 || now-last > checkStatusStep {
			b.Load.lastCheckStatus.Store(int64(now))
		}
	}
}

// noteHead records the backend's response head. If end is set, the response has no body.
func (x *Exchange) noteHead(res *l7.Response, end bool) {
	b, a, now := x.Backend, &x.load, x.Thread.Loop.Now()
	a.hasHead, x.respondedAt = true, now
	x.Thread.backends.Response(&b.Load.Backend, int(b.Load.number), now-max(x.attemptedAt, x.uploadedAt))
	b.noteStatus(res.Status, now)
	switch {
	case res.Status == 101:
		a.wantsTunnel = false
		b.Load.Stats.ErrorsOf(true).Reset()
	case res.Status >= 500:
		a.result = balance.Failed
	case res.Status >= 400:
		a.result = balance.Rejected
	case end && b.Multiplexes():
		x.noteCallStatus(res.Header)
	}
	a.isLong = res.Status == 101 || !end && (res.Length < 0 || res.Length > HighWater)
	if res.Status == 101 || res.Status >= 400 || res.Length < 0 && strings.HasPrefix(res.Header.Get("content-type"), eventStream) {
		x.noteAnswer()
	}
}

// noteAnswer records that the backend has answered. It is usually called at the first body byte rather than at the
// response head, because many servers send the head before they do the work. If the head counted as the answer, a
// backend that hangs after sending it would look like the fastest one.
func (x *Exchange) noteAnswer() {
	a := &x.load
	if !a.hasHead || a.answeredAt > 0 {
		return
	}
	a.answeredAt = x.Thread.Loop.Now()
	x.Backend.Load.Stats.ResetSilence(a.answeredAt)
	x.load.endWait(true)
	x.noteServed()
	if a.isLong && x.Backend.Pool.Config.Protocol != config.GRPC {
		// Report a long response's result now instead of at its end. gRPC is excluded, because a call's status only
		// arrives in its trailers.
		x.observe(a.result)
	}
}

// noteCallStatus records the grpc-status in h, if there is one. A code counts as a backend failure if google.rpc.Code
// maps the code to a 5xx status.
func (x *Exchange) noteCallStatus(h l7.Header) {
	switch h.Get("grpc-status") {
	case "", "0":
	case "2", "4", "12", "13", "14", "15":
		x.observe(balance.Failed)
	default:
		x.load.result = max(x.load.result, balance.Rejected)
	}
}

// sweepAttempts periodically checks the requests in progress, up to sweepAtOnce per call. It tells the pool's monitor
// about long polls and about gRPC calls that keep streaming. These can be recognised only by how long they have been
// running.
func (t *Thread) sweepAttempts() {
	now, v := t.Loop.Now(), t.Engine.View.Load()
	hasOverdueBackend := v != nil && len(v.ending) > 0
	var waits map[string]waitCounts
	defer func() { t.waits.Store(waits) }()
	for left := min(len(t.Active), sweepAtOnce); left > 0 && len(t.Active) > 0; left-- {
		t.nextAttempt = (t.nextAttempt + 1) % len(t.Active)
		x := t.Active[t.nextAttempt]
		if x.end(x.EndingByBan()) || hasOverdueBackend && x.end(v.endingOfAttempt(x)) || x.shedIfQuiet() {
			continue
		}
		x.countBytes()
		x.followUpload()
		x.watchConnection()
		waits = x.countWait(waits)
		switch {
		case x.load.backend == nil:
		case x.load.answeredAt > 0:
			if x.load.isLong && now-x.load.answeredAt >= SweepEvery {
				x.observe(x.load.result)
			}
		case x.load.isWaiting && x.load.sentAt > 0:
			x.Backend.Pool.monitor.NoteWait(&x.Backend.Load.Stats, x.load.ticket, now, now-x.load.sentAt)
		}
	}
}

// watchConnection turns on TCP keep-alive, and limits how long sent data may stay unacknowledged, so that the kernel
// detects a dead peer. It does so only once an HTTP/1 attempt has run for a while. Nearly all attempts end sooner, and
// so avoid these system calls.
func (x *Exchange) watchConnection() {
	c, isH1 := x.Upstream.(*ClientH1)
	if !isH1 || !x.requestHeadSent || x.Thread.Loop.Now()-x.attemptedAt < SweepEvery {
		return
	}
	if !x.load.keepsAlive {
		x.load.keepsAlive = true
		loop.KeepAlive(c.Conn.FD())
	}
	if !x.load.hasHead && x.pickedByBalancer && x.isIdempotent() && x.canReplayBody() && x.hasUntriedBackend() {
		c.Conn.LimitUnacked(retriedUnackedLimit)
		return
	}
	c.Conn.LimitUnacked(loop.UnackedLimit)
	if d, ok := x.Downstream.(spliceDownstream); ok {
		if client, _ := d.ResponseTarget(); client != nil {
			client.LimitUnacked(loop.UnackedLimit)
		}
	}
}

// retriedUnackedLimit is how long sent data may stay unacknowledged if the request can be retried at another backend.
// Other requests use loop.UnackedLimit.
const retriedUnackedLimit = 10 * time.Second

// sweepDials visits up to sweepAtOnce TCP connections. It counts their bytes, and calls LimitUnacked so that the kernel
// detects dead peers. Map iteration order is random, so every connection is reached eventually.
func (t *Thread) sweepDials() {
	left := sweepAtOnce
	for d := range t.Dials {
		d.CountBytes()
		d.LimitUnacked()
		left--
		if left == 0 {
			return
		}
	}
}

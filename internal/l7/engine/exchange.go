package engine

import (
	"errors"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Downstream is the client's side of one exchange: the current request of an
// HTTP/1 connection, or an HTTP/2 stream.
//
// The exchange calls SendInterim any number of times, then SendHead once, SendBody
// any number of times and SendTrailers at most once. The call with end set, or
// SendTrailers, completes the response. At any point the exchange can call Abort
// instead. The exchange calls the method Done last. After that, neither side calls the
// other. None of these methods calls the exchange before it returns.
type Downstream interface {
	// SendInterim sends a 1xx response other than 101.
	SendInterim(status int, h l7.Header)
	// SendHead sends the response's head; end: the response has no body.
	SendHead(res *l7.Response, end bool)
	// SendBody sends a piece of the body; end: it is the last one, and may be empty.
	SendBody(p []byte, end bool)
	// SendTrailers sends the trailers, which end the body.
	SendTrailers(h l7.Header)

	// CanSendFile reports whether SendFile can send the next n bytes of the body.
	CanSendFile(n int) bool
	// SendFile sends up to n bytes of a file. It returns how many it has sent, and whether the client is behind.
	SendFile(fd int, offset int64, n int) (sent int, blocked bool)

	// PauseBody stops reading the request's body until ResumeBody. Bytes that were read
	// before still reach the exchange.
	PauseBody()
	ResumeBody()

	// Buffered returns how many response bytes wait to be sent to the client.
	Buffered() int
	// Room returns how many more response bytes can be sent at once.
	Room() int
	// ServedBefore reports whether this client connection has carried a response.
	ServedBefore() bool

	// CountAsReset counts the request against the client's limit of stream resets. It is
	// called if the client sent a deadline below h2.Hasty and the deadline expires,
	// because no client expects a response that soon.
	CountAsReset()
	// Abort ends an incomplete response so that the client notices: HTTP/2 resets the
	// stream, HTTP/1 closes the connection.
	Abort(e *l7.Error)
	// RefuseStream resets an HTTP/2 stream with REFUSED_STREAM, because no backend
	// processed the request and the client can repeat it. HTTP/1 has no such signal and
	// returns false.
	RefuseStream() bool
	// RequireHTTP1 resets a stream so that the client repeats the request over HTTP/1.1 (RFC 9113, section 7; RFC 9114,
	// section 8.1). Other downstreams return false.
	RequireHTTP1() bool
	// Done ends the exchange.
	Done()
}

// Upstream is the backend's side of one attempt: an HTTP/1 connection while it
// serves one request, or an HTTP/2 stream.
//
// Before an upstream reports the end of a response or a failure, it drops its reference
// to the exchange. The exchange can end the attempt earlier with Abort. None of these
// methods calls the exchange before it returns.
type Upstream interface {
	SendHead(req *l7.Request, end bool)
	SendBody(p []byte, end bool)
	SendTrailers(h l7.Header)

	// PauseBody stops reading the response's body until ResumeBody. Bytes that were read
	// before still reach the exchange.
	PauseBody()
	ResumeBody()

	// Buffered returns how many request bytes wait to be sent to the backend.
	Buffered() int
	// Abort ends the attempt.
	Abort()
}

// Exchange is one request and its response, from the request's head to the log line. It
// contains no protocol code: a downstream and an upstream send and receive for it.
//
//	Begin                         selects the route                exchange.go
//	requestPhases                 runs the filters                 exchange_phases.go
//	dispatch                      selects the pool                 exchange_attempt.go
//	attempt, connect, connected   get a connection to a backend
//	upstreamPhases, sendRequest   send the head
//	RequestBody                   sends the body, meanwhile        exchange.go
//	endAttempt                    reports the outcome              exchange_outcome.go
//	attemptFailed, retry          start another attempt            exchange_retry.go
//	UpstreamHead, responsePhases  receive and filter the head      exchange_response.go
//	sendResponseHead              sends it to the client
//	UpstreamBody                  sends the body
//	Finish, logPhases, Release    write the log line               exchange.go
//
// Before UpstreamHead, a filter, the route or the proxy itself can generate the response:
// Respond and Fail continue with responsePhases.
//
// All of it runs on one event loop. Bodies that its methods receive are valid during the
// call only. After Release the exchange serves another request, so a caller must not use
// an exchange after a method that may finish it; Serial shows whether that happened.
type Exchange struct {
	Session     l7.Session
	Route       *Route   // of Session.Route
	Backend     *Backend // of Session.Backend
	lastPool    *Pool    // of Session.Pool, unless a filter has changed that; see pool
	Thread      *Thread
	Serial      uint64        `recycle:"keep"` // number of the requests that used this exchange before
	recordID    uint64        // number of its record in the flight recorder; 0: none
	activeIndex int           // in Thread.Active
	View        *View         // configuration, the same for the whole request, and health state, which useState updates
	chain       *Chain        // filters of the listener and the route
	skipped     uint64        // the filters that chain lacks because of their conditions, see Chain.without
	trace       *requestTrace // nil if tracing is off
	kind        Kind
	Downstream  Downstream
	Upstream    Upstream         // of the current attempt; nil between attempts
	Pacer       *Pacer           // of the client's connection; nil if that has no streams
	Owner       *ConnectionOwner // the client's connection, if backend connections can be bound to it
	QueueEntry  QueueEntry       // while the attempt waits for a full backend
	admission   admissionState
	queueTime   time.Duration // spent in queues by earlier attempts

	Timeout   config.RouteTimeout // of the route and the listener
	Timer     loop.Timer          `recycle:"keep"`
	wait      waitKind            // event that the timer limits
	extraWait time.Duration       // by which the attempt may exceed timeout.attempt if no retry is possible then
	Deadline  time.Duration       // loop time at which timeout.total or the client's own deadline ends; 0: none

	// The request.
	Authority       h1.Authority    // its parsed host; the downstream may set it before Begin
	Bind            *netip.AddrPort // of its listener, when that last had the address of the connection; nil without a connection
	Parsed          []byte          // the head, if the HTTP/1 parser has checked it and the strings of the request point into it
	RequestComplete bool            // its last byte was received
	requestHeadSent bool            // the current attempt has sent the head: body pieces go to the backend at once
	buffer          retryBuffer
	body            *heldBody // nil unless a filter has waited for the body
	maxBody         int64     // least Filter.MaxBody so far; 0: none
	trailers        l7.Header
	UpstreamRequest l7.Request // head that the backend gets
	forwardedText   []byte     // memory of the Forwarded and X-Forwarded-For values in UpstreamRequest
	requestPaused   bool
	clientIsNear    bool          // see minTunedRTT
	windows         *windows      // nil unless a body comes from a distant peer
	bodyDeadline    time.Duration // loop time by which the next piece of the body must arrive; 0: none
	bodyTooSlow     bool          // limits.body_rate, not timeout.idle, set bodyDeadline

	// The attempts.
	history          attemptHistory
	load             attemptLoad   // of the current one
	ownHash          uint64        // of Session.SetHashKey; 0: none
	dispatchedAt     time.Duration // loop time at which the pool was selected
	pickedByBalancer bool          // not by a filter
	PendingMirror    *MirrorCopy   // copy for a second pool, or nil

	// Internal requests and stages.
	internal    InternalClient // the downstream, unless the kind is KindClient or KindPeer
	causedBy    netip.Addr     // client of the parent
	affinity    uint64
	Responder   Responder // nil until a stage sets it
	attachments []Attachment

	// The response.
	timesPhases        bool   // this request's phases are measured, as a sample
	needsBody          bool   // the current Request phase has returned private.ErrNeedBody
	turnaround         int    // only filters before this index run their response phases
	step               int    // place of the stage that runs, or has taken the exchange, in the list of its phase
	currentFilter      int    // index of the filter whose Request or Response phase runs
	skipRequestBody    uint64 // bit i: filter i does not want the request's body
	skipResponseBody   uint64 // bit i: filter i does not want the response's body
	keepRequestLength  uint32 // bit i: filter i keeps the length of the request's body
	keepResponseLength uint32 // bit i: filter i keeps the length of the response's body
	enteredFilters     int    // filters before this index run their Log phase
	interimSent        bool   // the client has a 1xx response
	headDeferred       bool   // the head arrived while a phase was off the loop
	headDelayed        bool   // until the first byte of the body, see mayBeEmpty
	responseHeadSent   bool   // the client has the head: errors can only abort
	responseComplete   bool   // the backend sent its last byte, or the response is generated
	headOnly           bool   // the backend's response has no body
	responsePaused     bool
	tunnel             bool           // after a 101, bytes flow both ways without phases
	responseH1         *responseState // memory of an HTTP/1 backend's response
	responseH2         l7.Response    // response of an HTTP/2 backend
	unsentBody         []byte         // of a generated response, while it is paused
	generated          bool           // the proxy or a filter made the response
	rejectedByServer   bool           // by Reject or RejectSilently
	GeneratedError     bool           // the proxy made it from an error
	private            bool           // see Session.KeepPrivate
	challenged         bool           // it is a 401 that only asks for credentials
	atSharedLimit      bool           // other clients also use the last limit that delayed or rejected the request

	suspension suspension    // while a phase runs off the loop
	delay      time.Duration // of Session.Delay, until BeginDelay

	// For the log line.
	client           netip.Addr // as it was before any filter ran
	Failure          *l7.Error
	namedHost        route.Host
	ownFields        telemetry.OwnFields
	status           int   // of the response; 0: none was sent
	BytesIn          int64 // of the request's body
	bytesOut         int64 // of the response's body
	StartedAt        time.Duration
	uploadedAt       time.Duration // when the last piece of the body arrived that preceded the response; latencies begin there
	attemptedAt      time.Duration // start of the last attempt, after its time in a queue
	requestSentAt    time.Duration // when the last attempt sent the head
	respondedAt      time.Duration // when the response's head arrived
	progressAt       time.Duration // when the client last sent or read a part of a body
	Finished         bool
	connectionReused bool // the attempt's connection had served a request before
	countedInLoad    bool // the attempt counts in the load of its backend
}

// Events of the downstream, in their order.

// Begin starts the exchange for a complete, well-formed head. req and its strings must
// stay valid until Done; end: the request has no body.
func (x *Exchange) Begin(req *l7.Request, end bool) {
	x.receive(req)
	if x.View.Config.Trace != nil {
		x.beginTrace()
	}
	x.RequestComplete = end
	x.buffer.fromStart = true
	x.Deadline = grpc.Deadline(req, x.StartedAt)
	if m := &x.Thread.Engine.Memory; m.Level.Load() >= memlimit.Exceeded && m.Rejects(x.Session.Client()) {
		x.Fail(&l7.Error{Status: 503, Reason: lb.MemoryLimit})
		return
	}
	l := x.Thread.ListenerOf(x.View.Snapshot, req.Listener)
	if l != nil && l.ForNodes() {
		l.Serve(x)
		return
	}
	if x.Thread.Engine.Bans.Contains(x.client) { // behind a proxy; the server closes the connections of others
		x.Fail(errorBanned())
		return
	}
	if res := x.View.challenges.Answer(req); res != nil {
		x.Respond(res)
		return
	}
	route, err := x.selectRoute(l)
	switch {
	case httpmsg.HasTwoAuthorizations(req.Header):
		x.failUnrouted(&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: httpmsg.ErrTwoAuthorizations})
		return
	case err != nil:
		x.failUnrouted(httpmsg.RequestError(err))
		return
	case l.isMisdirected(x.Authority.Name), l != nil && x.Bind != nil && *x.Bind != l.Config.Bind && !x.mayUseChanged(l):
		x.failUnrouted(&l7.Error{Status: 421, Source: l7.FromClient, Reason: lb.Misdirected})
		return
	case route == nil && (l == nil || l.Common == nil):
		x.Fail(&l7.Error{Status: 404, Reason: lb.NoRoute})
		return
	}
	if err := x.enterRoute(route, l.Common); err != nil {
		x.chain = &noChain
		x.failUnrouted(httpmsg.RequestError(err))
		return
	}
	if last := x.StartedAt + x.Timeout.Total; x.Deadline == 0 || last < x.Deadline {
		x.Deadline = last
	}
	x.recordID = x.Thread.recorder.Begin(&x.Session)
	x.useChain(x.chain)
	if x.Pacer == nil || !x.paced() {
		x.requestPhases(0)
	}
}

// register adds the request to the active requests of its thread. Its route and filters are not known yet.
func (x *Exchange) register(req *l7.Request, v *View) {
	if req.Listener == PeerListener {
		x.kind = KindPeer
	}
	x.Session.Request = req

	x.StartedAt = x.Thread.Loop.Now()
	x.Session.Start = x.Thread.Loop.Time()
	x.View = v
	stock.Attach(&x.Session, (*filterView)(x), x.View.trusted)
	x.chain = &noChain
	x.Thread.requests.Add(1)
	x.Thread.addActive(x)
}

var noChain Chain

func (x *Exchange) useChain(c *Chain) {
	x.chain, x.turnaround = c, len(c.Filters)
	x.timesPhases = x.turnaround > 0 && x.Thread.sampled()
}

// Reject responds with e to a malformed request. If the head is malformed, Reject is called
// instead of Begin, and req has the part of the head that was parsed. If the body is
// malformed, Reject is called after Begin and ignores req. Rejected requests are counted and
// logged as others are.
func (x *Exchange) Reject(req *l7.Request, e *l7.Error) {
	x.rejectedByServer = true
	if x.Session.Request == nil {
		x.receiveRejected(req)
		x.failUnrouted(e)
		return
	}
	if x.suspension.deferEvent(deferredEvent{kind: eventReject, err: e}) {
		return
	}
	x.abortAttempt()
	x.Fail(e)
}

// RejectSilently counts and logs a malformed request and sends no response.
func (x *Exchange) RejectSilently(req *l7.Request, e *l7.Error) {
	x.rejectedByServer = true
	x.receiveRejected(req)
	x.Finish(e)
}

// RequestBody receives a piece of the body. The last one has end set, and may be empty.
// If the connection is a tunnel, end reports the client's FIN.
func (x *Exchange) RequestBody(p []byte, end bool) {
	if x.Finished || x.suspension.active && x.suspension.deferEvent(deferredEvent{kind: eventRequestBody, data: p, end: end}) {
		return
	}
	x.BytesIn += int64(len(p))
	if x.tunnel {
		x.tunnelToUpstream(p, end)
		return
	}
	if !x.responseHeadSent {
		x.uploadedAt = x.Thread.Loop.Now()
	}
	x.filterRequestBody(p, end, nil)
}

// RequestTrailers receives the trailers, which end the body.
func (x *Exchange) RequestTrailers(h l7.Header) {
	if x.Finished || x.suspension.deferEvent(deferredEvent{kind: eventRequestTrailers, header: h}) {
		return
	}
	x.filterRequestBody(nil, true, x.cleanTrailers(h))
}

// ClientGone ends the exchange because its client connection ended with err.
func (x *Exchange) ClientGone(err error) {
	e := &l7.Error{Status: 499, Source: l7.FromClient, Reason: lb.ClientAbort, Err: err}
	switch {
	case errors.Is(err, loop.ErrStalled):
		e.Status, e.Reason = 408, lb.ClientTimeout
	case errors.Is(err, loop.ErrSlow):
		e.Status, e.Reason = 408, lb.SlowClient
	case errors.Is(err, loop.ErrMemoryPressure):
		e.Status, e.Reason = 408, lb.MemoryLimit
	}
	x.ClientFailed(e)
}

// ClientFailed ends the exchange with e, without a response: its client cannot receive one.
func (x *Exchange) ClientFailed(e *l7.Error) {
	if !x.Finished {
		x.abandon()
		x.Finish(e)
	}
}

// ClientWritable resumes the response after Downstream.Buffered has fallen below the
// mark at which the exchange paused it.
func (x *Exchange) ClientWritable() {
	if x.Finished || x.suspension.active || !x.responsePaused {
		return
	}
	x.responsePaused, x.progressAt = false, x.Thread.Loop.Now()
	if x.Upstream != nil {
		x.Upstream.ResumeBody()
		x.RestartTimer()
	} else if x.unsentBody != nil {
		x.sendInPieces(x.unsentBody)
	}
}

// Events of the upstream.

// UpstreamInterim receives a 1xx response other than 101.
func (x *Exchange) UpstreamInterim(status int, h l7.Header) {

	if x.responseHeadSent || x.suspension.active || x.internal == nil && !x.acceptsInterim(status) {
		return
	}
	x.interimSent = true
	x.Downstream.SendInterim(status, h)
}

// UpstreamHead receives the response's head; a 101 starts a tunnel. res and its strings
// must stay valid until the response has ended. end: the response has no body, and the
// upstream has dropped its reference to the exchange.
func (x *Exchange) UpstreamHead(res *l7.Response, end bool) {
	if x.countedInLoad && !x.load.hasHead {
		x.noteHead(res, end)
	}
	if res.Status >= 400 && x.retryStatus(res, end) {
		return
	}
	if end {
		x.upstreamDone()
	}
	if x.suspension.deferEvent(deferredEvent{kind: eventUpstreamHead, response: res, end: end}) {
		x.headDeferred = true
		return
	}
	x.respondedAt = x.Thread.Loop.Now()
	x.Session.Response = res
	if x.Backend != nil { // else a responder has sent it
		if x.Responder != nil {
			x.Responder.Observe(res) // before a Response phase can fail or the client can leave
		}
		if x.Pacer != nil {
			x.Pacer.credit()
		}
		if x.trace != nil {
			x.trace.attempt.status = res.Status
		}
		if x.View.via != nil {
			res.Header.Add("Via", x.View.via.Of(res.Version))
		}
	}
	if res.Status == 401 && x.requireHTTP1(res) {
		return
	}
	x.headOnly = end
	if !end {
		x.waitForBody()
	} else if res.Length < 0 && x.Session.Request.Method != "HEAD" && res.Status != 304 {
		res.Length = 0
	}
	if res.Status == 101 {
		x.upstreamSwitched()
		return
	}
	if !end && x.mayBeEmpty(res) {
		x.headDelayed = true
		x.setTimer(waitFirstByte, x.Thread.EmptyWait)
		return
	}
	x.responsePhases(0)
}

// UpstreamBody receives a piece of the body. The last one has end set, and may be empty.
// If the connection is a tunnel, end reports the backend's FIN.
func (x *Exchange) UpstreamBody(p []byte, end bool) {
	if x.Finished {
		return
	}
	if x.tunnel {
		if !x.suspension.active || !x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
			x.tunnelToClient(p, end)
		}
		return
	}
	if end {
		x.upstreamDone()
	} else if len(p) > 0 {
		x.noteAnswer()
	}
	if x.suspension.active && x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
		return
	}
	if x.headDelayed {
		if !x.sendDelayedHead(len(p) == 0 && end) || x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
			return
		}
	}
	if !end {
		x.RestartTimer()
	}
	x.filterResponseBody(p, end)
}

// UpstreamTrailers receives the trailers, which end the body.
func (x *Exchange) UpstreamTrailers(h l7.Header) {
	if x.Finished {
		return
	}
	if x.countedInLoad {
		x.noteCallStatus(h)
	}
	x.upstreamDone()
	if x.suspension.deferEvent(deferredEvent{kind: eventUpstreamTrailers, header: h}) {
		return
	}
	if x.headDelayed && (!x.sendDelayedHead(false) || x.suspension.deferEvent(deferredEvent{kind: eventUpstreamTrailers, header: h})) {
		return
	}
	x.sendResponseTrailers(h)
}

// UpstreamFailed ends the attempt without a complete response. The upstream has dropped
// its reference to the exchange.
func (x *Exchange) UpstreamFailed(e *l7.Error) {
	x.Upstream = nil
	if at := x.history.upgradesAt; at != nil && at == x.Backend.Endpoint {
		e = x.upgradeError(e)
	}
	x.failAttempt(e)
}

// failAttempt aborts the attempt. A retry or the error response follows.
func (x *Exchange) failAttempt(e *l7.Error) {
	if x.Finished {
		return
	}
	if x.pastDeadline() { // a gRPC backend ends the call at the client's deadline
		x.endAttempt(errAbandoned)
	} else {
		x.endAttempt(e)
	}
	if !x.suspension.deferEvent(deferredEvent{kind: eventUpstreamFailed, err: e}) {
		x.attemptFailed(e)
	}
}

// upstreamWritable resumes the request's body after Upstream.Buffered has fallen below
// the mark at which the exchange paused it.
func (x *Exchange) upstreamWritable() {
	if x.Finished || x.suspension.active || !x.requestPaused {
		return
	}
	x.resumeRequestBody()
}

// Finish ends the exchange, with e if the client got no complete response of a backend or
// a filter. It aborts an attempt that still runs, and starts the Log phases. A suspended
// exchange ends at resume, because a goroutine or a subrequest still points to it.
func (x *Exchange) Finish(e *l7.Error) {
	if x.suspension.deferEvent(deferredEvent{kind: eventClientGone, err: e}) {
		return
	}
	x.Finished = true
	x.Failure = e
	x.Thread.Loop.Disarm(&x.Timer)
	if x.Responder != nil && x.isUnanswered() {
		x.Responder.Unanswered()
	}
	x.abortAttempt()
	x.logPhases(0)
}

// Release follows the Log phases. It writes the log line and returns the exchange to its
// thread for the next request.
func (x *Exchange) Release() {
	x.Thread.record(x)
	if x.trace != nil {
		x.endTrace()
	}

	if x.windows != nil {
		x.releaseWindows()
	}
	x.Thread.removeActive(x)
	x.Thread.requests.Add(-1)
	downstream := x.Downstream
	x.Thread.recycle(x)
	downstream.Done()
}

// ForceClose ends an exchange whose client connection is closed by force.
func (x *Exchange) ForceClose() {
	x.Finish(&l7.Error{Status: 503, Reason: x.Thread.CloseReason(x.Session.Request.Client.Addr())})
}

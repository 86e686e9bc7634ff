package engine

import (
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

// Downstream is the client's side of one exchange: the current request of an HTTP/1 connection, or an HTTP/2 stream.
//
// The exchange calls SendInterim any number of times, then SendHead once, SendBody any number of times and SendTrailers
// at most once. The response is complete after SendTrailers, or after any call whose `end` argument is true. The
// exchange can also call Abort at any point. Its last call is always Done, after which neither side calls the other.
// These methods must not call back into the exchange.
type Downstream interface {
	// SendInterim sends a 1xx response other than 101.
	SendInterim(status int, h l7.Header)
	// SendHead sends the response head. If end is set, the response has no body.
	SendHead(res *l7.Response, end bool)
	// SendBody sends a piece of the body. If end is set, this is the last piece, and it may be empty.
	SendBody(p []byte, end bool)
	// SendTrailers sends the trailers, which end the body.
	SendTrailers(h l7.Header)

	// CanSendFile reports whether SendFile can send the next n bytes of the body.
	CanSendFile(n int) bool
	// SendFile sends up to n bytes of a file. It returns how many bytes it has sent, and whether it stopped because the
	// client is not reading fast enough.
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

	// CountAsReset counts the request against the client's limit of stream resets. A client could evade that limit by
	// setting a deadline too short for any response, so that the proxy ends the stream for it. So CountAsReset is
	// called when a client's deadline expires and was shorter than h2.Hasty.
	CountAsReset()
	// Abort ends an incomplete response so that the client notices: HTTP/2 resets the
	// stream, HTTP/1 closes the connection.
	Abort(e *l7.Error)
	// RefuseStream resets an HTTP/2 stream with REFUSED_STREAM, because no backend
	// processed the request and the client can repeat it. HTTP/1 has no such signal and
	// returns false.
	RefuseStream() bool
	// RequireHTTP1 resets an HTTP/2 or HTTP/3 stream so that the client repeats the request over HTTP/1.1 (RFC 9113,
	// section 7; RFC 9114, section 8.1). It returns false if the downstream is not such a stream.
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

// Exchange is one request and its response, from the request head to the log line. It contains no protocol code: a
// Downstream talks to the client and an Upstream talks to the backend. Its methods run in this order:
//
//	Begin                         selects the route                exchange.go
//	requestPhases                 runs the filters                 exchange_phases.go
//	dispatch                      selects the pool                 exchange_attempt.go
//	beginUpload                   collects the body, if buffered   exchange_buffer.go
//	attempt, connect, connected   get a connection to a backend    exchange_attempt.go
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
// All of this runs on one event loop. Body slices passed to the methods are valid only during the call. After Release
// the exchange is reused for another request, so a caller must not touch it after a method that may finish it. To find
// out whether that happened, compare Serial before and after the call.
//
// The struct leaves the CPU's cache while the backend works, so each of its cache lines costs every request time. State
// that few requests need belongs in a part; see exchange_parts.go.
type Exchange struct {
	Session l7.Session
	// Route is the compiled form of Session.Route.
	Route *Route
	rule  *route.Rule // the result of selectRoute, with the filters that the request borrows
	// Backend is the engine's record of Session.Backend.
	Backend *Backend
	// lastPool caches the compiled form of Session.Pool. It is out of date if a filter has changed Session.Pool, so
	// call x.Pool() instead of reading this field.
	lastPool  *Pool
	poolsFrom *View // the view from which UpdatePool last took the pool
	routedTo  *Pool // the pool that the route has selected, or nil if a filter did
	Thread    *Thread
	// Serial counts the earlier requests that used this struct.
	Serial uint64 `recycle:"keep"`
	// recordID identifies the request's record in the flight recorder, or is 0 if it has none.
	recordID    uint64
	activeIndex int    // position of this exchange in Thread.Active
	arrival     uint64 // numbers the thread's requests in the order of their arrival
	// View holds the configuration that the request began with. Its backends may be out of date; see backendsOf.
	View       *View
	Downstream Downstream
	// Upstream is the backend side of the current attempt, or nil between attempts.
	Upstream Upstream
	// Pacer belongs to the client connection. It is nil if that connection does not multiplex streams.
	Pacer *Pacer
	// Owner identifies the client's connection, so that backend connections can be reserved for it. It is nil if the
	// downstream does not support that.
	Owner     *ConnectionOwner
	admission admissionState

	parts

	Timeout config.RouteTimeout // the route's and the listener's timeouts, combined
	Timer   loop.Timer          `recycle:"keep"`
	// extraWait is a grace period after timeout.attempt. If that timeout expires and the request cannot be retried, the
	// current attempt may run this much longer.
	extraWait time.Duration
	// Deadline is the loop time at which timeout.total or the client's own deadline expires, or 0 if there is none.
	Deadline time.Duration
	wait     waitKind // what the exchange is waiting for while Timer is armed

	// The request.

	kind            Kind
	requestHeadSent bool // the current attempt has sent the head, so body pieces go straight to the backend
	clientIsNear    bool // the client's round-trip time is short; see minTunedRTT
	isDecrypted     bool // see route.ReportsHTTPS
	// Authority is the parsed request host. The downstream may set it before Begin.
	Authority h1.Authority
	// Bind is the bind address of the listener that the client connected to. If a reload moves the listener to an
	// address that no longer matches the connection, Bind keeps the old address. It is nil for a request without a
	// client connection.
	Bind *netip.AddrPort
	// Parsed holds bytes that a parser has validated, and into which the request's strings point: the raw head of
	// HTTP/1, or the joined cookies of HTTP/2. It is nil if there are none.
	Parsed          []byte
	length          lengthCheck
	body            requestBody
	UpstreamRequest l7.Request // the head that is sent to the backend
	forwardedText   []byte     // storage for the Forwarded and X-Forwarded-For values in UpstreamRequest

	// The filters and stages.

	chain *Chain // the listener's and the route's filters
	// skipped has a bit for each filter that was left out of chain because its condition did not match; see
	// Chain.without.
	skipped uint64
	// turnaround is the index in the filter chain at which the request stopped, for example because that filter
	// responded itself. Only the filters before this index run their response phases.
	turnaround int
	// step records where to continue after a stage or a wait has interrupted the filters. It is the interrupting
	// filter's position in the current phase's filter list.
	step           int
	currentFilter  int       // index of the filter whose Request or Response phase runs
	enteredFilters int       // filters before this index run their Log phase
	Responder      Responder // nil until a stage sets it
	attachments    []Attachment

	// The attempts.
	history          attemptHistory
	load             attemptLoad   // how the current attempt counts in its backend's load
	dispatchedAt     time.Duration // loop time at which the pool was selected
	pickedByBalancer bool          // the balancer, not a filter, selected the backend
	pickedByFilter   bool          // a Pick phase selected it, and can select another one for a retry
	connectionReused bool          // the attempt's connection had served a request before
	folder           folderState

	// The response.
	response         responseProgress
	timesPhases      bool // this request is in the sample whose phases are timed
	interimSent      bool // a 1xx response was sent to the client
	responseComplete bool // the backend sent its last byte, or the response is generated
	headOnly         bool // the backend's response has no body
	hasLength        bool // the backend has announced the length of its body; filters may have changed it since
	responsePaused   bool
	flushDue         bool // see flushLater
	readsAhead       bool // the pool buffers the response; see mayReadAhead
	overflowReported bool // the response did not fit into its backlog
	generated        bool // the proxy or a filter made the response
	rejectedByServer bool // Reject or RejectSilently was called
	GeneratedError   bool // the proxy generated the response from an error
	private          bool // see Session.KeepPrivate
	challenged       bool // the response is a 401 that only asks for credentials
	atSharedLimit    bool // the last limit that delayed or rejected the request is shared with other clients
	Finished         bool

	// For the log line.
	client    netip.Addr // the client address before any filter ran
	Failure   *l7.Error
	namedHost route.Host
	status    int             // the response status, or 0 if no response was sent
	BytesIn   int64           // request body bytes received
	bytesOut  int64           // response body bytes sent
	counted   telemetry.Bytes // the part of both that the metrics already include
	StartedAt time.Duration
	// uploadedAt is when the latest piece of the request body arrived. It is no longer updated once the response head
	// has arrived. Latencies are measured from this time.
	uploadedAt    time.Duration
	attemptedAt   time.Duration // start of the last attempt, after its time in a queue
	requestSentAt time.Duration // when the last attempt sent the head
	respondedAt   time.Duration // when the response's head arrived
	progressAt    time.Duration // when the client last sent or read a part of a body
	bodyAwaitedAt time.Duration // when the wait for the next piece of the response's body began
	stall         time.Duration // see telemetry.Record.Stall
}

// The Downstream calls the following methods. They are listed in the order in which the events occur.

// Begin starts the exchange for a complete, well-formed head. req and its strings must stay valid until Done. If end is
// set, the request has no body.
func (x *Exchange) Begin(req *l7.Request, end bool) {
	x.receive(req)
	if x.View.Config.Trace != nil {
		x.beginTrace()
	}
	x.body.ended = end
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
	if x.Thread.Engine.Bans.Contains(x.client) {
		// This catches banned clients that come through another proxy. If a banned client connects directly, package
		// server closes its connection.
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
	case l.isMisdirected(req, x.Authority.Name), l != nil && x.Bind != nil && *x.Bind != l.Config.Bind && !x.mayUseChanged(l):
		x.failUnrouted(&l7.Error{Status: 421, Source: l7.FromClient, Reason: lb.Misdirected})
		return
	case route == nil && (l == nil || l.Common == nil):
		x.Fail(&l7.Error{Status: 404, Reason: lb.NoRoute})
		return
	}
	if e := x.needsHTTPS(); e != nil {
		x.failUnrouted(e)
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
	x.View, x.poolsFrom = v, v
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

// Reject responds with e to a malformed request. If the head is malformed, Reject is called instead of Begin, and req
// holds as much of the head as was parsed. If the body is malformed, Reject is called after Begin and ignores req.
// Rejected requests are counted and logged like any other.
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
	if x.Finished {
		return
	}
	if x.suspension != nil {
		x.deferRequestBody(p, end)
		return
	}
	x.BytesIn += int64(len(p))
	if x.response.isTunnel() {
		x.tunnelToUpstream(p, end)
		return
	}
	if !x.response.hasBegun() {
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
func (x *Exchange) ClientGone(err error) { x.ClientFailed(ClientError(err)) }

// ClientFailed ends the exchange with e. It sends no response, because the client cannot receive one.
func (x *Exchange) ClientFailed(e *l7.Error) {
	if !x.Finished {
		x.abandon()
		x.Finish(e)
	}
}

// ClientWritable resumes the response after Downstream.Buffered has fallen below the mark at which the response was
// paused.
func (x *Exchange) ClientWritable() {
	switch {
	case x.Finished || x.suspension != nil:
	case x.backlog != nil:
		x.backlog.spool.Yield()
	default:
		x.resumeResponseBody()
	}
}

func (x *Exchange) resumeResponseBody() {
	if !x.responsePaused {
		return
	}
	x.responsePaused, x.progressAt = false, x.Thread.Loop.Now()
	if x.Upstream != nil {
		x.Upstream.ResumeBody()
		x.RestartTimer()
	} else if x.unsentBody != nil {
		x.sendInPieces(*x.unsentBody)
	}
}

// The Upstream calls the following methods.

// UpstreamInterim receives a 1xx response other than 101.
func (x *Exchange) UpstreamInterim(status int, h l7.Header) {
	if x.response.hasBegun() || x.suspension != nil || x.internal == nil && !x.acceptsInterim(status) {
		return
	}
	x.interimSent = true
	x.Downstream.SendInterim(status, x.withoutAltSvc(h))
}

// UpstreamHead receives the response head. A 101 starts a tunnel. res and its strings must stay valid until the
// response has ended. If end is set, the response has no body and the upstream has already dropped its reference to the
// exchange.
func (x *Exchange) UpstreamHead(res *l7.Response, end bool) {
	res.Header = x.withoutAltSvc(res.Header)
	if x.load.backend != nil && !x.load.hasHead {
		x.noteHead(res, end)
	}
	if (x.Backend != nil || x.handler != nil) && !x.folder.responds {
		if res.Status >= 400 && x.retryStatus(res, end) || x.followAccelRedirect(res, end) {
			return
		}
	}
	if end {
		x.upstreamDone()
	}
	if x.suspension.deferEvent(deferredEvent{kind: eventUpstreamHead, response: res, end: end}) {
		if x.response == responseAwaited { // otherwise the proxy has generated a response, and will ignore this one
			x.response.enter(responseDeferred)
		}
		return
	}
	x.respondedAt = x.Thread.Loop.Now()
	x.Session.Response, x.hasLength = res, res.Length >= 0
	if x.Backend != nil || x.handler != nil { // otherwise the response came from a Responder or a Folder
		if !end && x.Backend != nil && x.Backend.Load.drained.Load() {
			x.endLateStream()
		}
		x.readsAhead = !end && x.Backend != nil && x.mayReadAhead(res)
		if x.Responder != nil {
			x.Responder.Observe(res) // do this first, because a Response phase may fail or the client may leave
		}
		if x.Pacer != nil {
			x.Pacer.credit()
		}
		if x.trace != nil {
			x.trace.attempt.status = res.Status
		}
		if x.View.via != nil && x.kind != KindPoolCall {
			res.Header.Add("Via", x.View.via.Of(res.Version))
		}
	} else if x.folder.responds && x.Pacer != nil {
		x.Pacer.credit()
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
		x.response.enter(responseDelayed)
		x.setTimer(waitFirstByte, emptyWait)
		return
	}
	x.response.enter(responseInFilters)
	x.responsePhases(0)
}

// UpstreamBody receives a piece of the body. The last one has end set, and may be empty.
// If the connection is a tunnel, end reports the backend's FIN.
func (x *Exchange) UpstreamBody(p []byte, end bool) {
	if x.Finished {
		return
	}
	if x.response.isTunnel() {
		if x.suspension == nil || !x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
			x.tunnelToClient(p, end)
		}
		return
	}
	if end {
		x.upstreamDone()
	} else if len(p) > 0 {
		x.noteAnswer()
	}
	if x.suspension != nil && x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
		return
	}
	if x.response == responseDelayed {
		if !x.sendDelayedHead(len(p) == 0 && end) || x.suspension.deferEvent(deferredEvent{kind: eventUpstreamBody, data: p, end: end}) {
			return
		}
	}
	if !end {
		x.RestartTimer()
	}
	x.responseBodyPhases(0, p, end)
}

// UpstreamTrailers receives the trailers, which end the body. h and its strings must stay valid until the exchange is
// released, because a Blocking phase may delay them.
func (x *Exchange) UpstreamTrailers(h l7.Header) {
	if x.Finished {
		return
	}
	if x.load.backend != nil {
		x.noteCallStatus(h)
	}
	x.upstreamDone()
	if x.suspension.deferEvent(deferredEvent{kind: eventUpstreamTrailers, header: h}) {
		return
	}
	if x.response == responseDelayed &&
		(!x.sendDelayedHead(false) || x.suspension.deferEvent(deferredEvent{kind: eventUpstreamTrailers, header: h})) {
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
	// A gRPC backend ends the call itself at the client's deadline, so do not count this as a backend failure.
	if x.pastDeadline() {
		x.endAttempt(errAbandoned)
	} else {
		x.endAttempt(e)
	}
	if !x.suspension.deferEvent(deferredEvent{kind: eventUpstreamFailed, err: e}) {
		x.attemptFailed(e)
	}
}

// upstreamWritable resumes the request body after Upstream.Buffered has fallen below the mark at which the body was
// paused.
func (x *Exchange) upstreamWritable() {
	if x.Finished || x.suspension != nil || !x.body.isPaused() {
		return
	}
	x.resumeRequestBody()
}

// Finish ends the exchange. e is non-nil if the client did not get a complete response from a backend or a filter.
// Finish aborts any attempt that is still running and starts the Log phases. A wait can defer all this; see Wait.Hurry.
func (x *Exchange) Finish(e *l7.Error) {
	if s := x.suspension; s != nil && s.Hurry != nil {
		s.deferEvent(deferredEvent{kind: eventClientGone, err: e})
		s.Hurry()
		return
	}
	x.suspension.end(outcomeGone)
	x.Finished = true
	x.Failure = e
	if e != nil && e.Reason == lb.ClientAbort {
		x.noteStall()
	}
	x.Thread.Loop.Disarm(&x.Timer)
	if x.Responder != nil && x.isUnanswered() {
		x.Responder.Unanswered()
	}
	x.abortAttempt()
	x.dropBacklog()
	x.logPhases(0)
}

// Release runs after the Log phases. It writes the log line and returns the exchange to its thread for reuse.
func (x *Exchange) Release() {
	x.Thread.record(x)
	if x.trace != nil {
		x.endTrace()
	}

	if x.windows != nil {
		x.windows.release(&x.Thread.Engine.Memory, x.Downstream.Buffered())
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

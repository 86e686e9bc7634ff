package engine

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// responseProgress says how far a response has come. docs/internals/proxy.md draws the states.
type responseProgress uint8

const (
	responseAwaited   responseProgress = iota
	responseDeferred                   // the head has arrived while the exchange was suspended
	responseDelayed                    // the head waits for the first byte of the body; see mayBeEmpty
	responseInFilters                  // the Response phases run
	responseSwitching                  // they run for a 101
	responseSent                       // the client has the head, so an error can only abort the response
	tunnelOpen                         // the client has the 101; bytes flow both ways, and bypass the filters
	tunnelExpired                      // the tunnel was idle for too long, which is logged but is no failure
)

var responseTransitions = transitions[responseProgress]{
	responseAwaited:   {responseDeferred, responseDelayed, responseInFilters, responseSwitching},
	responseDeferred:  {responseDelayed, responseInFilters, responseSwitching},
	responseDelayed:   {responseInFilters},
	responseInFilters: {responseSent},
	responseSwitching: {responseInFilters, tunnelOpen},
	tunnelOpen:        {tunnelExpired},
}

func (p *responseProgress) enter(next responseProgress) { responseTransitions.move(p, next) }

func (p responseProgress) hasBegun() bool { return p >= responseSent }
func (p responseProgress) isTunnel() bool { return p == responseSwitching || p >= tunnelOpen }

// sendResponseHead runs after the Response phases and sends the head. It also sends the body of a generated response,
// whereas a backend's body is sent by UpstreamBody.
func (x *Exchange) sendResponseHead() {
	x.leaveWriteQueue()
	res := x.Session.Response
	if x.response.isTunnel() && (x.generated || res.Status != 101) {
		x.cancelTunnel(res)
	}
	if !x.generated {
		x.setSessionCookie(res)
	}
	if x.visit.gotPage() {
		challenge.Protect(&res.Header)
	} else if x.chain.challenge != nil {
		x.givePass(res)
	}

	if x.response.isTunnel() {
		x.startTunnel(res)
		return
	}
	end := x.headOnly
	if x.generated {
		end = len(res.Body) == 0
		res.Length = int64(len(res.Body))
		if res.Status == 304 {
			// Omit Content-Length, because in a 304 it would have to match the 200 response (RFC 9110, section 8.6).
			res.Length = -1
		}
		if x.Session.Request.Method == "HEAD" {
			end = true
		}
	}
	if len(x.chain.responseBody) > 0 {
		x.describeBody(res, end)
	}
	if x.private {
		httpmsg.MakePrivate(&res.Header)
	}
	if (x.GeneratedError || x.folder.failed) && res.Header.Has("cache-control") {
		res.Header.Set("Cache-Control", "no-store") // caches must not store an error, even if a filter allows it for the route
	}
	if len(x.chain.bandwidth) > 0 && !end && !x.generated && x.kind == KindClient {
		x.beginThrottle()
	}
	x.response.enter(responseSent)
	x.status = res.Status
	x.challenged = res.Status == 401 && isChallenge(x.Session.Request, res)
	trailers := len(res.Trailer) > 0 && x.generated
	x.Downstream.SendHead(res, end && !trailers)
	switch {
	case end && !trailers:
		x.Finish(x.Failure)
	case x.generated:
		x.sendGeneratedBody(res)
	}
}

// CheckedResponse is like CheckedRequest, but returns the raw response head.
func (x *Exchange) CheckedResponse(res *l7.Response) []byte {
	if r := x.responseH1; r != nil && res == &r.response && !x.chain.changesOut {
		return r.head
	}
	return nil
}

// sendGeneratedBody sends body and trailers of a generated response.
func (x *Exchange) sendGeneratedBody(res *l7.Response) {
	trailers := res.Trailer
	if len(res.Body) > HighWater && len(trailers) == 0 && x.maySendInPieces() {
		x.awaitClient()
		x.sendInPieces(res.Body)
		return
	}
	if len(trailers) == 0 {
		x.responseBodyPhases(0, res.Body, true)
		return
	}
	if serial := x.Serial; len(res.Body) > 0 {
		x.responseBodyPhases(0, res.Body, false)
		if x.Serial != serial || x.Finished {
			return // a filter failed
		}
	}
	x.UpstreamTrailers(trailers)
}

// awaitClient prepares for the rest of a response to wait in the proxy until the client reads it.
func (x *Exchange) awaitClient() {
	x.stopTimer() // the connection has its own timeout for a client that does not read
	// Re-arm the timer only if the deadline is still ahead. If it has passed, this body may be the error page for that
	// very timeout, and must not be cut off.
	if x.Deadline > 0 && !x.pastDeadline() {
		x.setTimer(waitNothing, x.Deadline-x.Thread.Loop.Now())
	}
	if x.body.isPaused() {
		// Resume reading the upload, because many clients read the response only after they have finished sending.
		x.resumeClient()
	}
}

// maySendInPieces reports whether the exchange may stay open until the client has read a generated body.
// The rest of the request is discarded meanwhile, because many clients read only after finishing their upload.
func (x *Exchange) maySendInPieces() bool { return x.kind == KindClient && !x.chain.blockingOut }

// sendInPieces sends a long generated body only as fast as the client reads. ClientWritable calls sendInPieces again
// for the rest. If the body were sent at once, a client that does not read would make the proxy buffer one copy for
// each stream.
func (x *Exchange) sendInPieces(body []byte) {
	const piece = HighWater / 2
	x.unsentBody = nil
	for serial := x.Serial; len(body) > piece; {
		x.responseBodyPhases(0, body[:piece], false)
		if x.Serial != serial || x.Finished {
			return // a filter failed
		}
		body = body[piece:]
		if x.Downstream.Buffered() > HighWater {
			x.unsentBody, x.responsePaused, x.progressAt = new(body), true, x.Thread.Loop.Now()
			return
		}
	}
	x.responseBodyPhases(0, body, true)
}

// HasUnsentBody reports whether the rest of a generated or buffered response waits for the client to read.
func (x *Exchange) HasUnsentBody() bool { return x.unsentBody != nil || x.backlog.holdsTheRest() }

// sendResponseTrailers ends the body with trailers. Filters can change them in the last
// ResponseBody phase.
func (x *Exchange) sendResponseTrailers(h l7.Header) {
	if x.FiltersResponseBody() {
		h = httpfield.WithoutDigests(h)
	}
	x.Session.Trailer = h
	x.responseBodyPhases(0, nil, true)
}

// forwardResponseBody sends a filtered piece of the body to the client.
func (x *Exchange) forwardResponseBody(p []byte, end bool) {
	if x.throttle != nil && x.backlog == nil && !x.throttle.admits(len(p)) {
		x.beginBacklog()
	}
	if x.backlog != nil {
		x.addToBacklog(p, end)
		return
	}
	x.bytesOut += int64(len(p))
	if end && len(x.Session.Trailer) > 0 {
		if len(p) > 0 {
			x.Downstream.SendBody(p, false)
		}
		x.Downstream.SendTrailers(x.Session.Trailer)
	} else {
		x.Downstream.SendBody(p, end)
	}
	if end {
		x.Finish(x.Failure)
		return
	}
	x.applyBackpressure()
}

// applyBackpressure stops reading from the backend while the client does not read, unless the pool buffers.
func (x *Exchange) applyBackpressure() {
	switch {
	case x.Upstream == nil || x.Downstream.Buffered() <= HighWater:
	case x.readsAhead:
		x.beginBacklog()
	default:
		x.pauseResponseBody()
	}
}

func (x *Exchange) pauseResponseBody() {
	if !x.responsePaused {
		x.responsePaused, x.progressAt = true, x.Thread.Loop.Now()
		x.Upstream.PauseBody()
	}
}

// Respond sends a response that a filter or the proxy generated. The response first passes through the Response phases.
func (x *Exchange) Respond(res *l7.Response) {
	if res.Status == 0 {
		res.Status = 200
	}
	if grpc.ExpectsStatus(x.Session.Request) {
		res = x.asGRPC(res)
	}
	if x.response != responseSwitching { // cancelTunnel leaves that state
		x.response.enter(responseInFilters)
	}
	x.generated, x.responseComplete, x.Session.Response = true, true, res
	x.responsePhases(0)
}

// Fail responds with an error. A filter can supply the response in its Fail phase. If a response has already begun,
// Fail aborts that response instead.
func (x *Exchange) Fail(e *l7.Error) {
	x.Failure = e
	x.queued.end(outcomeGone)
	if x.response.hasBegun() {
		x.abort(e)
		return
	}
	if x.kind == KindPeer {
		x.Downstream.RefuseStream()
		x.Finish(e)
		return
	}
	x.Thread.Loop.Disarm(&x.Timer)
	x.body.drop(x.Thread.Loop)
	x.failPhases(0)
}

// respondWithError responds with x.Failure if no filter supplied a response. The response passes through the Response
// phases, because scripts in a browser cannot read an error without CORS fields.
func (x *Exchange) respondWithError() {
	x.GeneratedError = true
	x.Respond(httpmsg.ErrorResponse(x.Session.Request, x.Failure))
}

// abort ends a response that has begun, in such a way that the client recognises the response as incomplete.
func (x *Exchange) abort(e *l7.Error) {
	if !x.endCall(e) {
		x.Downstream.Abort(e)
	}
	x.Finish(e)
}

// acceptsInterim reports whether the client should get an interim response (1xx).
//
// A 100 goes only to clients that sent Expect. RFC 9110, section 15.2.1, lets a client ignore an unexpected 100, but
// Node.js's undici reports it as an error.
//
// Other interim responses depend on the listener's early_hints setting, because some clients mistake them for the final
// response. Examples are Python's http.client over HTTP/1, and Reactor Netty over HTTP/2. Browsers use a 103 only while
// they navigate to a page, and only over HTTP/2 or HTTP/3.
func (x *Exchange) acceptsInterim(status int) bool {
	req := x.Session.Request
	if req.Version == l7.HTTP10 {
		return false
	}
	if status == 100 {
		// Do not send another 100 on a retry if the client has already started to send the body.
		return req.Header.Has("expect") && (x.Session.Attempt <= 1 || x.BytesIn == 0)
	}
	l := x.Thread.ListenerOf(x.View.Snapshot, req.Listener)
	switch l.Config.EarlyHints {
	case config.EarlyHintsAll:
		return true
	case config.EarlyHintsOff:
		return false
	}
	return req.Version >= l7.HTTP20 && req.Header.Get("sec-fetch-mode") == "navigate"
}

// withoutAltSvc removes Alt-Svc (RFC 7838) in place if the fields come from a backend. It names the backend's own ports,
// which clients would try at the proxy's address. A handler's field stays, and so does one from another node's cache,
// where a filter has set it.
func (x *Exchange) withoutAltSvc(h l7.Header) l7.Header {
	if x.Backend != nil && h.Has("alt-svc") && x.Backend.Pool.Config.Name != PeerListener {
		h.Del("alt-svc")
	}
	return h
}

// callStatus returns the grpc-status of a call, or "" if there is none.
func (x *Exchange) callStatus() string {
	if v, ok := x.Session.Trailer.Lookup("grpc-status"); ok {
		return v
	}
	if x.Session.Response == nil {
		return ""
	}
	return x.Session.Response.Header.Get("grpc-status")
}

// endCall ends a gRPC response that has already begun by sending e's status in the trailers. Trailers are better than a
// stream reset, which the client would report as INTERNAL whatever the cause. endCall returns false if it cannot send
// them, because a filter transforms the body or the client is not reading.
func (x *Exchange) endCall(e *l7.Error) bool {
	req, res := x.Session.Request, x.Session.Response
	if !grpc.IsCall(req) || !grpc.IsNative(req) || res.Status != 200 || res.Length >= 0 || x.response.isTunnel() || x.responsePaused ||
		!strings.HasPrefix(res.Header.Get("content-type"), "application/grpc") || x.FiltersResponseBody() {
		return false
	}
	x.Session.Trailer = l7.Header{{Name: "grpc-status", Value: strconv.Itoa(grpc.Status(e))},
		{Name: "grpc-message", Value: string(e.Reason)}}
	x.Downstream.SendTrailers(x.Session.Trailer)
	return true
}

// asGRPC converts a response generated by a filter or a route into the form that a gRPC client expects.
func (x *Exchange) asGRPC(res *l7.Response) *l7.Response {
	if res.Status == 200 && strings.HasPrefix(res.Header.Get("content-type"), "application/grpc") {
		return res
	}
	status := grpc.Status(&l7.Error{Status: res.Status})
	if res.Status/100 == 3 && x.turnaround < len(x.chain.Filters) && x.chain.Filters[x.turnaround].Authorizes {
		// A redirect from an authorising filter leads to a login page, so report it like a 401.
		status = grpc.Status(&l7.Error{Status: 401})
	}
	message, h := "HTTP status "+strconv.Itoa(res.Status), slices.Clone(res.Header)
	if own, err := strconv.Atoi(h.Get("grpc-status")); err == nil && own > 0 {
		status, message = own, cmp.Or(h.Get("grpc-message"), message)
	}
	return grpc.Response(x.Session.Request, status, message, httpfield.Without(httpfield.Without(h, "grpc-status"), "grpc-message"))
}

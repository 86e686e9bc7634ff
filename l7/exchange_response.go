package l7

import (
	"strconv"
	"time"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/h1"
)

// sendResponseHead follows the Response phases. It sends the head, and the body if the
// response was generated; upstreamBody sends that of a backend.
func (x *exchange) sendResponseHead() {
	res := x.session.Response
	if x.tunnel && (x.generated || res.Status != 101) {
		x.cancelTunnel(res)
	}
	if !x.generated {
		x.setSessionCookie(res)
	}

	if x.tunnel {
		x.startTunnel(res)
		return
	}
	end := x.headOnly
	if x.generated {
		end = len(res.Body) == 0
		res.Length = int64(len(res.Body))
		if x.session.Request.Method == "HEAD" {
			end = true
		}
	}
	if len(x.chain.responseBody) > 0 {
		x.describeBody(res, end)
	}
	if x.private {
		makePrivate(&res.Header)
	}
	if x.generatedError && res.Header.Has("cache-control") {
		res.Header.Set("Cache-Control", "no-store") // caches must not store an error, even if a filter allows it for the route
	}
	x.responseHeadSent = true
	x.status = res.Status
	trailers := len(res.Trailer) > 0 && x.generated
	x.downstream.sendHead(res, end && !trailers)
	switch {
	case end && !trailers:
		x.finish(x.failure)
	case x.generated:
		x.sendGeneratedBody(res)
	}
}

// checkedResponse is checkedRequest for a response.
func (x *exchange) checkedResponse(res *Response) []byte {
	if r := x.responseH1; r != nil && res == &r.response && !x.chain.changesOut {
		return r.head
	}
	return nil
}

// sendGeneratedBody sends body and trailers of a generated response.
func (x *exchange) sendGeneratedBody(res *Response) {
	trailers := res.Trailer
	if len(trailers) == 0 {
		x.filterResponseBody(res.Body, true)
		return
	}
	if serial := x.serial; len(res.Body) > 0 {
		if x.filterResponseBody(res.Body, false); x.serial != serial || x.finished {
			return // a filter failed
		}
	}
	x.upstreamTrailers(trailers)
}

// filterResponseBody runs the ResponseBody phases on a piece of the body.
// forwardResponseBody follows.
func (x *exchange) filterResponseBody(p []byte, end bool) {
	if x.chain.blockingOut && x.filtersResponseBody() {
		x.offloadResponseBody(p, end)
		return
	}
	var e *Error
	if len(x.chain.responseBody) > 0 {
		p, e = x.responseBodyPhases(p, end)
	}
	x.forwardResponseBody(p, end, e)
}

// sendResponseTrailers ends the body with trailers. Filters can change them in the last
// ResponseBody phase.
func (x *exchange) sendResponseTrailers(h Header) {
	if x.filtersResponseBody() {
		h = withoutDigests(h)
	}
	x.session.Trailer = h
	x.filterResponseBody(nil, true)
}

// forwardResponseBody sends a filtered piece of the body to the client. e is the error of a
// filter.
func (x *exchange) forwardResponseBody(p []byte, end bool, e *Error) {
	if e != nil {
		x.abortAttempt()
		x.abort(e)
		return
	}
	x.bytesOut += int64(len(p))
	if end && len(x.session.Trailer) > 0 {
		if len(p) > 0 {
			x.downstream.sendBody(p, false)
		}
		x.downstream.sendTrailers(x.session.Trailer)
	} else {
		x.downstream.sendBody(p, end)
	}
	if end {
		x.finish(x.failure)
		return
	}
	x.applyBackpressure()
}

// applyBackpressure stops reading from the backend while the client does not read.
func (x *exchange) applyBackpressure() {
	if !x.responsePaused && x.upstream != nil && x.downstream.buffered() > highWater {
		x.responsePaused = true
		x.upstream.pauseBody()
	}
}

// respond sends a response that a filter or the proxy generated. It passes the Response
// phases first.
func (x *exchange) respond(res *Response) {
	if expectsGRPCStatus(x.session.Request) {
		res = x.asGRPC(res)
	}
	x.generated = true
	x.responseComplete = true
	x.session.Response = res
	x.responsePhases(0)
}

// fail responds with an error. A filter can supply the response in its Fail phase. If a
// response has begun, fail aborts it.
func (x *exchange) fail(e *Error) {
	x.failure = e
	if x.responseHeadSent {
		x.abort(e)
		return
	}
	if x.servesNode() {
		x.downstream.refuseStream()
		x.finish(e)
		return
	}
	x.thread.loop.Disarm(&x.timer)
	x.failPhases(0)
}

// respondWithError responds with x.failure if no filter did. The response passes the
// Response phases because scripts in a browser cannot read an error without CORS fields.
func (x *exchange) respondWithError() {
	x.generatedError = true
	x.respond(errorResponse(x.session.Request, x.failure))
}

// abort ends a response that has begun, so that the client recognizes it as incomplete.
func (x *exchange) abort(e *Error) {
	if !x.endCall(e) {
		x.downstream.abort(e)
	}
	x.finish(e)
}

// errorResponse returns the response for an error: text, or a status for clients of gRPC.
func errorResponse(req *Request, e *Error) *Response {
	if expectsGRPCStatus(req) {
		return grpcResponse(req, grpcStatus(e), string(e.Reason), e.Header)
	}
	text := strconv.Itoa(e.Status) + " " + h1.Reason(e.Status) + ": " + string(e.Reason) + "\n"
	res := &Response{Status: e.Status, Body: []byte(text)}
	res.Header.Add("Content-Type", "text/plain; charset=utf-8")
	res.Header = append(res.Header, e.Header...)
	if e.Status == 405 {
		res.Header.Add("Allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")
	}
	if e.Status == 503 || e.Status == 429 {
		seconds := max(1, (e.RetryAfter+time.Second-1)/time.Second)
		res.Header.Add("Retry-After", strconv.FormatInt(int64(seconds), 10))
	}
	return res
}

// fixedResponse returns the response of a route with respond.
func fixedResponse(r *config.Respond) *Response {
	res := &Response{Status: r.Status, Body: []byte(r.Body)}
	for _, f := range sortedFields(r.Headers) {
		res.Header.Add(f.Name, f.Value)
	}
	if r.Body != "" && !res.Header.Has("content-type") {
		res.Header.Add("Content-Type", "text/plain; charset=utf-8")
	}
	return res
}

// redirectResponse returns the response of a route with redirect. Parts of the URL that the
// route does not set are those of the request, whose scheme is clientScheme.
func redirectResponse(req *Request, clientScheme string, r *config.Redirect) *Response {
	scheme, host, target := r.Scheme, r.Host, r.Path
	if scheme == "" {
		scheme = clientScheme
	}
	if host == "" {
		host = req.HostOrLocal()
		if scheme != clientScheme {
			a, _ := h1.ParseAuthority(host)
			host = a.Name // the port of one scheme is wrong for the other
		}
	}
	if target == "" {
		target = req.Target
	}
	res := &Response{Status: r.Status}
	if host != "" { // without a host, as over a Unix socket, the URL is relative
		target = scheme + "://" + host + target
	}
	res.Header.Add("Location", target)
	return res
}

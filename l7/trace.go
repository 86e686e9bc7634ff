package l7

import (
	"encoding/hex"
	"math/rand/v2"
	"net/netip"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb"
)

// requestTrace is the part that an exchange has in a distributed trace. The request of a client
// is a server span, and each attempt is a client span below it. Mirrored requests, subrequests and
// fetches of the cache add their attempts to the span of the request that caused them.
type requestTrace struct {
	traceContext        // of the server span
	parent       spanID // of the server span; zero: the trace begins here
	serves       bool   // this exchange reports the server span
	attempt      attemptSpan
	field        [traceparentLength]byte // memory of the value that the backend gets
}

// attemptSpan is the span of an attempt in progress.
type attemptSpan struct {
	id      spanID
	backend *builtBackend // nil: no attempt is in progress
	number  int           // from 1
	start   time.Duration // loop time
	status  int           // of the backend's response; 0: none
}

func (t *requestTrace) reset() { *t = requestTrace{} }

// beginTrace continues the trace of a request, or begins one.
func (x *exchange) beginTrace() {
	settings, req := x.view.config.Trace, x.session.Request
	c, continued := findTraceparent(req.Header)
	switch {
	case x.kind == kindPeer: // the other node has applied the settings
		if !continued {
			return
		}
	case !continued, settings.Keep == "never", settings.Keep == "trusted" && !x.session.Trusted():
		c = traceContext{trace: newTraceID(), sampled: rand.Float64() < float64(settings.Share)}
		req.Header.Del("tracestate") // it belongs to another trace
	}
	parent := c.span
	c.span = newSpanID()
	x.joinTrace(c)
	x.trace.parent, x.trace.serves = parent, true
}

// traceContext returns the server span of the request. It is zero without tracing.
func (x *exchange) traceContext() traceContext {
	if x.trace == nil {
		return traceContext{}
	}
	return x.trace.traceContext
}

// joinTrace makes the attempts of x children of a span, unless that is zero.
func (x *exchange) joinTrace(c traceContext) {
	if c.span != (spanID{}) {
		x.trace = x.thread.traces.get()
		x.trace.traceContext = c
	}
}

// beginAttemptSpan begins the span of an attempt, which includes its time in a queue.
func (x *exchange) beginAttemptSpan(b *builtBackend) {
	x.endAttemptSpan(nil) // of an attempt that left the queue of another backend
	x.trace.attempt = attemptSpan{id: newSpanID(), backend: b, number: x.session.Attempt, start: x.attemptedAt}
}

// propagateTrace makes the attempt the parent of the backend's spans.
func (x *exchange) propagateTrace() {
	t := x.trace
	value := traceContext{t.trace, t.attempt.id, t.sampled}.appendTo(t.field[:0])
	x.upstreamRequest.Header.Set("traceparent", unsafe.String(unsafe.SliceData(value), len(value)))
}

// endAttemptSpan reports the attempt in progress, if there is one. e is its failure, or nil.
func (x *exchange) endAttemptSpan(e *Error) {
	if x.trace.attempt.backend != nil && x.reportsSpans() {
		x.thread.reportSpan(x.appendAttemptSpan(x.thread.spanText[:0], e))
	}
	x.trace.attempt.backend = nil
}

// endTrace reports the spans that end with the exchange.
func (x *exchange) endTrace() {
	x.endAttemptSpan(x.failure)
	if x.trace.serves && x.reportsSpans() {
		x.thread.reportSpan(x.appendServerSpan(x.thread.spanText[:0]))
	}
	x.thread.traces.put(x.trace)
	x.trace = nil
}

func (x *exchange) reportsSpans() bool { return x.trace.sampled && x.thread.engine.options.Span != nil }

func (t *thread) reportSpan(text []byte) {
	t.spanText = text
	t.engine.options.Span(text)
}

// This file writes spans in the JSON encoding of OTLP. Names, attributes and status follow the
// semantic conventions of OpenTelemetry for HTTP spans. Queries are omitted, because they may
// contain secrets.

// The values of SpanKind.
const (
	spanServer = '2'
	spanClient = '3'
)

// appendServerSpan appends the span of a finished request.
func (x *exchange) appendServerSpan(dst []byte) []byte {
	s, req, pattern := &x.session, x.session.Request, ""
	if s.Route != nil {
		pattern = s.Route.Config.Match.Path
	}
	o := x.outcome()
	dst = x.appendSpanStart(dst, spanServer, x.trace.span, x.trace.parent, x.startedAt)
	dst = appendSpanName(dst, req.Method, pattern)
	dst = appendAttribute(dst, "http.route", pattern)
	dst = appendAttribute(dst, "url.scheme", s.Scheme())
	dst = appendAttribute(dst, "url.path", req.Path())
	dst = appendAttribute(dst, "server.address", x.authority.Name)
	dst = appendAddressAttribute(dst, "client.address", s.Client())
	dst = appendAttribute(dst, "network.protocol.version", spanVersion(req.Version))
	dst = appendAttribute(dst, "user_agent.original", req.Header.Get("user-agent"))
	dst = appendNumberAttribute(dst, "http.request.body.size", o.bytesIn)
	dst = appendNumberAttribute(dst, "http.response.body.size", o.bytesOut)
	dst = appendAttribute(dst, "lbd.listener", o.listener)
	if s.Route != nil {
		dst = appendAttribute(dst, "lbd.route", s.Route.Name)
	}
	dst = appendAttribute(dst, "lbd.cache", cacheResultNames[o.cache])
	dst = appendAttribute(dst, "lbd.grpc_status", o.grpcStatus)
	dst = appendAttribute(dst, "lbd.request_id", req.Header.Get("x-request-id"))
	e := x.failure
	failed := o.status >= 500 || isServerFault(o.grpcStatus) || e != nil && e.Status >= 500 && e.Reason != lb.NotCached
	return appendSpanEnd(dst, o.status, e, failed)
}

// appendAttemptSpan appends the span of the attempt that has ended, with the failure e or nil.
func (x *exchange) appendAttemptSpan(dst []byte, e *Error) []byte {
	a := &x.trace.attempt
	dst = x.appendSpanStart(dst, spanClient, a.id, x.trace.span, a.start)
	dst = appendSpanName(dst, x.session.Request.Method, "")
	if path, unix := strings.CutPrefix(a.backend.Address(), "unix:"); unix {
		dst = appendAttribute(dst, "server.address", path)
	} else if address, err := netip.ParseAddrPort(a.backend.Address()); err == nil {
		dst = appendAddressAttribute(dst, "server.address", address.Addr())
		dst = appendNumberAttribute(dst, "server.port", int64(address.Port()))
	}
	dst = appendNumberAttribute(dst, "http.request.resend_count", int64(a.number-1))
	dst = appendAttribute(dst, "lbd.pool", a.backend.pool.Name())
	return appendSpanEnd(dst, a.status, e, a.status >= 400 || e != nil && e.Source != FromClient)
}

// appendSpanStart opens a span that ends now.
func (x *exchange) appendSpanStart(dst []byte, kind byte, id, parent spanID, start time.Duration) []byte {
	dst = hex.AppendEncode(append(dst, `{"traceId":"`...), x.trace.trace[:])
	dst = hex.AppendEncode(append(dst, `","spanId":"`...), id[:])
	if parent != (spanID{}) {
		dst = hex.AppendEncode(append(dst, `","parentSpanId":"`...), parent[:])
	}
	dst = strconv.AppendInt(append(dst, `","startTimeUnixNano":"`...), x.thread.loop.At(start).UnixNano(), 10)
	dst = strconv.AppendInt(append(dst, `","endTimeUnixNano":"`...), x.thread.loop.Time().UnixNano(), 10)
	dst = append(append(dst, `","kind":`...), kind)
	return appendText(dst, `,"traceState":`, x.session.Request.Header.Get("tracestate"))
}

// The functions below append an attribute, unless it has the zero value.

package engine

import (
	"math/rand/v2"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// requestTrace holds an exchange's part in a distributed trace. A client request is a server span, and each attempt is
// a client span below it. Mirrored requests, subrequests and cache fetches add their attempts under the span of the
// request that caused them.
type requestTrace struct {
	telemetry.TraceContext                  // identifies the server span
	parent                 telemetry.SpanID // the server span's parent; zero if the trace begins here
	serves                 bool             // this exchange reports the server span
	attempt                attemptSpan
	field                  [telemetry.TraceparentLength]byte // backs the traceparent value sent to the backend
}

// attemptSpan is the span of an attempt in progress.
type attemptSpan struct {
	id      telemetry.SpanID
	backend *Backend      // nil if no attempt is in progress
	number  int           // the first attempt is 1
	start   time.Duration // loop time
	status  int           // the backend's response status, or 0 if there is none
}

func (t *requestTrace) Reset() { *t = requestTrace{} }

// beginTrace continues the trace of a request, or begins one.
func (x *Exchange) beginTrace() {
	settings, req := x.View.Config.Trace, x.Session.Request
	c, continued := telemetry.FindTraceparent(req.Header)
	switch {
	case x.kind == KindPeer: // follow the other node's decision on whether to trace the request
		if !continued {
			return
		}
	case !continued, settings.Keep == "never", settings.Keep == "trusted" && !x.Session.Trusted():
		c = telemetry.TraceContext{Trace: telemetry.NewTraceID(), Sampled: rand.Float64() < float64(settings.Share)}
		req.Header.Del("tracestate") // it describes the client's trace, which is not being continued
	}
	parent := c.Span
	c.Span = telemetry.NewSpanID()
	x.joinTrace(c)
	x.trace.parent, x.trace.serves = parent, true
}

// context returns the server span of the request, or the zero value if tracing is off.
func (t *requestTrace) context() telemetry.TraceContext {
	if t == nil {
		return telemetry.TraceContext{}
	}
	return t.TraceContext
}

// joinTrace makes x's attempts children of the span c. It does nothing if c is zero.
func (x *Exchange) joinTrace(c telemetry.TraceContext) {
	if c.Span != (telemetry.SpanID{}) {
		x.trace = x.Thread.traces.Get()
		x.trace.TraceContext = c
	}
}

// beginAttemptSpan begins the span of an attempt. The span includes any time in a queue.
func (x *Exchange) beginAttemptSpan(b *Backend) {
	x.endAttemptSpan(nil) // an earlier span is still open if the request left another backend's queue
	x.trace.attempt = attemptSpan{id: telemetry.NewSpanID(), backend: b, number: x.Session.Attempt, start: x.attemptedAt}
}

// propagateTrace makes the attempt the parent of the backend's spans.
func (x *Exchange) propagateTrace() {
	t := x.trace
	value := telemetry.TraceContext{Trace: t.Trace, Span: t.attempt.id, Sampled: t.Sampled}.AppendTo(t.field[:0])
	x.UpstreamRequest.Header.Set("traceparent", unsafe.String(unsafe.SliceData(value), len(value)))
}

// endAttemptSpan reports the attempt in progress, if there is one. e is the attempt's failure, or nil.
func (x *Exchange) endAttemptSpan(e *l7.Error) {
	if x.trace.attempt.backend != nil && x.reportsSpans() {
		x.Thread.reportSpan(x.appendAttemptSpan(x.Thread.spanText[:0], e))
	}
	x.trace.attempt.backend = nil
}

// endTrace reports the spans that end with the exchange.
func (x *Exchange) endTrace() {
	x.endAttemptSpan(x.Failure)
	if x.trace.serves && x.reportsSpans() {
		x.Thread.reportSpan(x.appendServerSpan(x.Thread.spanText[:0]))
	}
	x.Thread.traces.Put(x.trace)
	x.trace = nil
}

func (x *Exchange) reportsSpans() bool { return x.trace.Sampled && x.Thread.Engine.options.Span != nil }

func (t *Thread) reportSpan(text []byte) {
	t.spanText = text
	t.Engine.options.Span(text)
}

// appendServerSpan appends the span of a finished request.
func (x *Exchange) appendServerSpan(dst []byte) []byte {
	return telemetry.AppendServerSpan(dst, x.span(x.trace.Span, x.trace.parent, x.StartedAt), x.Authority.Name, x.outcome(), x.Failure)
}

// appendAttemptSpan appends the span of the attempt that has ended, with the failure e or nil.
func (x *Exchange) appendAttemptSpan(dst []byte, e *l7.Error) []byte {
	a := &x.trace.attempt
	return telemetry.AppendAttemptSpan(dst, x.span(a.id, x.trace.Span, a.start), &a.backend.Backend, a.number, a.status, e)
}

// span returns a span that ends now.
func (x *Exchange) span(id, parent telemetry.SpanID, start time.Duration) telemetry.Span {
	l := x.Thread.Loop
	return telemetry.Span{Session: &x.Session, Trace: x.trace.Trace, ID: id, Parent: parent, Start: l.At(start), End: l.Time()}
}

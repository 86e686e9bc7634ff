package l7

import (
	"math/rand/v2"
	"time"
	"unsafe"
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
	case x.servesNode(): // the other node has applied the settings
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

func (x *exchange) reportsSpans() bool { return x.trace.sampled && x.thread.proxy.options.Span != nil }

func (t *thread) reportSpan(text []byte) {
	t.spanText = text
	t.proxy.options.Span(text)
}

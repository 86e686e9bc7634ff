package l7

import (
	"strings"

	"github.com/cirque-lb/lb/l7/share"
)

// mirrorCopy is a copy of a request for a second pool. It is collected while the backend
// receives the request, and sent when it is complete. The response to the copy is
// discarded, and its failure does not affect the request.
type mirrorCopy struct {
	pool    *builtPool
	body    []byte
	request *Request // nil until the backend has the head
}

// Requests beyond these limits are not mirrored, only counted.
const (
	maxCopies   = 128         // copies in progress per thread, see share.Counter
	maxCopyBody = replayLimit // bytes
)

// mirrorHead copies the head that the backend gets in the first attempt.
func (x *exchange) mirrorHead() {
	c := x.mirror
	if c == nil || c.request != nil {
		return
	}
	c.request = cloneRequest(&x.upstreamRequest)
	c.request.Header.Del("expect") // the copy is sent with its body, without a 100 in between
	x.mirrorBody(nil)
}

// mirrorBody copies a filtered piece of the body, and sends the copy when it is complete.
func (x *exchange) mirrorBody(p []byte) {
	c := x.mirror
	if c == nil {
		return
	}
	if len(c.body)+len(p) > maxCopyBody {
		x.thread.countCopy(c.pool, "too_large")
		x.mirror = nil
		return
	}
	c.body = append(c.body, p...)
	if c.request == nil || !x.requestComplete {
		return
	}
	x.mirror = nil
	owner := x.session.ShareOwner()
	if !x.thread.copies.Acquire(owner, maxCopies) {
		x.thread.countCopy(c.pool, "busy")
		return
	}
	x.sendCopy(c, owner)
}

// sendCopy sends the copy in an exchange of its own, without filters.
func (x *exchange) sendCopy(c *mirrorCopy, owner share.Client) {
	t := x.thread
	y := t.newExchange(mirrorSink{copySink{t}, owner})
	y.mirrorPool = c.pool
	y.register(c.request)
	y.view = x.view
	y.joinTrace(x.traceContext())
	route := x.route
	y.setRoute(route)
	y.setPool(c.pool)
	y.deadline = y.startedAt + route.Config.Timeout.Total
	y.requestComplete, y.bufferFromStart = true, true
	y.trailers = x.trailers.Clone()
	y.requestBuffer = t.loop.Append(nil, c.body)
	y.bytesIn = int64(len(c.body))
	y.dispatchedAt = y.startedAt
	c.pool.budget.request(y.startedAt)
	y.attempt()
}

// countCopy counts a copy by its result: sent, failed, busy or too_large.
func (t *thread) countCopy(pool *builtPool, result string) {
	t.tally.event("lbd_mirrored_requests_total", "pool", pool.Name(), "result", result)
}

// recordCopy counts a copy whose exchange has ended. It replaces the log line.
func (t *thread) recordCopy(x *exchange) {
	result := "sent"
	if x.failure != nil {
		result = "failed"
	}
	t.countCopy(x.mirrorPool, result)
}

// copySink has the methods of a downstream that discards the response.
type copySink struct{ t *thread }

func (copySink) sendInterim(int, Header)  {}
func (copySink) sendHead(*Response, bool) {}
func (copySink) sendBody([]byte, bool)    {}
func (copySink) sendTrailers(Header)      {}
func (copySink) pauseBody()               {}
func (copySink) resumeBody()              {}
func (copySink) buffered() int            { return 0 }
func (copySink) room() int                { return largeRead }
func (copySink) servedBefore() bool       { return false }
func (copySink) countAsReset()            {}
func (copySink) abort(*Error)             {}
func (copySink) refuseStream() bool       { return false }
func (copySink) done()                    {}

// mirrorSink is the downstream of a copy, which counts in thread.copies.
type mirrorSink struct {
	copySink
	owner share.Client
}

func (m mirrorSink) done() { m.t.copies.Release(m.owner) }

// cloneRequest returns a copy that does not share memory with r.
func cloneRequest(r *Request) *Request {
	c := *r
	for _, s := range []*string{&c.Method, &c.Scheme, &c.Host, &c.Target, &c.Upgrade, &c.Listener, &c.ServerName, &c.Certificate} {
		*s = strings.Clone(*s)
	}
	c.Header = r.Header.Clone()

	return &c
}

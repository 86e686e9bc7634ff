package l7

import (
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
	x.thread.start(mirrorSink{thread: x.thread, owner: owner}, &internalRequest{
		Kind: kindMirror, Request: c.request, Route: x.route, Pool: c.pool, Parent: x.asParent(),
		Deadline: x.thread.loop.Now() + x.route.Config.Timeout.Total, body: c.body, trailers: x.trailers.Clone(),
	})
}

// countCopy counts a copy by its result: sent, failed, busy or too_large.
func (t *thread) countCopy(pool *builtPool, result string) {
	t.tally.event("lbd_mirrored_requests_total", "pool", pool.Name(), "result", result)
}

// mirrorSink is the downstream of a copy, which counts in thread.copies.
type mirrorSink struct {
	discard
	thread *thread
	owner  share.Client
}

func (m mirrorSink) ended(x *exchange) {
	result := "sent"
	if x.failure != nil {
		result = "failed"
	}
	m.thread.countCopy(x.pool(), result)
	m.thread.copies.Release(m.owner)
}

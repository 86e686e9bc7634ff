package engine

import (
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// MirrorCopy is a copy of a request for a second pool. The copy is collected while the backend receives the original,
// and is sent once complete. The response to the copy is discarded, and a failure of the copy does not affect the
// original request.
type MirrorCopy struct {
	pool    *Pool
	body    []byte
	request *l7.Request // nil until the head has been sent to the backend
}

// A request that would exceed one of these limits is not mirrored. It still appears in the mirroring metric.
const (
	MaxCopies   = 128         // copies in progress per thread, see fairshare.Counter
	MaxCopyBody = ReplayLimit // bytes
)

// mirrorHead copies the head that the backend gets in the first attempt.
func (x *Exchange) mirrorHead() {
	c := x.PendingMirror
	if c == nil || c.request != nil {
		return
	}
	c.request = httpmsg.CloneRequest(&x.UpstreamRequest)
	c.request.Header.Del("expect") // the copy is sent with its body, without a 100 in between
	if x.kind == KindClient {
		c.request.Header = x.withoutUnverified(c.request.Header, x.View.guards.ofPool(c.pool.Name))
	}
	if c.request.Body != nil {
		c.body, c.request.Body = nil, nil
	}
	x.mirrorBody(x.UpstreamRequest.Body)
}

// mirrorBody copies a filtered piece of the body, and sends the copy when it is complete.
func (x *Exchange) mirrorBody(p []byte) {
	c := x.PendingMirror
	if c == nil {
		return
	}
	if len(c.body)+len(p) > MaxCopyBody {
		x.Thread.countCopy(c.pool, "too_large")
		x.PendingMirror = nil
		return
	}
	c.body = append(c.body, p...)
	if c.request == nil || !x.body.ended {
		return
	}
	x.PendingMirror = nil
	owner := stock.Of(&x.Session).ShareOwner()
	if !x.Thread.Copies.Acquire(owner, MaxCopies) {
		x.Thread.countCopy(c.pool, "busy")
		return
	}
	x.Thread.Start(mirrorSink{thread: x.Thread, owner: owner}, &Internal{
		Kind: KindMirror, Request: c.request, Route: x.Route, Pool: c.pool, Parent: x.AsParent(), timeout: &x.Timeout,
		Deadline: x.Thread.Loop.Now() + x.Timeout.Total, body: c.body, trailers: x.body.trailers.Clone(),
	})
}

// countCopy counts a copy by its result: sent, failed, busy or too_large.
func (t *Thread) countCopy(pool *Pool, result string) {
	t.Tally.Event("lbd_mirrored_requests_total", "pool", pool.Name, "result", result)
}

// mirrorSink is the downstream of a mirrored request. It holds a permit from Thread.Copies until the request ends.
type mirrorSink struct {
	Discard
	thread *Thread
	owner  fairshare.Client
}

func (m mirrorSink) Ended(x *Exchange) {
	result := "sent"
	if x.Failure != nil {
		result = "failed"
	}
	m.thread.countCopy(x.Pool(), result)
	m.thread.Copies.Release(m.owner)
}

package engine

import (
	"math"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

// Between two HTTP/1 connections, the loop can splice tunnels and bodies with Content-Length, so that the bytes stay in
// the kernel. After a splice, the exchange counts the bytes and then acts as if an empty piece of the body had arrived.
// Spliced bodies thus use the ordinary code for timeouts, back-pressure and the end of a body.

// spliceDownstream is a Downstream that can send pieces of a response without seeing them.
type spliceDownstream interface {
	// ResponseTarget returns the transport to which the response body can be spliced, and the maximum number of bytes.
	// A limit of 0 means that splicing is not possible now.
	ResponseTarget() (to loop.Transport, limit int64)
	// ResponseSpliced counts bytes that were written to the target.
	ResponseSpliced(n int)
}

// SpliceTarget implements package loop's splicer interface, as does Spliced.
func (c *ClientH1) SpliceTarget() (loop.Transport, int64) {
	if c.State != clientBody && c.State != clientTunnel {
		return nil, 0
	}
	x := c.exchange
	client, ok := x.Downstream.(spliceDownstream)
	if !ok || x.Finished || x.suspension != nil || !x.response.hasBegun() || x.responseComplete {
		return nil, 0
	}
	to, limit := client.ResponseTarget()
	switch {
	case c.State == clientTunnel:
		return to, limit
	case x.FiltersResponseBody(), x.backlog != nil, x.throttle != nil:
		return nil, 0
	}
	return to, min(limit, c.res.body.Skippable())
}

func (c *ClientH1) Spliced(n int) {
	x := c.exchange
	x.bytesOut += int64(n)
	x.Downstream.(spliceDownstream).ResponseSpliced(n)
	if c.State == clientBody {
		c.res.body.Skip(n)
		if c.res.body.Done() {
			// The splice stopped at the end of the body. Any further input must not be read as the next response.
			c.finishResponse(c.Conn.HasInput(), func(x *Exchange) { x.UpstreamBody(nil, true) })
			return
		}
	}
	x.UpstreamBody(nil, false)
	c.afterInput(n)
}

// RequestTarget returns the transport to which the request body can be spliced, and the maximum number of bytes. A
// limit of 0 means that splicing is not possible now.
func (x *Exchange) RequestTarget() (to loop.Transport, limit int64) {
	c, ok := x.Upstream.(*ClientH1)
	switch {
	case !ok || x.Finished || x.suspension != nil || x.body.isComplete() || !x.requestHeadSent:
		return nil, 0
	case x.response.isTunnel():
		return c.Transport, math.MaxInt64
	case x.responseComplete || x.body.state != bodyDropped || x.PendingMirror != nil ||
		x.filtersRequestBody() || c.res.chunkedRequest:
		return nil, 0
	}
	limit = math.MaxInt64
	if x.length.isOn {
		limit = x.length.left
	}
	if x.body.max > 0 {
		limit = min(limit, x.body.max-x.BytesIn)
	}
	return c.Transport, limit
}

// RequestSpliced takes the place of RequestBody for n bytes that were spliced to the target.
func (x *Exchange) RequestSpliced(n int, end bool) {
	x.BytesIn += int64(n)
	if !x.response.isTunnel() {
		x.length.left -= int64(n)
		x.extendBodyDeadline(n)
	}
	x.RequestBody(nil, end)
}

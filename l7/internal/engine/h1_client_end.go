package engine

import (
	"errors"
	"io"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/internal/tlsconn"
)

// This file handles the end of a backend's connection: it is an error, or the end of the
// response.

// Ended implements loop.User.
func (c *ClientH1) Ended(err error) {
	switch c.State {
	case clientConnecting:
		c.Connected(err)
	case clientHead:
		c.fail(c.closeError(err))
	case clientDelayed:
		c.RunLater()
		c.Ended(err)
	case clientBody:
		c.bodyEnded(err)
	case clientTunnel:
		c.tunnelEnded(err)
	default:
		c.Close()
	}
}

// bodyEnded ends the response body with the connection, or reports a truncation. An attacker
// can forge a FIN, so a TLS connection without close_notify ends no response that has
// neither a length nor chunks.
func (c *ClientH1) bodyEnded(err error) {
	res := c.res
	ended := err == io.EOF || err == tlsconn.ErrTruncated && res.parser.Framing != h1.UntilClose
	if ended && res.body.EOF() == nil {
		c.finishResponse(false, func(x *Exchange) { x.UpstreamBody(nil, true) })
		return
	}
	c.fail(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: err})
}

func (c *ClientH1) tunnelEnded(err error) {
	if err == io.EOF {
		c.x.UpstreamBody(nil, true)
		return
	}
	c.fail(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: err})
}

// closeError returns the error of an attempt whose connection closed before the response
// began.
func (c *ClientH1) closeError(err error) *l7.Error {
	e := &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: err}
	if errors.Is(err, loop.ErrStalled) || errors.Is(err, loop.ErrSlow) {
		e.Status, e.Reason, e.Failure = 504, lb.UpstreamTimeout, l7.FailedTimeout
	} else if !c.res.started {
		e.Failure = l7.FailedNoResponse
		e.Sent = c.res.interimBytes > 0 || c.Endpoint.bytesReadByBackend(&c.Conn, err) > c.res.requestOffset
	}
	return e
}

// failUnsolicited handles bytes that arrived before the request was sent. They belong to an
// earlier request, or announce that the backend closes the connection.
func (c *ClientH1) failUnsolicited() {
	c.Thread.Counts.Stale.Add(1)
	e := httpmsg.ResponseError(errors.New("backend sent a response before the request"))
	e.Failure, e.Sent = l7.FailedNoResponse, false
	c.fail(e)
}

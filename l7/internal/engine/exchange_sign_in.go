package engine

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// This file keeps the steps of a sign-in by NTLM or Negotiate on one connection. upstream_bound.go
// manages that connection.

var (
	errNeedsHTTP1       = errors.New("a sign-in with several steps needs HTTP/1.1")
	errSharedConnection = errors.New("NTLM and Negotiate credentials need a connection of their own")
)

// requireHTTP1 ends a request of HTTP/2 or HTTP/3 whose sign-in needs a second step, and reports
// whether it did. The client repeats it over HTTP/1.1 (RFC 9113, section 7; RFC 9114, section 8.1).
func (x *Exchange) requireHTTP1(res *l7.Response) bool {
	if !httpfield.ContinuesSignIn(res.Status, res.Header) || res.Version >= l7.HTTP20 ||
		!httpmsg.HasConnectionCredentials(x.Session.Request.Header) {
		return false
	}
	if !x.Downstream.RequireHTTP1() {
		return false
	}
	x.Finish(&l7.Error{Status: 505, Source: l7.FromClient, Reason: lb.VersionRejected, Err: errNeedsHTTP1})
	return true
}

// mayShareH2 reports whether a request with this head may share an HTTP/2 connection to e.
func (e *Endpoint) mayShareH2(h l7.Header) bool {
	return e.Key.node != "" || !httpmsg.HasConnectionCredentials(h)
}

// maxDelayedBytes bounds the part of a delayed response behind its head.
const maxDelayedBytes = 64 << 10

// delayChallenge delays a challenge that precedes the end of the request, and reports whether it did.
// An early response would close both connections, and the sign-in could never complete.
func (c *ClientH1) delayChallenge(rest []byte) bool {
	res := c.res
	if c.use != useBound || res.requestSent || res.delayed != nil || res.parser.Close ||
		!httpfield.ContinuesSignIn(res.parser.Status, res.parser.Fields) {
		return false
	}
	c.State, res.delayed = clientDelayed, append([]byte{}, rest...)
	return true
}

// requestEnded notes that the whole request was written.
func (c *ClientH1) requestEnded() {
	c.res.requestSent = true
	if c.State == clientDelayed {
		c.Thread.Loop.Later(c)
	}
}

// RunLater implements loop.Runner: it delivers a delayed challenge.
func (c *ClientH1) RunLater() {
	if c.State == clientDelayed {
		c.State = clientHead
		c.receive(c.finishHead(c.res.delayed))
	}
}

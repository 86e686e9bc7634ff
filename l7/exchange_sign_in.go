package l7

import (
	"errors"

	"github.com/cirque-lb/lb"
)

// This file keeps the steps of a sign-in by NTLM or Negotiate on one connection. upstream_bound.go
// manages that connection.

var (
	errNeedsHTTP1       = errors.New("a sign-in with several steps needs HTTP/1.1")
	errSharedConnection = errors.New("NTLM and Negotiate credentials need a connection of their own")
)

// requireHTTP1 ends a request of HTTP/2 or HTTP/3 whose sign-in needs a second step, and reports
// whether it did. The client repeats it over HTTP/1.1 (RFC 9113, section 7; RFC 9114, section 8.1).
func (x *exchange) requireHTTP1(res *Response) bool {
	if !continuesSignIn(res.Status, res.Header) || res.Version >= HTTP20 || !hasConnectionCredentials(x.session.Request.Header) {
		return false
	}
	if !x.downstream.requireHTTP1() {
		return false
	}
	x.finish(&Error{Status: 505, Source: FromClient, Reason: lb.VersionRejected, Err: errNeedsHTTP1})
	return true
}

// mayShareH2 reports whether a request with this head may share an HTTP/2 connection to e.
func (e *endpoint) mayShareH2(h Header) bool { return e.key.node != "" || !hasConnectionCredentials(h) }

// maxDelayedBytes bounds the part of a delayed response behind its head.
const maxDelayedBytes = 64 << 10

// delayChallenge delays a challenge that precedes the end of the request, and reports whether it did.
// An early response would close both connections, and the sign-in could never complete.
func (c *clientH1) delayChallenge(rest []byte) bool {
	res := c.res
	if c.use != useBound || res.requestSent || res.delayed != nil || res.parser.Close || !continuesSignIn(res.parser.Status, res.parser.Fields) {
		return false
	}
	c.state, res.delayed = clientDelayed, append([]byte{}, rest...)
	return true
}

// requestEnded notes that the whole request was written.
func (c *clientH1) requestEnded() {
	c.res.requestSent = true
	if c.state == clientDelayed {
		c.thread.loop.Later(c)
	}
}

// RunLater implements loop.Runner: it delivers a delayed challenge.
func (c *clientH1) RunLater() {
	if c.state == clientDelayed {
		c.state = clientHead
		c.receive(c.finishHead(c.res.delayed))
	}
}

package l7

import "github.com/cirque-lb/lb"

// upstreamSwitched runs the Response phases for a 101. startTunnel follows, unless a filter
// fails or replaces the response.
func (x *exchange) upstreamSwitched() {
	if x.session.Request.Upgrade == "" || !x.requestComplete { // the client cannot expect a tunnel
		x.abortAttempt()
		x.fail(&Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamProtocol, Sent: true})
		return
	}
	x.tunnel = true
	x.dropRequestBuffer()
	x.responsePhases(0)
}

// startTunnel sends a 101 to the client. From then on bytes flow both ways without phases.
func (x *exchange) startTunnel(res *Response) {
	x.responseHeadSent = true
	x.status = res.Status
	x.requestComplete = false
	x.deadline = 0
	x.downstream.sendHead(res, false)
	x.setTimer(waitTunnel, x.route.Config.Timeout.Tunnel)
}

// cancelTunnel closes the connection of a backend whose 101 a filter has replaced by res.
func (x *exchange) cancelTunnel(res *Response) {
	x.tunnel = false
	x.abortAttempt()
	x.generated, x.responseComplete = true, true
	res.Upgrade = ""
	if res.Status == 101 { // the filter has discarded the body
		res.Status = 502
	}
}

// tunnelToUpstream sends bytes of the client to the backend. end: the client has sent a
// FIN.
func (x *exchange) tunnelToUpstream(p []byte, end bool) {
	if x.upstream == nil {
		return
	}
	x.restartTimer()
	x.requestComplete = end
	x.upstream.sendBody(p, end)
	if end && x.responseComplete {
		x.finish(nil)
		return
	}
	if x.upstream.buffered() > highWater {
		x.pauseRequestBody()
	}
}

// tunnelToClient sends bytes of the backend to the client. end: the backend has sent a FIN.
func (x *exchange) tunnelToClient(p []byte, end bool) {
	x.restartTimer()
	x.bytesOut += int64(len(p))
	x.responseComplete = end
	x.downstream.sendBody(p, end)
	if end && x.requestComplete {
		x.finish(nil)
		return
	}
	x.applyBackpressure()
}

// detachTunnel removes the backend's connection of a tunnel from the loop, for another process, and calls
// beginTransit. It returns the socket and the bytes that the backend has not got, or false if the connection cannot
// move. The caller then finishes the exchange.
func (x *exchange) detachTunnel() (fd int, unsent []byte, ok bool) {
	c, ok := x.upstream.(*clientH1)
	if !ok || c.transport != &c.conn || c.state != clientTunnel || !c.conn.Movable() || x.suspended || x.finished {
		return -1, nil, false
	}
	fd, unsent = c.conn.HandOver()
	c.state = clientClosed
	c.endpoint.open.Add(-1)
	c.detach()
	x.backend.beginTransit()
	x.detachUpstream()
	return fd, unsent, true
}

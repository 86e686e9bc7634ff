package engine

import (
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// upstreamSwitched runs the Response phases for a 101. They lead to startTunnel unless a filter fails or replaces the
// response.
func (x *Exchange) upstreamSwitched() {
	if x.Session.Request.Upgrade == "" || !x.body.isComplete() {
		// A 101 is a protocol error if the client did not ask for an upgrade, or is still sending its request.
		x.abortAttempt()
		x.Fail(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamProtocol, Sent: true})
		return
	}
	x.response.enter(responseSwitching)
	x.body.drop(x.Thread.Loop)
	x.responsePhases(0)
}

// startTunnel sends a 101 to the client. From then on bytes flow both ways without phases.
func (x *Exchange) startTunnel(res *l7.Response) {
	x.response.enter(tunnelOpen)
	x.status = res.Status
	x.body.ended = false
	x.Deadline = 0
	x.Downstream.SendHead(res, false)
	x.setTimer(waitTunnel, x.Timeout.Tunnel)
}

// cancelTunnel closes the backend connection after a filter has replaced the 101 with res.
func (x *Exchange) cancelTunnel(res *l7.Response) {
	x.response.enter(responseInFilters)
	x.abortAttempt()
	x.generated, x.responseComplete = true, true
	res.Upgrade = ""
	if res.Status == 101 {
		// The filter replaced only the body. A 101 cannot be sent without a tunnel, so send an error status.
		res.Status = 502
	}
}

// tunnelToUpstream forwards the client's bytes to the backend. If end is set, the client has sent a FIN.
func (x *Exchange) tunnelToUpstream(p []byte, end bool) {
	// Ignore anything that follows the client's FIN. After a handover, the socket reports that FIN a second time.
	if x.Upstream == nil || x.body.ended {
		return
	}
	x.RestartTimer()
	x.body.ended = end
	x.Upstream.SendBody(p, end)
	if end && x.responseComplete {
		x.Finish(nil)
		return
	}
	if x.Upstream.Buffered() > HighWater {
		x.pauseRequestBody()
	}
}

// tunnelToClient forwards the backend's bytes to the client. If end is set, the backend has sent a FIN.
func (x *Exchange) tunnelToClient(p []byte, end bool) {
	if x.responseComplete {
		return
	}
	x.RestartTimer()
	x.bytesOut += int64(len(p))
	x.responseComplete = end
	x.Downstream.SendBody(p, end)
	if end && x.body.ended {
		x.Finish(nil)
		return
	}
	x.applyBackpressure()
}

// tunnelTimedOut ends an idle tunnel, unless a side has yet to read earlier bytes. If that side reads nothing, its
// blocked write times out, and the tunnel ends with an error.
func (x *Exchange) tunnelTimedOut() {
	var left time.Duration
	if x.responsePaused || x.Upstream != nil && x.Upstream.Buffered() > 0 {
		left = x.Timeout.Tunnel
	} else if d, ok := x.Downstream.(spliceDownstream); ok {
		if transport, _ := d.ResponseTarget(); transport != nil {
			left = loop.IdleLeft(transport, x.Timeout.Tunnel)
		}
	}
	if left == 0 {
		x.response.enter(tunnelExpired)
		x.Finish(nil)
		return
	}
	x.setTimer(waitTunnel, left)
}

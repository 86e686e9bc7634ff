package server

import (
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/l7"
)

// This file chooses the moment at which a draining connection sends GOAWAY, so that clients lose no requests.
//
// Some clients, including httpx, fail all requests in progress when GOAWAY arrives. So the proxy waits until the
// connection has no open streams. It sends GOAWAY in the same write as the last response, before the client can start
// another request.
//
// A busy client may always have a stream open. So after half of the drain time, the proxy starts to withhold the end of
// each response (END_STREAM). The client's tasks keep waiting for their responses, and send no new requests. Once all
// responses are ready, the proxy ends the streams and sends GOAWAY, all in one write.
//
// Node.js needs GOAWAY to come first. It starts the next request as soon as a response ends, and fails that
// request if GOAWAY follows in the same read. For this client, the proxy withholds END_STREAM from the start of the
// drain, and sends a PING. The reply shows that the client has read all earlier responses. The proxy then sends GOAWAY,
// and ends the streams afterwards.

// needsGoawayFirst reports whether this client needs GOAWAY before the ends of responses. It decides from the
// listener's goaway setting and the header of the connection's first request.
func (c *Client) needsGoawayFirst(h l7.Header) bool {
	l := c.Server.View.Load().Listeners[c.Listener]
	if l == nil || l.Config.Goaway == config.GoawayAuto {
		return isNodeClient(h)
	}
	return l.Config.Goaway == config.GoawayFirst
}

// nodeAgents lists how the User-Agent begins for libraries that are built on the HTTP/2 module of Node.js.
var nodeAgents = []string{"axios/", "got (", "adobe-fetch", "aws-sdk-js/", "connect-es/"}

// isNodeClient reports whether a request comes from one of nodeAgents, or has either of two header values that Node.js's
// fetch sends by default. One is enough, because libraries often replace the other.
func isNodeClient(h l7.Header) bool {
	agent := h.Get("user-agent")
	return agent == "node" || h.Get("accept-language") == "*" ||
		slices.ContainsFunc(nodeAgents, func(prefix string) bool { return strings.HasPrefix(agent, prefix) })
}

// Drain implements ClientConn.
func (c *ServerH2) Drain() {
	if c.conn.Streams() == 0 {
		c.idleSince = c.thread.Loop.Now()
	}
	c.beginDrain()
	c.setTimer()
}

// beginDrain sets the time by which GOAWAY is sent.
func (c *ServerH2) beginDrain() {
	if c.goawayBy == 0 {
		c.goawayBy = c.thread.Loop.Now() + c.thread.goawayDelay()
	}
	if c.goawayFirst && c.EndsHeldUntil == 0 && c.state == serverOpen && !c.conn.GoingAway() {
		c.holdEnds(c.thread.Loop.Now())
		c.goawayBy = c.EndsHeldUntil
		c.conn.Ping()
		c.scheduleFlush()
		c.setTimer()
	}
}

// goawayDue returns the loop time at which GOAWAY must be sent. If an idle connection gets another request before then,
// the GOAWAY follows that request's response.
func (c *ServerH2) goawayDue() time.Duration {
	if c.conn.Streams() > 0 {
		return max(c.goawayBy, c.EndsHeldUntil)
	}
	return min(c.goawayBy, c.idleSince+c.thread.idleGrace())
}

// drainBusy handles a draining connection that has had open streams throughout the drain. It starts withholding the
// ends of responses. But if one response is taking very long, withholding would only delay the others, so drainBusy
// sends GOAWAY at once.
func (c *ServerH2) drainBusy(now time.Duration) {
	maxDelay, delayed := c.thread.maxEndDelay(), c.EndsHeldUntil > 0
	c.conn.Each(func(s *h2.Stream) {
		st := s.Owner.(*StreamH2)
		delayed = delayed || st.exchange != nil && now-st.exchange.StartedAt > maxDelay
	})
	if delayed || c.conn.Streams() == 0 {
		c.sendGoaway()
		return
	}
	c.holdEnds(now)
}

// leaveIfOutdated sends GOAWAY at once if an old worker cannot serve a folder. It may lack a permission that the new
// workers have, and the client's further requests would then fail too. e may be nil.
func (c *ServerH2) leaveIfOutdated(e *l7.Error) {
	if e != nil && e.Reason == lb.FolderError && c.thread.Draining && c.EndsHeldUntil == 0 {
		c.conn.Drain()
	}
}

// holdEnds withholds the ends of responses until sendGoaway.
func (c *ServerH2) holdEnds(now time.Duration) {
	c.EndsHeldUntil = now + c.thread.maxEndDelay()
	c.conn.HoldEnds(true)
}

// readyForGoaway reports whether a draining connection can stop withholding the ends of responses, and send GOAWAY.
// Normally all responses must be complete. If goawayFirst is set, the client must have acknowledged the PING instead.
func (c *ServerH2) readyForGoaway() bool {
	if c.EndsHeldUntil == 0 || c.conn.GoingAway() {
		return false
	}
	if c.goawayFirst {
		return c.conn.Pongs() > 0
	}
	complete := true
	c.conn.Each(func(s *h2.Stream) { complete = complete && s.Finished() && s.Buffered() == 0 })
	return complete
}

// sendGoaway sends the withheld ends and GOAWAY, in the order that the client needs.
func (c *ServerH2) sendGoaway() {
	if c.goawayFirst {
		c.conn.Drain()
	}
	c.conn.HoldEnds(false)
	c.conn.Drain()
}

// maxEndDelay is how long a draining connection withholds the ends of responses.
func (t *Thread) maxEndDelay() time.Duration {
	return min(t.H2.Timeouts.EndDelay, t.goawayDelay()/2)
}

// goawayDelay is how long a drain waits before it sends GOAWAY to a busy client. The rest of
// the drain time is left for the requests in progress.
func (t *Thread) goawayDelay() time.Duration {
	if t.Draining {
		return t.BusyGrace
	}
	return t.Engine.View.Load().Config.Drain.Timeout / 2
}

// cutLinger is how long a client has to read the errors with which a drain has ended its streams.
const cutLinger = time.Second

// cut ends a connection at the deadline of a drain. Node.js takes a plain close for the end of a body, so each stream first
// gets an error: a response if none has begun, a status if it is a gRPC call, and otherwise a reset.
func (c *ServerH2) cut() {
	if c.isCut {
		return
	}
	c.conn.HoldEnds(false)
	c.conn.Each(func(s *h2.Stream) {
		if x := s.Owner.(*StreamH2).exchange; x != nil {
			x.Cut()
		}
	})
	c.flush()
	if c.state == serverOpen {
		c.resetStreams()
		c.conn.Close(h2.NoError)
		out := c.conn.Output() // flush would keep it back from a slow client
		c.transport.Write(out)
		c.conn.Advance(len(out))
		c.startLinger()
	}
	c.isCut = true
	c.thread.Loop.Stop(&c.timer)
	c.thread.Loop.Set(&c.timer, cutLinger, c)
}

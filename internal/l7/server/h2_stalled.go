package server

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/l7"
)

// A stream is stalled if its client opened it without a window, or has read none of the response since the last call to
// dropStalled. A stalled stream occupies a backend connection and up to 3 MiB of the kernel's TCP memory. The whole
// host has only about 2 GiB of TCP memory. Yet a hundred such streams cost the client only one connection and a
// kilobyte. So if a thread has many stalled streams, clients that already have stalled streams get no new streams.
const (
	MaxStalledStreams   = 128 // per thread; beyond this number, MaxStalledPerClient applies
	MaxStalledPerClient = 4
)

var errStalledStreams = errors.New("too many responses wait for the client")

// reportStalled updates the thread's number of stalled streams.
func (c *ServerH2) reportStalled() {
	n := max(c.noWindowStreams, c.stalledStreams)
	if c.state != serverOpen {
		n = 0
	}
	c.thread.StalledStreams += n - c.reportedStalled
	c.reportedStalled = n
}

// overStalledLimit reports whether the client has so many stalled streams that a new request must be refused.
func (c *ServerH2) overStalledLimit() bool { return c.thread.overStalledLimit(c.reportedStalled) }

// overStalledLimit reports whether an HTTP/2 or HTTP/3 client with n stalled streams must be refused new streams.
func (t *Thread) overStalledLimit(n int) bool {
	return n >= MaxStalledPerClient && t.StalledStreams >= MaxStalledStreams
}

// noteWindow counts the stream as stalled if it begins with a zero flow control window.
func (st *StreamH2) noteWindow() {
	if st.stream.SmallWindow() {
		st.noWindow = true
		st.Conn.noWindowStreams++
		st.Conn.reportStalled()
	}
}

// streamEnded updates the connection after a stream has ended.
func (st *StreamH2) streamEnded() {
	c := st.Conn
	if st.lingerBudget != nil {
		st.lingerBudget = nil
		c.lingeringStreams--
	}
	if st.noWindow {
		st.noWindow = false
		c.noWindowStreams--
		c.reportStalled()
	}
	if c.conn.Streams() == 0 {
		c.idleSince = c.thread.Loop.Now()
		if c.goawayBy > 0 && c.state == serverOpen {
			c.sendGoaway()
			c.scheduleFlush()
		}
		c.setTimer()
	}
}

// refuseStalledClient refuses a new request. The client may repeat it.
func (st *StreamH2) refuseStalledClient() {
	st.resetStream(h2.RefusedStream)
	st.exchange.RejectSilently(&st.request, &l7.Error{Status: 503, Source: l7.FromClient, Reason: lb.StreamBudget, Err: errStalledStreams})
}

package engine

import (
	"cmp"
	"math"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
)

// An HTTP/2 peer sends at most one window per round trip: with 256 KiB and 100 ms, 20 Mbit/s. But a receiver that stops
// leaves a whole window in the memory of the proxy. So a window follows what the receiver takes in a round trip, as
// the receive buffer of TCP does (Fisk and Feng, "Dynamic Right-Sizing in TCP").
const (
	// windowFactor lets the sender double its rate twice, since an update takes a round trip to have effect.
	windowFactor = 4
	// The default window does not limit a body below minTunedBody, or a peer within minTunedRTT.
	minTunedBody = 32 << 10
	minTunedRTT  = time.Millisecond
	windowStep   = 64 << 10 // of reservations, which take a lock
)

// receiveWindow sizes the window for one body.
type receiveWindow struct {
	rtt      time.Duration // 0: not known yet
	since    time.Duration // start of the current round trip
	before   int64         // bytes that the receiver had taken by then
	wanted   int64
	reserved int64 // beyond the default window
}

// windows has the receive windows of an exchange with a distant peer.
type windows struct {
	request, response receiveWindow
	network           netip.Addr
}

// SizeRequestWindow adapts the window of the stream on which the request's body arrives. Call it before RequestBody.
func (x *Exchange) SizeRequestWindow(from loop.Transport, c *h2.Conn, s *h2.Stream) {
	if x.BytesIn < minTunedBody || x.clientIsNear || x.suspension.active || x.Finished {
		return
	}
	if x.windows == nil || x.windows.request.rtt == 0 {
		if x.clientIsNear = from.RTT() < minTunedRTT; x.clientIsNear {
			return
		}
		x.needWindows().request.rtt = from.RTT()
	}
	taken := x.BytesIn
	if x.requestHeadSent {
		taken -= int64(x.Upstream.Buffered())
	}
	x.sizeWindow(&x.windows.request, taken, c, s)
}

// sizeResponseWindow does the same for the response of a backend.
func (x *Exchange) sizeResponseWindow(c *clientH2, s *h2.Stream) {
	if c.rtt >= minTunedRTT && s.Received() >= minTunedBody && x.responseHeadSent && !x.suspension.active {
		w := &x.needWindows().response
		w.rtt = c.rtt
		x.sizeWindow(w, s.Received()-int64(x.Downstream.Buffered()), c.conn, s)
	}
}

func (x *Exchange) needWindows() *windows {
	if x.windows == nil {
		x.windows = &windows{network: fairshare.Network(cmp.Or(x.causedBy, x.Session.Client()))}
	}
	return x.windows
}

func (x *Exchange) sizeWindow(w *receiveWindow, taken int64, c *h2.Conn, s *h2.Stream) {
	memory := &x.Thread.Engine.Memory
	extra := w.measure(x.Thread.Loop.Now(), taken)
	if memory.Level.Load() > memlimit.Normal {
		extra = 0
	}
	if need := max(extra, c.ExtraWindow(s)); need != w.reserved {
		w.reserved = memory.ReserveWindow(x.windows.network, w.reserved, need)
	}
	c.EnlargeWindow(s, min(extra, w.reserved))
}

// measure returns by how much the window should exceed the default, after the receiver has taken some bytes in all. It rises
// at once, and falls by an eighth in each round trip.
func (w *receiveWindow) measure(now time.Duration, taken int64) int64 {
	if elapsed := now - w.since; elapsed >= w.rtt {
		w.since, w.before, w.wanted = now, taken, int64(float64(w.wanted)*math.Pow(7.0/8, float64(elapsed/w.rtt)))
	}
	w.wanted = max(w.wanted, windowFactor*(taken-w.before))
	return min(max(0, w.wanted-h2.DefaultStreamWindow)/windowStep*windowStep, h2.MaxExtraWindow)
}

// reserved returns the bytes of both reservations. w may be nil.
func (w *windows) reserved() int64 {
	if w == nil {
		return 0
	}
	return w.request.reserved + w.response.reserved
}

// followUpload follows the end of a request of which a large window may still wait for the backend. timeout.request begins
// when that has read it, and the reservation ends. A backend that reads nothing has the timeout of its connection.
func (x *Exchange) followUpload() {
	if x.windows == nil || x.windows.request.reserved == 0 || !x.RequestComplete || !x.requestHeadSent || x.suspension.active {
		return
	}
	if x.wait == waitResponseHead {
		x.waitForResponse()
	}
	w := &x.windows.request
	w.reserved = x.Thread.Engine.Memory.ReserveWindow(x.windows.network, w.reserved, min(w.reserved, int64(x.Upstream.Buffered())))
}

// unsentReservedFor is how long the rest of a response stays reserved after its exchange, since no downstream reports when it
// has left. Otherwise each request of a slow client could leave a whole window behind.
const unsentReservedFor = 5 * time.Minute

func (x *Exchange) releaseWindows() {
	memory, network := &x.Thread.Engine.Memory, x.windows.network
	unsent := min(x.windows.response.reserved, max(0, int64(x.Downstream.Buffered())-h2.DefaultStreamWindow))
	if memory.ReserveWindow(network, x.windows.reserved(), unsent); unsent > 0 {
		time.AfterFunc(unsentReservedFor, func() { memory.ReserveWindow(network, unsent, 0) })
	}
}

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

// An HTTP/2 peer can send at most one flow-control window per round trip. For example, a 256 KiB window and a 100 ms
// round trip allow only 20 Mbit/s. But a large window is costly, because a whole window stays in the proxy's memory if
// the receiver stops reading. So each window is sized to what the receiver consumes in a round trip, like TCP's receive
// buffer (Fisk and Feng, "Dynamic Right-Sizing in TCP").
//
// The round trip time comes from the kernel. PINGs would also measure it through a TCP proxy, but gRPC servers close
// connections that send many of them.
const (
	// windowFactor is the size of a window, as a multiple of the bytes consumed per round trip. The window must stay
	// ahead of a sender that is speeding up, because an update takes a round trip to have an effect. With a factor of
	// 4, the sender's rate can double twice before the window limits it.
	windowFactor = 4
	// The default window is large enough for bodies smaller than minTunedBody, and for peers closer than minTunedRTT.
	minTunedBody = 32 << 10
	minTunedRTT  = time.Millisecond
	windowStep   = 64 << 10 // reservations change in steps of this size, because each change takes a lock
)

// receiveWindow sizes the window for one body.
type receiveWindow struct {
	rtt      time.Duration // 0 until it is known
	since    time.Duration // start of the current round trip
	before   int64         // bytes that the receiver had consumed when this round trip began
	wanted   int64
	reserved int64 // bytes reserved in addition to the default window
}

// windows holds an exchange's receive windows. It is needed only if the client or the backend has a long round-trip
// time.
type windows struct {
	request, response receiveWindow
	network           netip.Addr
}

// SizeRequestWindow adapts the window of the stream on which the request's body arrives. Call it before RequestBody.
func (x *Exchange) SizeRequestWindow(from loop.Transport, c *h2.Conn, s *h2.Stream) {
	if x.BytesIn < minTunedBody || x.clientIsNear || x.suspension != nil || x.Finished {
		return
	}
	if x.windows == nil || x.windows.request.rtt == 0 {
		x.clientIsNear = from.RTT() < minTunedRTT
		if x.clientIsNear {
			return
		}
		x.needWindows().request.rtt = from.RTT()
	}
	taken := x.BytesIn
	if x.requestHeadSent {
		taken -= int64(x.Upstream.Buffered())
	}
	x.windows.request.resize(x.Thread, x.windows.network, taken, c, s)
}

// sizeResponseWindow is like SizeRequestWindow, but for a backend's response body.
func (x *Exchange) sizeResponseWindow(c *clientH2, s *h2.Stream) {
	if c.rtt >= minTunedRTT && s.Received() >= minTunedBody && x.response.hasBegun() && x.suspension == nil {
		w := &x.needWindows().response
		w.rtt = c.rtt
		w.resize(x.Thread, x.windows.network, s.Received()-int64(x.Downstream.Buffered()), c.conn, s)
	}
}

func (x *Exchange) needWindows() *windows {
	if x.windows == nil {
		x.windows = &windows{network: fairshare.Network(cmp.Or(x.internal.client(), x.Session.Client()))}
	}
	return x.windows
}

func (w *receiveWindow) resize(t *Thread, network netip.Addr, taken int64, c *h2.Conn, s *h2.Stream) {
	memory := &t.Engine.Memory
	extra := w.measure(t.Loop.Now(), taken)
	if memory.Level.Load() > memlimit.Normal {
		extra = 0
	}
	if need := max(extra, c.ExtraWindow(s)); need != w.reserved {
		w.reserved = memory.ReserveWindow(network, w.reserved, need)
	}
	c.EnlargeWindow(s, min(extra, w.reserved))
}

// measure returns how many bytes the window should have in addition to the default. taken is the total that the
// receiver has consumed so far. The window grows at once, but shrinks by only an eighth per round trip.
func (w *receiveWindow) measure(now time.Duration, taken int64) int64 {
	if elapsed := now - w.since; elapsed >= w.rtt {
		w.since, w.before, w.wanted = now, taken, int64(float64(w.wanted)*math.Pow(7.0/8, float64(elapsed/w.rtt)))
	}
	w.wanted = max(w.wanted, windowFactor*(taken-w.before))
	return min(max(0, w.wanted-h2.DefaultStreamWindow)/windowStep*windowStep, h2.MaxExtraWindow)
}

// reserved returns the total bytes reserved for both windows. w may be nil.
func (w *windows) reserved() int64 {
	if w == nil {
		return 0
	}
	return w.request.reserved + w.response.reserved
}

// followUpload handles the end of a large upload. The client has sent everything, but up to a whole window may still be
// buffered for the backend. While the backend reads those bytes, each call restarts timeout.request and gives back the
// reserved memory that is no longer needed. If the backend stops reading, its connection's own timeout applies.
func (x *Exchange) followUpload() {
	if x.windows == nil || x.windows.request.reserved == 0 || !x.body.isComplete() || !x.requestHeadSent || x.suspension != nil {
		return
	}
	if x.wait == waitResponseHead {
		x.waitForResponse()
	}
	w := &x.windows.request
	w.reserved = x.Thread.Engine.Memory.ReserveWindow(x.windows.network, w.reserved, min(w.reserved, int64(x.Upstream.Buffered())))
}

// unsentReservedFor is how long a memory reservation outlives its exchange if response bytes are still buffered for the
// client. Without this, each request from a slow client could leave a whole window in memory that no limit counts. The
// time is fixed because the engine is not told when those bytes have been sent.
const unsentReservedFor = 5 * time.Minute

func (w *windows) release(memory *memlimit.Watcher, buffered int) {
	unsent := min(w.response.reserved, max(0, int64(buffered)-h2.DefaultStreamWindow))
	memory.ReserveWindow(w.network, w.reserved(), unsent)
	if unsent > 0 {
		time.AfterFunc(unsentReservedFor, func() { memory.ReserveWindow(w.network, unsent, 0) })
	}
}

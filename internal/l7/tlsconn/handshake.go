package tlsconn

import (
	"context"
	"net"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// handshake is a call of crypto/tls that runs as a coroutine. A step lasts until the call has to wait: for input, for
// its turn in the Scheduler, or for a callback. Most steps run on the loop's thread, so no other thread wakes up. A step
// that may take long runs "aside", which means that another goroutine resumes the same coroutine.
//
// Invariant: during a step, only the coroutine uses the Wire. So the loop collects input here until the next step.
type handshake struct {
	wire      *Wire
	scheduler *Scheduler
	call      func() // runs in the coroutine
	done      func() // runs on the loop afterwards, unless the connection is closed

	// These fields change hands between the loop and the coroutine, like the Wire.
	coroutine  *coroutine // nil before the first step
	then       func()     // what the loop does after the step; nil if the call has returned
	isAside    bool       // the step runs off the loop
	isCostly   bool       // all further steps run aside
	slot       *lane      // the lane in which the handshake holds a slot, or nil
	admittedBy *lane      // nil while a server reads the ClientHello
	refusal    error      // why the handshake gets no slot

	// Only the loop uses these.
	arrived      []byte // input for the next step
	ended        error  // why no more input follows
	renegotiated bool   // arrived completes the backend's part of a renegotiation
	awaitsInput  bool
	socketPaused bool  // the socket is paused until a step takes the input
	received     int   // bytes of input so far
	costlyAfter  int   // if not 0, the steps are costly once more bytes than this have been received
	lane         *lane // the lane in which the handshake waits, or nil
	entry        *fairshare.Entry[*handshake]
	timer        loop.Timer // limits the wait in the lane
}

// maxHandshakeInput bounds the input that waits for the handshake.
const maxHandshakeInput = 64 << 10

// newHandshake prepares a handshake, which begins with its first step.
func (w *Wire) newHandshake(call, done func()) *handshake {
	w.handshake = &handshake{wire: w, scheduler: w.scheduler, call: call, done: done}
	return w.handshake
}

// step resumes the coroutine.
func (h *handshake) step() {
	if h.coroutine == nil {
		h.coroutine = h.scheduler.takeCoroutine(h.call)
		h.wire.output = h.coroutine.output
	}
	h.deliverInput()
	h.isCostly = h.isCostly || h.costlyAfter > 0 && h.received > h.costlyAfter
	if h.isCostly {
		h.stepAside()
		return
	}
	h.coroutine.resume()
	h.stepped()
}

// stepAside resumes the coroutine on another goroutine, as soon as the worker has a CPU for it.
func (h *handshake) stepAside() {
	h.isAside = true
	go func() {
		gate := h.scheduler.shared.computing
		_ = gate.Acquire(context.Background(), h.wire.Owner) // cannot fail, because the queue is unbounded and the context never ends
		h.coroutine.resume()
		gate.Release()
		h.scheduler.loop.Post(h.stepped)
	}()
}

// stepped runs on the loop after each step.
func (h *handshake) stepped() {
	then := h.then
	h.then, h.isAside = nil, false
	if then != nil {
		then()
		return
	}
	h.releaseSlot()
	w := h.wire
	if w.rejected == ErrTooManyHandshakes {
		// Close without the alert. undici, got and Java's HttpClient give up at an alert, but try again after a close.
		w.output = w.output[:0]
	}
	h.flush()
	w.handshake, w.Input, w.readErr = nil, append(w.Input, h.arrived...), h.ended
	h.coroutine.output, w.output = w.output, nil
	h.scheduler.recycle(h.coroutine)
	if w.conn.state != tlsClosed {
		h.done()
	}
}

// suspend ends the step, and is called by the coroutine. The loop then runs the argument, which must see to the next step.
func (h *handshake) suspend(then func()) {
	h.then = then
	h.coroutine.yield(struct{}{})
}

// awaitInput sends what the handshake has written, and lets it wait for the answer.
func (h *handshake) awaitInput() {
	h.releaseSlot()
	h.flush()
	h.awaitsInput = true
	h.wake()
}

func (h *handshake) flush() {
	w := h.wire
	if w.conn.state != tlsClosed {
		w.conn.raw.Write(w.output)
	}
	w.output = w.output[:0]
}

// wake continues a handshake that waits for input, if there is any.
func (h *handshake) wake() {
	if !h.awaitsInput || len(h.arrived) == 0 && h.ended == nil && !h.renegotiated {
		return
	}
	h.awaitsInput = false
	switch {
	case h.wire.conn.state == tlsClosed:
		h.refuse(net.ErrClosed)
	case h.admittedBy == nil: // reading a ClientHello is cheap, and tells which lane the client belongs in
		h.step()
	default:
		h.queue(&h.scheduler.begun)
	}
}

// deliverInput passes the collected input to the Wire, unless the Wire still has some.
func (h *handshake) deliverInput() {
	w := h.wire
	if len(w.Input) > 0 {
		return
	}
	w.Input, w.readErr, w.renegotiated = h.arrived, h.ended, h.renegotiated
	h.arrived = nil
	if h.socketPaused {
		h.socketPaused = false
		w.conn.resumeRaw()
	}
}

// addInput passes p to the handshake.
func (h *handshake) addInput(p []byte) {
	h.arrived = append(h.arrived, p...)
	h.received += len(p)
	if len(h.arrived) > maxHandshakeInput && !h.socketPaused {
		h.socketPaused = true
		h.wire.conn.raw.Pause()
	}
	h.wake()
}

// endInput makes reads return err after the input that has arrived. A new client that has left loses its place.
func (h *handshake) endInput(err error) {
	if h.ended == nil {
		h.ended = err
	}
	if h.lane != nil && h.lane != &h.scheduler.begun {
		h.refuse(h.ended)
		return
	}
	h.wake()
}

// abort ends the handshake of a closed connection. A step that runs aside, or a callback, is allowed to finish first.
func (h *handshake) abort() {
	h.arrived, h.ended = nil, net.ErrClosed
	switch {
	case h.coroutine == nil:
		h.leaveQueue()
	case h.lane != nil:
		h.refuse(net.ErrClosed)
	default:
		h.wake()
	}
}

// ComputeAside keeps the rest of the handshake off the loop. Call it from a callback of the handshake if the client may
// send certificates, because the client then decides how long their verification takes.
func (w *Wire) ComputeAside() {
	w.handshake.isCostly = true
	w.handshake.leaveLoop()
}

// leaveLoop runs the rest of this step aside.
func (h *handshake) leaveLoop() {
	if !h.isAside {
		h.suspend(h.stepAside)
	}
}

// Await runs f, which may block, on a goroutine of its own. The handshake holds no slot meanwhile, so a slow callback,
// such as a database query, does not delay other handshakes. Call Await only from a callback of the handshake.
func (w *Wire) Await(f func()) {
	h := w.handshake
	h.suspend(func() {
		h.releaseSlot()
		go func() {
			f()
			h.scheduler.loop.Post(func() { h.queue(&h.scheduler.begun) })
		}()
	})
}

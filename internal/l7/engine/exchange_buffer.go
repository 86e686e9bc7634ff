package engine

import (
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// A pool with `buffer: true` keeps slow clients away from its backends. The exchange collects the request's body before
// the first attempt, and reads the response as fast as the backend sends it. Both happen after the body's filters.

// bytesAtOnce bounds how long one buffered body keeps the loop busy.
const bytesAtOnce = 2 * loop.MaxIO

// backlog is the part of a response that its client has had no room for, or that a throttle holds back. It exists only
// while the client is behind.
type backlog struct {
	spool   *spool.Body
	failure *l7.Error // not nil if the backend broke off after these bytes
	ended   bool      // no more bytes will be added
}

// buffers reports whether p buffers a request. A gRPC client may need a response before it sends more. A client can
// pose as one, but not before an HTTP/1 pool, whose backends are the ones that slow clients exhaust.
func (p *Pool) buffers(req *l7.Request) bool {
	return p.Config.Buffer && (p.Config.Protocol == config.HTTP1 || !grpc.IsNative(req))
}

func (x *Exchange) newSpool(isUpload bool) *spool.Body {
	return x.Thread.Engine.Spool.NewBody(spool.Options{
		Loop: x.Thread.Loop, User: (*spoolUser)(x), Client: fairshare.Site(x.ShareOwner().Network),
		ReadTimeout: x.Timeout.Idle, Rewinds: isUpload, IsResponse: !isUpload, InMemory: !isUpload && !x.readsAhead,
	})
}

// spoolUser is an Exchange as its spools see it. The exchange closes them before it is reused.
type spoolUser Exchange

func (u *spoolUser) Continue() {
	x, serial := (*Exchange)(u), u.Serial
	if x.body.spool != nil && x.suspension == nil {
		x.continueUpload()
	}
	if x.Serial == serial && x.backlog != nil && x.suspension == nil {
		x.sendBacklog()
	}
}

func (u *spoolUser) Lost(err error) {
	x := (*Exchange)(u)
	x.reportOverflow(err)
	e := &l7.Error{Status: 502, Reason: lb.BufferError, Sent: true, Err: err}
	x.abortAttempt()
	x.dropBacklog()
	if !x.suspension.deferEvent(deferredEvent{kind: eventBodyLost, err: e}) {
		x.Fail(e)
	}
}

// beginUpload delays the first attempt at a pool until the request's body is complete.
func (x *Exchange) beginUpload(p *Pool) {
	x.SetPool(p)
	x.body.enter(bodyCollecting)
	x.askForBody()
	x.continueUpload()
}

// addToUpload takes a filtered piece of the body while the body is collected, or while earlier pieces wait in the spool.
func (x *Exchange) addToUpload(p []byte, end bool) {
	x.body.collect(x.Thread.Loop, p, func() *spool.Body { return x.newSpool(true) })
	if end && x.body.paused {
		x.body.paused = false
		x.Downstream.ResumeBody() // otherwise an HTTP/1 connection would not notice that its client leaves
	}
	x.progressAt = x.Thread.Loop.Now()
	x.extendBodyDeadline(len(p))
	x.continueUpload()
}

// continueUpload runs whenever the client, the spool or the backend has made progress.
func (x *Exchange) continueUpload() {
	b := &x.body
	isFull := b.spool != nil && b.spool.IsFull()
	switch {
	case b.state != bodyCollecting:
		if x.requestHeadSent && !x.body.isComplete() {
			x.sendUpload()
		}
	case b.ended:
		x.dispatchUpload()
	case x.Thread.Engine.Memory.Rejects(x.Session.Client()):
		x.preempt(lb.MemoryLimit)
	case isFull && b.spool.Refusal() != nil:
		x.streamUpload(b.spool.Refusal())
	case isFull:
		x.pauseRequestBody()
	default:
		if x.body.isPaused() {
			x.resumeClient()
		}
		x.waitForResponse()
	}
}

// streamUpload gives up on a body that does not fit. One of unknown length must not be streamed, because the backend
// may rely on getting a length: a WSGI application would take the body for empty.
func (x *Exchange) streamUpload(why error) {
	x.reportOverflow(why)
	if x.Session.Request.Length < 0 || x.filtersRequestBody() {
		x.abortAttempt()
		x.Fail(&l7.Error{Status: 503, Reason: lb.BufferError, Err: fmt.Errorf("the body has no length, and %w", why)})
		return
	}
	x.pauseRequestBody()
	x.dispatchUpload()
}

func (x *Exchange) dispatchUpload() {
	x.body.enter(bodyKept)
	x.body.deadline = 0
	x.stopTimer()
	x.dispatchTo(x.Pool())
}

// sendUpload sends from the spool until the backend or the disk makes it wait.
func (x *Exchange) sendUpload() {
	b, l := &x.body, x.Thread.Loop
	piece := l.Buffer(loop.MaxIO / 2)[:loop.MaxIO/2]
	defer l.Recycle(piece)
	for sent := 0; b.spool.Unread() > 0; {
		if x.Upstream.Buffered() > HighWater {
			return
		}
		if sent >= bytesAtOnce {
			b.spool.Yield()
			return
		}
		n := b.spool.Read(piece)
		if n == 0 {
			return
		}
		sent += n
		if b.spool.Unread() == 0 {
			b.endReplay()
		}
		x.progressAt = l.Now()
		x.sendUpstream(piece[:n])
	}
	if !b.ended || !x.needsReplayBuffer() {
		x.body.drop(x.Thread.Loop)
	}
	x.resumeClient()
	x.waitForResponse()
}

// mayReadAhead reports whether the proxy reads a backend's response faster than the client does.
func (x *Exchange) mayReadAhead(res *l7.Response) bool {
	return x.Backend.Pool.buffers(x.Session.Request) && res.Status != 101 && !x.folder.responds &&
		!httpfield.EqualFold(res.Header.Get("x-accel-buffering"), "no")
}

// addToBacklog takes a filtered piece of the response's body.
func (x *Exchange) addToBacklog(p []byte, end bool) {
	x.backlog.spool.Write(p)
	if end {
		x.Session.Trailer = x.Session.Trailer.Clone()
		x.endBacklog(nil)
		return
	}
	x.sendBacklog()
}

// endBacklog runs when the backend is done. If it has failed, the client still gets the bytes before the failure.
func (x *Exchange) endBacklog(failure *l7.Error) {
	x.backlog.ended, x.backlog.failure, x.responsePaused = true, failure, true
	x.body.drop(x.Thread.Loop)
	x.awaitClient()
	x.sendBacklog()
}

// sendBacklog sends as much as the client has room for, and pauses the backend while the spool is full.
func (x *Exchange) sendBacklog() {
	b, l := x.backlog, x.Thread.Loop
	for sent := 0; b.spool.Unread() > 0 && x.Downstream.Buffered() <= HighWater; {
		if sent >= bytesAtOnce {
			b.spool.Yield()
			break
		}
		room := min(max(x.Downstream.Room(), LargeRead), loop.MaxIO)
		if x.throttle != nil {
			room = x.throttle.allowance(int(min(int64(room), b.spool.Unread())))
			if room == 0 {
				break
			}
		}
		piece := l.Buffer(room)[:room]
		n := b.spool.Read(piece)
		if n > 0 {
			x.Downstream.SendBody(piece[:n], false)
		}
		l.Recycle(piece)
		if n == 0 {
			break
		}
		if x.throttle != nil {
			x.throttle.paid -= n
		}
		sent += n
		x.bytesOut, x.progressAt = x.bytesOut+int64(n), l.Now()
	}
	isEmpty, clientHasRoom := b.spool.Unread() == 0, x.Downstream.Buffered() <= HighWater
	switch failure := b.failure; {
	case isEmpty && failure != nil && clientHasRoom:
		x.abort(failure)
	case isEmpty && failure == nil && b.ended:
		x.dropBacklog()
		x.forwardResponseBody(nil, true)
	case x.Upstream == nil:
	case !isEmpty && !x.readsAhead:
		x.pauseResponseBody()
	case b.spool.IsFull():
		if why := b.spool.Refusal(); why != nil && !x.overflowReported {
			x.overflowReported = true
			x.reportOverflow(why)
		}
		x.pauseResponseBody()
	default:
		if isEmpty && clientHasRoom {
			x.dropBacklog()
		}
		x.resumeResponseBody()
	}
}

func (x *Exchange) beginBacklog() { x.backlog = &backlog{spool: x.newSpool(false)} }

func (x *Exchange) dropBacklog() {
	if x.backlog != nil {
		x.backlog.spool.Close()
		x.backlog = nil
	}
}

// holdsTheRest reports whether the backend is done, and only the client has yet to read.
func (b *backlog) holdsTheRest() bool { return b != nil && b.ended }

func (b *backlog) memory() int {
	if b == nil {
		return 0
	}
	return b.spool.Memory()
}

// ResponseRoom returns how many bytes of the response are worth reading at once.
func (x *Exchange) ResponseRoom() int {
	if x.throttle != nil && !x.readsAhead {
		return max(LargeRead, min(x.throttle.piece, x.Downstream.Room()))
	}
	if x.backlog != nil {
		return spool.MaxMemory / 2
	}
	return x.Downstream.Room()
}

// isBuffering reports whether the exchange holds a body for its client while no backend takes part.
func (x *Exchange) isBuffering() bool {
	return x.body.state == bodyCollecting || x.backlog.holdsTheRest()
}

// overflowLogEvery limits the log lines about bodies that did not fit.
const overflowLogEvery = time.Minute

// reportOverflow counts a body that could not be buffered.
func (x *Exchange) reportOverflow(why error) {
	cause, fix := "disk", "make room on that disk, or repair it"
	if errors.Is(why, spool.ErrQuota) || errors.Is(why, spool.ErrTooLarge) {
		cause, fix = "quota", "raise limits.buffer"
	}
	t, pool := x.Thread, x.lastPool.Name
	t.Tally.Event(stats.MetricBufferOverflows, "pool", pool, "cause", cause)
	if period := int64(t.Loop.Now()/overflowLogEvery) + 1; t.Engine.overflowLogged.Swap(period) != period {
		t.Engine.Log.Warn("cannot buffer a body", "pool", pool, "err", why, "fix", fix)
	}
}

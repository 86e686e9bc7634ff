package engine

import (
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// An HTTP/1 client's FIN arrives behind its body. If the proxy stopped reading the body of a waiting request, it would
// not notice that the client has left, and the abandoned write could later overwrite a newer one. So the proxy reads
// ahead, as far as the client's share of the memory allows.

// readAhead is the memory that a request has reserved for its body beyond HighWater.
type readAhead struct {
	site     netip.Addr
	reserved int64
}

// limitUnsentBody runs after a piece of the body was buffered for want of a connection. Beyond its client's share, a
// request that waits for a restart fails. One that waits for a full backend is only paused, because such waits are
// routine and mostly short.
func (x *Exchange) limitUnsentBody() {
	if x.isHeld() && !x.reserveBody() {
		x.preempt(lb.MemoryLimit)
	} else if !x.mayBufferMore() {
		x.pauseRequestBody()
	}
}

// isHeld reports whether the request is waiting because of a restart.
func (x *Exchange) isHeld() bool { return x.QueueEntry.Queue != nil && x.QueueEntry.awaitsRestart() }

// mayBufferMore reports whether to read more of a body that cannot be sent yet.
func (x *Exchange) mayBufferMore() bool {
	if len(x.buffer.data) < HighWater || x.isHeld() || x.upload.collects {
		return true
	}
	hidesFIN := x.QueueEntry.Queue != nil && x.Session.Request.Version < l7.HTTP20
	return hidesFIN && x.reserveBody()
}

// beginReadAhead resumes a body that was paused before its request entered a queue.
func (x *Exchange) beginReadAhead() {
	if x.requestPaused && x.mayBufferMore() {
		x.resumeRequestBody()
	}
}

// reserveBody reports whether the buffered body fits into its client's share.
func (x *Exchange) reserveBody() bool {
	need := int64(len(x.buffer.data) - HighWater)
	if need <= 0 {
		return true
	}
	if x.readAhead == nil {
		x.readAhead = &readAhead{site: fairshare.Site(x.client)}
	}
	r := x.readAhead
	r.reserved = x.Thread.Engine.Memory.ReserveBody(r.site, r.reserved, need)
	return r.reserved == need
}

func (x *Exchange) releaseReadAhead() {
	if r := x.readAhead; r != nil {
		x.Thread.Engine.Memory.ReserveBody(r.site, r.reserved, 0)
	}
}

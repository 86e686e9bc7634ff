package tlsconn

import (
	"crypto/tls"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// Scheduler decides which of a loop's handshakes computes next. It runs their steps at the end of each turn, after the
// open connections have been served. Its methods must be called on the loop.
//
// When more clients arrive than the CPUs can serve, the worker must reject them before it has spent work on them. So
// each kind of work has its own lane, and a crowd of new clients fills only the first.
type Scheduler struct {
	loop   *loop.Loop
	shared *Shared
	RSA    RSASigner

	// full is the lane of new clients. It covers the work from the ClientHello to the server's signature.
	full lane
	// resumed is the lane of clients that may be resuming a session. If a client needs a full handshake after all, it
	// moves to the full lane for the signature.
	resumed lane
	// begun is the lane for the later steps of admitted handshakes, and for handshakes with backends. It never rejects,
	// because the connection limits already bound it.
	begun lane

	order [6]*lane // the lanes take turns in this order
	next  int      // index in order
	spare []*coroutine
}

// lane is a fair queue of handshakes. A handshake that leaves the queue holds one of the lane's slots until it waits
// for its peer or for a callback. So signatures that are computed elsewhere hold back the key exchanges of later clients.
type lane struct {
	waiting     fairshare.Backlog[*handshake]
	maxWaiting  int
	used, slots int
}

// Shared holds the limits that the schedulers of one worker have in common.
type Shared struct {
	computing *fairshare.Gate   // steps that compute off the loops
	remote    fairshare.Counter // handshakes that wait for a remote key
}

const (
	// MaxWaitingHandshakes is how many handshakes of new clients may wait in a lane. If one more arrives, the client
	// with the most waiting handshakes has one of them rejected.
	MaxWaitingHandshakes = 1024
	// MaxWait is how long a new client may wait in a lane.
	MaxWait = 3 * time.Second
	// laneSlots is enough to keep the signers busy during a long turn of the loop.
	laneSlots = 16
	// minBudget lets several short steps share a turn. A key exchange takes longer.
	minBudget = 50 * time.Microsecond
	// maxBudget keeps a stall of the loop from being doubled.
	maxBudget = 10 * time.Millisecond
)

// ErrTooManyHandshakes means that a client was rejected because the worker has no CPU time for its handshake.
var ErrTooManyHandshakes = errors.New("too many TLS handshakes at the same time")

// NewShared returns the limits of a worker with this number of event loops.
func NewShared(threads int) *Shared {
	return &Shared{computing: fairshare.NewGate(threads+1, math.MaxInt)}
}

// NewScheduler returns the scheduler for l. Call Close after the loop has ended.
func NewScheduler(l *loop.Loop, shared *Shared) *Scheduler {
	s := &Scheduler{loop: l, shared: shared, RSA: RSASigner{loop: l},
		full:    lane{maxWaiting: MaxWaitingHandshakes, slots: laneSlots},
		resumed: lane{maxWaiting: MaxWaitingHandshakes, slots: laneSlots},
		begun:   lane{maxWaiting: math.MaxInt, slots: math.MaxInt},
	}
	// An admitted handshake has up to two later steps.
	s.order = [...]*lane{&s.begun, &s.begun, &s.resumed, &s.begun, &s.begun, &s.full}
	return s
}

// RunLater implements loop.Runner. It runs steps for as long as the rest of the turn has taken, and at least one. So an
// open connection on a quiet loop waits for one step at most, and on a busy loop handshakes get half of the time.
func (s *Scheduler) RunLater() {
	now := s.loop.Clock()
	for until := now + min(max(now-s.loop.Now(), minBudget), maxBudget); now < until; now = s.loop.Clock() {
		l := s.nextLane()
		if l == nil {
			return
		}
		l.waiting.Pop(now).Value.admit(l)
	}
	s.wake()
}

// nextLane returns the next lane in which a handshake can run, or nil.
func (s *Scheduler) nextLane() *lane {
	for range s.order {
		l := s.order[s.next]
		s.next = (s.next + 1) % len(s.order)
		if l.isReady() {
			return l
		}
	}
	return nil
}

func (l *lane) isReady() bool { return l.waiting.Len() > 0 && l.used < l.slots }

// wake makes the loop call RunLater if a handshake can run.
func (s *Scheduler) wake() {
	if s.begun.isReady() || s.resumed.isReady() || s.full.isReady() {
		s.loop.Last(s)
	}
}

// Load returns how many handshakes hold a slot, and how many new clients wait for one.
func (s *Scheduler) Load() (used, waiting int) {
	return s.full.used + s.resumed.used + s.begun.used, s.full.waiting.Len()
}

// Hold stops or resumes the admission of new clients, so that a test can line them up.
func (s *Scheduler) Hold(isHeld bool) {
	s.full.slots = laneSlots
	if isHeld {
		s.full.slots = 0
	}
	s.wake()
}

// Close ends the spare coroutines.
func (s *Scheduler) Close() {
	for _, c := range s.spare {
		c.stop()
	}
	s.spare = nil
}

// Admit waits until the loop has time for a new client, or rejects the client. The server's GetConfigForClient must
// call Admit or AdmitPeer, because that callback is the last step before the key exchange.
func (w *Wire) Admit(hello *tls.ClientHelloInfo) error {
	if MayResume(hello) {
		return w.handshake.enter(&w.scheduler.resumed)
	}
	return w.handshake.enter(&w.scheduler.full)
}

// AdmitPeer is like Admit, for another node. That node does not queue behind new clients.
func (w *Wire) AdmitPeer() error { return w.handshake.enter(&w.scheduler.begun) }

// These are ClientHello extension types (RFC 5077, section 3.2; RFC 8446, section 4.2.11).
const sessionTicket, preSharedKey = 35, 41

// MayResume reports whether a handshake might resume a session, and so need no signature. With TLS 1.2 the answer can
// be a false positive, because crypto/tls does not show whether the session ticket extension holds a ticket. A false
// positive costs little: TLS 1.2 does little work before its signature, and the signature still has to pass the lane of
// new clients.
func MayResume(hello *tls.ClientHelloInfo) bool {
	if slices.Contains(hello.SupportedVersions, tls.VersionTLS13) {
		return slices.Contains(hello.Extensions, preSharedKey)
	}
	return slices.Contains(hello.Extensions, sessionTicket)
}

// enter suspends the handshake until it has a slot in l. It fails if the client is rejected or has left.
func (h *handshake) enter(l *lane) error {
	if h.slot != l {
		h.suspend(func() { h.queue(l) })
	}
	if h.refusal != nil {
		h.wire.rejected = h.refusal
		return h.refusal
	}
	growStack(0)
	return nil
}

// queue puts the handshake into a lane.
func (h *handshake) queue(l *lane) {
	s, owner := h.scheduler, h.wire.Owner
	h.releaseSlot()
	if l != &s.begun {
		if h.ended != nil {
			h.refuse(h.ended)
			return
		}
		if h.admittedBy != l && l.waiting.IsCongested(owner) {
			h.refuse(ErrTooManyHandshakes)
			return
		}
		s.loop.Set(&h.timer, MaxWait, h)
	}
	entry, dropped := l.waiting.Add(h, owner, l.maxWaiting, s.loop.Now())
	h.lane, h.entry = l, entry
	s.wake()
	if dropped != nil {
		dropped.Value.refuse(ErrTooManyHandshakes)
	}
}

// Expired implements loop.Expirer: the handshake has waited in its lane for too long.
func (h *handshake) Expired(*loop.Timer) { h.refuse(ErrTooManyHandshakes) }

// admit gives the handshake a slot, and runs its next step.
func (h *handshake) admit(l *lane) {
	h.leaveQueue()
	l.used++
	h.slot = l
	if h.admittedBy == nil || l != &h.scheduler.begun {
		h.admittedBy = l
	}
	h.step()
}

// refuse makes enter return err.
func (h *handshake) refuse(err error) {
	h.leaveQueue()
	h.refusal = err
	h.step()
}

func (h *handshake) leaveQueue() {
	if h.lane != nil {
		h.lane.waiting.Remove(h.entry)
		h.scheduler.loop.Stop(&h.timer)
		h.lane, h.entry = nil, nil
	}
}

// releaseSlot lets another handshake compute, if this one holds a slot.
func (h *handshake) releaseSlot() {
	if h.slot != nil {
		h.slot.used--
		h.slot = nil
		h.scheduler.wake()
	}
}

package engine

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A request can wait for its pool before the balancer has selected a backend for it: because the pool is at the limit that it
// has found by itself (this file), or because all its backends are restarting (upstream_outage.go). When its turn comes, it
// begins its attempt again.

// admission is the state of a pool for these requests.
type admission struct {
	limit   connpool.Limit
	key     uint64 // a secret of the node, for the keys of visits
	outage  outage
	demand  connpool.Demand
	waiting connpool.Queue
	byRank  [connpool.Ranks]atomic.Int64 // the requests that wait for the limit
}

// admissionState is the state of a request.
type admissionState struct {
	pool        *poolState // that has given it the permit, or nil
	permit      connpool.Permit
	class       connpool.Class
	rank        connpool.Rank
	isRanked    bool
	hasWaited   bool
	forRestart  bool // it waits for the end of an outage, and not for the limit
	hasFallback bool // see Internal.HasFallback
}

// findsLimit reports whether p limits its requests by itself. An explicit limit replaces that.
func (p *Pool) findsLimit() bool {
	c := &p.Config.Connections
	return c.Adaptive && c.Requests == 0 && c.DefaultPerBackend && c.Wait > 0
}

// admit reports whether the request may go to a backend of p now. If not, it waits or has failed.
func (x *Exchange) admit(p *Pool) bool {
	a := &x.admission
	if x.hasLostPool(p) {
		x.Fail(&l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
		return false
	}
	if x.Route != nil {
		a.class = connpool.ClassOf(x.Route.index, x.Session.Request.Target)
	}
	if now := x.Thread.Loop.Now(); p.limit.SeesQueue(now) {
		p.limit.NoteRequest(a.class, now)
		x.rankAt(p) // the status names the heaviest clients
	}
	if !p.limit.AppliesTo(a.class) || a.pool == p.poolState || !p.findsLimit() {
		return true
	}
	if !p.hasWaitersBefore(x.rankAt(p)) && x.acquirePermit(p) {
		return true
	}
	if left := p.Config.Connections.Wait - x.queueTime; left > 0 {
		x.awaitAdmission(p, left, false)
	} else {
		x.Fail(errorOverloaded(p))
	}
	return false
}

// passesQueue reports whether the pool is overloaded, but not for the class of this request. The balancer ignores such a
// request: since it overtakes the others, they would look like long polls.
func (x *Exchange) passesQueue() bool {
	l := &x.Backend.Pool.limit
	return l.IsOn() && !l.AppliesTo(x.admission.class)
}

// errorOverloaded asks the client to stay away for as long as it has waited, or it would fill the queue again at once.
func errorOverloaded(p *Pool) *l7.Error {
	return &l7.Error{Status: 503, Reason: lb.Overload, RetryAfter: p.Config.Connections.Wait}
}

func (a *admission) hasWaitersBefore(rank connpool.Rank) bool {
	for r := range rank + 1 {
		if a.byRank[r].Load() > 0 {
			return true
		}
	}
	return false
}

func (x *Exchange) acquirePermit(p *Pool) bool {
	permit, ok := p.limit.Acquire(x.admission.rank, x.Thread.Loop.Now())
	if ok {
		x.releasePermit() // it may hold one for the pool from which it has fallen back
		x.admission.pool, x.admission.permit = p.poolState, permit
	}
	return ok
}

// releasePermit lets the next request in. A retry of this one needs no new permit.
func (x *Exchange) releasePermit() {
	if a := &x.admission; a.permit != (connpool.Permit{}) {
		a.pool.limit.Release(a.permit)
		a.permit = connpool.Permit{}
		a.pool.waiting.Wake(x.Thread.Loop)
	}
}

// noteServed tells the pool that a backend has begun its response. From then on, a stream or a tunnel holds no permit.
func (x *Exchange) noteServed() {
	p, a, t := x.Backend.Pool, &x.load, x.Thread
	if !x.pickedByBalancer {
		return
	}
	p.outage.end()
	if a.result < balance.Failed { // errors are often quick because they pass the queue
		if p.limit.AppliesTo(x.admission.class) {
			x.rankAt(p) // the requests from before the limit show who has caused it
		}
		if visitor := x.visitor(); visitor.IsValid() && !x.passesQueue() {
			t.Engine.Limits.NoteVisit(p.visitKey(visitor), t.Loop.Time().Unix())
		}
		latency := a.answeredAt - a.sentAt
		if a.sentAt > 0 && p.limit.IsOfUse(x.admission.class, latency, a.answeredAt) {
			r := connpool.Response{Class: x.admission.class, Latency: latency, Load: int(a.ahead), Time: t.Loop.Time()}
			if x.admission.pool == p.poolState {
				r.Permit = x.admission.permit
			}
			var maxWait time.Duration
			if p.findsLimit() {
				maxWait = p.Config.Connections.Wait
			}
			p.limit.Observe(r, a.answeredAt, maxWait)
		}
	}
	x.releasePermit()
}

// visitor returns the network of the client, or of the one that has caused an internal request. It may be invalid.
func (x *Exchange) visitor() netip.Addr {
	if x.internal != nil {
		return fairshare.Network(x.causedBy)
	}
	return fairshare.Network(x.client)
}

// visitKey mixes a network with the pool. Every response needs it, and SipHash would take several times as long.
func (a *admission) visitKey(network netip.Addr) uint64 {
	mix := func(n uint64) uint64 {
		high, low := bits.Mul64(n^a.key, 0x9e3779b97f4a7c15)
		return high ^ low
	}
	b := network.As16()
	return mix(mix(mix(binary.BigEndian.Uint64(b[:])) ^ binary.BigEndian.Uint64(b[8:])))
}

// rankAt returns the rank of the request in the queues of p. The first call counts it in the demand.
func (x *Exchange) rankAt(p *Pool) connpool.Rank {
	a, t, visitor := &x.admission, x.Thread, x.visitor()
	if a.isRanked || !visitor.IsValid() {
		return a.rank
	}
	a.isRanked = true
	if p.demand.Add(visitor, t.Loop.Now()) {
		a.rank = connpool.Heavy
	} else if !t.Engine.Limits.HasVisited(p.visitKey(visitor), t.Loop.Time().Unix()) {
		a.rank = connpool.New
	}
	return a.rank
}

// awaitAdmission puts the request into the queue of p for some time at most.
func (x *Exchange) awaitAdmission(p *Pool, longest time.Duration, forRestart bool) {
	t, a := x.Thread, &x.admission
	x.Session.Attempt-- // it begins again
	x.setBackend(nil)
	x.setTimer(waitQueue, longest)
	a.hasWaited, a.forRestart = true, forRestart
	room := poolRoom{pool: p, thread: t, forRestart: forRestart}
	if !forRestart {
		room.rank = a.rank
		p.byRank[a.rank].Add(1)
	}
	x.QueueEntry = QueueEntry{Queue: &p.waiting, waiter: x, pool: p, thread: t, position: t.queuePositions.Get()}
	p.waiting.Add(x.QueueEntry.position, connpool.Ticket{Waiter: (*admissionWaiter)(x), Backend: room, Pool: forRestart, Rank: room.rank,
		MaxWait: p.Config.Connections.Wait, Client: stock.Of(&x.Session).ShareOwner(), Loop: t.Loop})
	t.admissions.watch(t, p.poolState)
	p.waiting.WakeNext(t.Loop)
}

// poolRoom is what such a request waits for, as a connpool.Backend.
type poolRoom struct {
	pool       *Pool
	thread     *Thread
	rank       connpool.Rank
	forRestart bool
}

func (r poolRoom) HasRoom() bool {
	now := r.thread.Loop.Clock() // any thread may ask
	if r.forRestart {
		return r.pool.outage.isTryDue(now)
	}
	return r.pool.limit.HasRoom(r.rank, now)
}

func (poolRoom) HasConnection() bool { return true }
func (poolRoom) Multiplexes() bool   { return false }

// admissionWaiter is the request as a connpool.Waiter.
type admissionWaiter Exchange

func (w *admissionWaiter) TryConnect() bool {
	x := (*Exchange)(w)
	p := x.QueueEntry.pool
	switch t := x.Thread; {
	case !x.admission.forRestart:
		if !x.acquirePermit(p) {
			return false
		}
	case !t.Engine.View.Load().endsOutage(p):
		p.outage.noteTry(t.Loop.Clock()) // the others wait for the result of this one
	}
	x.endAdmissionWait(OutcomeServed)
	return true
}

// endAdmissionWait begins the attempt again, with the current health of the backends.
func (x *Exchange) endAdmissionWait(outcome string) {
	x.queueTime += x.QueueEntry.Leave(outcome)
	x.wait = waitNothing
	x.useState(x.Thread.Engine.View.Load())
	if !x.suspension.deferEvent(deferredEvent{kind: eventReselect}) {
		x.attempt()
	}
}

// admissionTimer looks for room while requests of a thread wait for their pools. No event reports that a permit has expired, or
// that a backend listens again.
type admissionTimer struct {
	timer  loop.Timer
	thread *Thread
	pools  []*poolState
}

const admissionInterval = 25 * time.Millisecond

func (a *admissionTimer) watch(t *Thread, p *poolState) {
	if len(a.pools) == 0 {
		a.thread = t
		t.Loop.Set(&a.timer, admissionInterval, a)
	}
	if !slices.Contains(a.pools, p) {
		a.pools = append(a.pools, p)
	}
}

// Expired implements loop.Expirer.
func (a *admissionTimer) Expired(*loop.Timer) {
	a.pools = slices.DeleteFunc(a.pools, func(p *poolState) bool { return p.waiting.Count.Load() == 0 })
	for _, p := range a.pools {
		p.waiting.Wake(a.thread.Loop)
	}
	if len(a.pools) > 0 {
		a.thread.Loop.Set(&a.timer, admissionInterval, a)
	}
}

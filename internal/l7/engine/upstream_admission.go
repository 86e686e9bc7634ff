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
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/overload"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A request may have to wait for its pool before the balancer even selects a backend. That happens if the pool has
// reached its adaptive concurrency limit (this file), or if all the pool's backends are restarting
// (upstream_outage.go). When its turn comes, the request starts the attempt again.

// admission holds the state with which a pool decides whether a request may proceed or must wait.
type admission struct {
	limit     overload.Limit
	key       uint64 // a per-node secret that visitKey mixes in
	outage    outage
	demand    connpool.Demand
	waiting   connpool.Queue
	byRank    [connpool.Ranks]atomic.Int64 // counts the requests waiting for the limit, by rank
	challenge challenge.Switch
}

// admissionState is one request's state in its pool's admission control.
type admissionState struct {
	pool       *poolState // the pool that issued the permit, or nil
	permit     overload.Permit
	class      overload.Class
	rank       connpool.Rank
	lane       connpool.Lane
	isRanked   bool
	hasLanes   bool // the pool is behind a challenge
	isTestPage bool // this attempt tests a flood; see overload.Limit.AdmitTestPage
	forRestart bool // the request waits for an outage to end, not for the limit
}

// hasAdaptiveLimit reports whether p uses an adaptive concurrency limit. Configuring an explicit limit turns the
// adaptive one off.
func (p *Pool) hasAdaptiveLimit() bool {
	c := &p.Config.Connections
	return c.Adaptive && c.Requests == 0 && c.DefaultPerBackend && c.Wait > 0
}

// admit reports whether the request may go to one of p's backends now. If not, the request has been queued or has
// failed.
func (x *Exchange) admit(p *Pool) bool {
	a := &x.admission
	a.isTestPage = false
	if x.hasLostPool(p) {
		x.admission.returnPermit(x.Thread.Loop)
		x.Fail(&l7.Error{Status: 503, Reason: lb.NoHealthyBackend})
		return false
	}
	if x.awaitEarlierWrites() {
		return false
	}
	if x.Route != nil {
		a.class = overload.ClassOf(x.Route.index, x.Session.Request.Target)
	}
	if p.limit.NoteRequest(a.class, x.Thread.Loop.Now()) {
		// rankAt is called for its side effect: it counts the request, so that the status can list the heaviest
		// clients.
		x.rankAt(p)
	}
	if a.pool == p.poolState || !p.hasAdaptiveLimit() {
		return true
	}
	if !p.limit.NeedsPermit(a.class, x.Thread.Loop.Now(), x.Thread.Loop.Time()) {
		x.watchForFlood(p)
		return true
	}
	x.rankAt(p)
	a.isTestPage = x.mayBeChallenged() && p.limit.AdmitTestPage()
	if a.isTestPage || !p.hasWaitersBefore(a.claim()) && a.acquirePermit(x.Thread.Loop, p) {
		return true
	}
	if a.hasLanes {
		p.challenge.NoteOverload(x.Thread.Loop.Time())
	}
	if left := x.longestDelay(p) - x.queueing.waited(); left > 0 {
		x.awaitAdmission(p, left, forRoom)
	} else {
		x.Fail(errorOverloaded(p))
	}
	return false
}

// longestDelay returns how long p's adaptive limit may hold the request. The proxy cannot know how long a client will
// wait, so by default it rejects no request that it would still let wait inside a backend. A cache's fetch is an exception
// if a stale response can take its place.
func (x *Exchange) longestDelay(p *Pool) time.Duration {
	if c := &p.Config.Connections; !c.DefaultWait || x.internal.mayFallBack() {
		return c.Wait
	}
	return x.longestResponseWait()
}

// bypassesQueue reports whether the request may skip the queue of an overloaded pool. It may if its class is exempt
// from the adaptive limit.
//
// The timing of such requests is hidden from the balancer. They overtake slower requests, and the balancer would
// wrongly conclude that the overtaken requests are long polls.
func (a *admissionState) bypassesQueue(p *Pool) bool {
	return p.limit.IsOn() && !p.limit.AppliesTo(a.class)
}

// errorOverloaded returns a 503 whose Retry-After equals connections.wait. Without Retry-After, clients would retry at
// once and fill the queue again.
func errorOverloaded(p *Pool) *l7.Error {
	return &l7.Error{Status: 503, Reason: lb.Overload, RetryAfter: p.Config.Connections.Wait}
}

func (a *admissionState) claim() overload.Claim {
	return overload.Claim{Rank: a.rank, HasLanes: a.hasLanes}
}

// hasWaitersBefore reports whether a request must join the queue even if there is room. With lanes, no rank passes the queue,
// because it would take the turns of the other lanes.
func (a *admission) hasWaitersBefore(c overload.Claim) bool {
	rank := c.Rank
	if c.HasLanes {
		rank = max(rank, connpool.Heavy)
	}
	for r := range rank + 1 {
		if a.byRank[r].Load() > 0 {
			return true
		}
	}
	return false
}

func (a *admissionState) acquirePermit(l *loop.Loop, p *Pool) bool {
	permit, ok := p.limit.Acquire(a.claim(), l.Now())
	if ok {
		a.releasePermit(l) // after a fallback, the request may still hold a permit for the previous pool
		a.pool, a.permit = p.poolState, permit
	}
	return ok
}

// releasePermit releases the request's permit and lets the next request in. If this request is retried, it needs no new
// permit.
func (a *admissionState) releasePermit(l *loop.Loop) {
	if a.permit != (overload.Permit{}) {
		a.pool.limit.Release(a.permit)
		a.permit = overload.Permit{}
		a.pool.waiting.Wake(l)
	}
}

// holdsUpWaiters reports whether other requests wait for this one's permit. It must then stay in its process. A permit cannot
// move, so the next waiter would get it, move too, and so on until all of them are at the backends.
func (a *admissionState) holdsUpWaiters() bool {
	return a.permit != (overload.Permit{}) && a.pool.waiting.Count.Load() > 0
}

// returnPermit is like releasePermit, but the request's next attempt needs a new permit.
func (a *admissionState) returnPermit(l *loop.Loop) {
	a.releasePermit(l)
	a.pool = nil
}

// noteServed tells the pool that a backend has begun its response. It also releases the request's permit, so that a
// long stream or tunnel does not count against the adaptive limit.
func (x *Exchange) noteServed() {
	p, a, t := x.Backend.Pool, &x.load, x.Thread
	if !x.pickedByBalancer {
		return
	}
	p.outage.end()
	if a.result < balance.Failed { // ignore errors, which are often fast because they skip the backend's queue
		if p.limit.AppliesTo(x.admission.class) {
			// Count the request in p.demand even if it was admitted before the limit turned on. Such requests show
			// which clients caused the overload.
			x.rankAt(p)
		}
		if visitor := x.visitor(); visitor.IsValid() && !x.admission.bypassesQueue(x.Backend.Pool) {
			t.Engine.Limits.NoteVisit(p.visitKey(visitor), t.Loop.Time().Unix())
		}
		if a.sentAt > 0 {
			x.reportLatency(p)
		}
	}
	x.admission.releasePermit(x.Thread.Loop)
}

// reportLatency passes the attempt's response to p's limit. A pool without `adaptive` needs it too, to see its queue.
func (x *Exchange) reportLatency(p *Pool) {
	a := &x.load
	r := overload.Response{Class: x.admission.class, Latency: a.answeredAt - a.sentAt, Load: int(a.ahead),
		Time: x.Thread.Loop.Time(), IsTestPage: x.admission.isTestPage}
	if x.admission.pool == p.poolState {
		r.Permit = x.admission.permit
	}
	var maxWait time.Duration
	if p.hasAdaptiveLimit() {
		maxWait = p.Config.Connections.Wait
		r.IsWatched = x.View.challenged[p.Name]
		r.IsPage = r.IsWatched && x.mayBeChallenged()
	}
	p.limit.Observe(r, a.answeredAt, maxWait)
}

// noteUnanswered tells the pool's adaptive limit that the client or the proxy has stopped waiting for the backend.
func (x *Exchange) noteUnanswered() {
	p, a, now := x.Backend.Pool, &x.load, x.Thread.Loop.Now()
	if x.pickedByBalancer && a.sentAt > 0 && a.answeredAt == 0 && p.hasAdaptiveLimit() {
		p.limit.ObserveLoss(x.admission.class, now-a.sentAt, now, p.Config.Connections.Wait)
	}
}

// visitor returns the client's network. For an internal request, the client is the one that caused the request. The
// result may be invalid.
func (x *Exchange) visitor() netip.Addr {
	if x.internal != nil {
		return fairshare.Network(x.internal.client())
	}
	return fairshare.Network(x.client)
}

// visitKey hashes a network with the pool's key. The hash is a simple multiplicative one, because it is computed for
// every response and SipHash would take several times as long.
func (a *admission) visitKey(network netip.Addr) uint64 {
	mix := func(n uint64) uint64 {
		high, low := bits.Mul64(n^a.key, 0x9e3779b97f4a7c15)
		return high ^ low
	}
	b := network.As16()
	return mix(mix(mix(binary.BigEndian.Uint64(b[:])) ^ binary.BigEndian.Uint64(b[8:])))
}

// rankAt returns the request's rank in p's queues. The first call also selects its lane, and adds it to p.demand.
func (x *Exchange) rankAt(p *Pool) connpool.Rank {
	a, t := &x.admission, x.Thread
	if a.isRanked {
		return a.rank
	}
	a.isRanked, a.hasLanes = true, x.View.challenged[p.Name]
	if visitor := x.visitor(); visitor.IsValid() {
		a.rank = p.demand.Add(visitor, t.Engine.Limits.HasVisited(p.visitKey(visitor), t.Loop.Time().Unix()), t.Loop.Now())
	}
	if a.hasLanes {
		var isWithinBudget bool
		a.lane, isWithinBudget = x.laneAt(p)
		if !isWithinBudget {
			a.rank = connpool.Last
		}
	}
	return a.rank
}

// waitCause says what a queued request is waiting for.
type waitCause uint8

const (
	forRoom         waitCause = iota // room below a limit
	forBackend                       // the end of an outage
	forEarlierWrite                  // its turn in a writeQueue
)

// awaitAdmission puts the request into p's queue. longest is the maximum time that the request waits there.
func (x *Exchange) awaitAdmission(p *Pool, longest time.Duration, cause waitCause) {
	t, a := x.Thread, &x.admission
	x.Session.Attempt-- // the attempt will start again, so do not count it twice
	x.setBackend(nil)
	a.forRestart = cause != forRoom
	room := poolRoom{pool: p, thread: t, cause: cause}
	ticket := connpool.Ticket{Waiter: (*admissionWaiter)(x), Pool: cause, Client: stock.Of(&x.Session).ShareOwner(), Loop: t.Loop,
		KeepsOrder: x.keepsOrder()}
	if cause == forRoom {
		room.claim, ticket.Rank, ticket.Lane, ticket.MaxWait = a.claim(), a.rank, a.lane, p.Config.Connections.Wait
		p.byRank[a.rank].Add(1)
	}
	ticket.Backend = room
	entry := x.newQueueEntry()
	*entry = QueueEntry{Queue: &p.waiting, waiter: x, pool: p, thread: t, position: t.queuePositions.Get()}
	p.waiting.Add(entry.position, ticket)
	t.admissions.watch(t, p.poolState)
	p.waiting.WakeNext(t.Loop)
	w := queueWait(longest)
	if cause == forBackend {
		w.Expired = (*Exchange).attempt // so that the client gets the real connection error
	}
	x.Suspend(w)
}

// poolRoom implements connpool.Backend for a request that waits for room in a whole pool.
type poolRoom struct {
	pool   *Pool
	thread *Thread
	claim  overload.Claim
	cause  waitCause
}

func (r poolRoom) HasRoom() bool {
	now := r.thread.Loop.Clock() // use Clock rather than Now, because any thread may call HasRoom
	switch r.cause {
	case forBackend:
		return r.pool.outage.isTryDue(now) && r.thread.Engine.View.Load().endsOutage(r.pool)
	case forEarlierWrite:
		return false // writeQueue.advance ends the wait
	}
	return r.pool.limit.HasRoom(r.claim, now)
}

func (poolRoom) HasConnection() bool { return true }
func (poolRoom) Multiplexes() bool   { return false }

// admissionWaiter adapts an Exchange to connpool.Waiter.
type admissionWaiter Exchange

func (w *admissionWaiter) TryConnect() bool {
	x := (*Exchange)(w)
	p := x.queueing.entry.pool
	switch t := x.Thread; {
	case !x.admission.forRestart:
		if !x.admission.acquirePermit(x.Thread.Loop, p) {
			return false
		}
	case !t.Engine.View.Load().endsOutage(p):
		return false
	}
	x.queued.resume(OutcomeServed, (*Exchange).attempt)
	return true
}

// admissionTimer polls for room while any of a thread's requests are waiting for their pools. Polling is needed because
// no event signals that a permit has expired or that a backend is listening again.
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
		a.thread.probeOutage(p.current.Load())
		p.waiting.Wake(a.thread.Loop)
	}
	if len(a.pools) > 0 {
		a.thread.Loop.Set(&a.timer, admissionInterval, a)
	}
}

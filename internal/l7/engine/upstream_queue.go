package engine

import (
	"iter"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// A client that finds all backends full waits in its pool's queue, and goes to the first backend that becomes free. A
// client that needs a particular backend, because of a hash, a session or a filter, waits in the queue of that
// backend's endpoint. If both queues have waiters, the waiter that has waited longer goes first.

// waiter is anything that waits for room at a backend: an Exchange or a proxied TCP connection.
type waiter interface {
	picker
	// TryBackend connects to b, and leaves the queue. It returns false if b is still full, and handles all other errors.
	TryBackend(b *Backend) bool
	// CanRiskTrial reports whether the waiter would retry if its next attempt failed.
	CanRiskTrial() bool
	// Reselect selects another backend from the current view. It is called when the waiter's backend has been taken out
	// of service.
	Reselect()
}

// QueueEntry is a waiter's entry in a queue. Only the waiter's thread uses it.
type QueueEntry struct {
	Queue  *connpool.Queue // nil if the waiter is not queued
	waiter waiter
	pool   *Pool
	// backend is the backend that the waiter needs, or that the balancer picked. The field is nil if the waiter is
	// queued before the pick; see awaitAdmission.
	backend  *Backend
	thread   *Thread
	position *connpool.QueueEntry // taken from a free list, because few waiters are queued at a time
}

// ErrorFull is the error of a connection attempt to a backend that is at its limit.
func ErrorFull() *l7.Error {
	return &l7.Error{Status: 503, Reason: lb.Overload, Failure: l7.FailedConnect}
}

// isFull reports whether e is an ErrorFull.
func isFull(e *l7.Error) bool { return e.Reason == lb.Overload && e.Failure == l7.FailedConnect }

// HasRoom reports whether b is below connections.requests.
func (b *Backend) HasRoom() bool {
	limit := b.Pool.Config.Connections.Requests
	return limit == 0 || b.Load.Active.Load() < int64(limit) && b.requests.HasRoom(limit)
}

// reserve counts one more request at b, unless b is drained or has reached connections.requests. The count is
// incremented first and checked afterwards. If threads checked first, they could together exceed the limit, or start a
// request after a drain has read the count.
func (b *Backend) reserve() bool {
	limit := b.Pool.Config.Connections.Requests
	if !b.requests.Reserve(limit) {
		return false
	}
	n := b.Load.Active.Add(1)
	b.requests.Done()
	if (limit == 0 || n <= int64(limit)) && !b.Load.drained.Load() {
		return true
	}
	b.end()
	return false
}

// HasConnection reports whether b has an idle connection or may get another one. For HTTP/2 the result is always true,
// because only a connection's own thread knows whether the connection has room for a stream.
func (b *Backend) HasConnection() bool {
	e := b.Endpoint
	return b.Multiplexes() || !e.atLimit(&b.Pool.Config.Connections) || e.Idle.Load() > 0
}

// Multiplexes reports whether b speaks HTTP/2.
func (b *Backend) Multiplexes() bool { return b.Endpoint.Key.Protocol != config.HTTP1 }

// acceptsAtOnce reports whether a request to b can probably start without queueing.
func (b *Backend) acceptsAtOnce() bool {
	return b.HasRoom() && b.Load.Pending.Load() == 0 && b.HasConnection()
}

// HasWaitersBefore reports whether a new request or connection to b has to queue behind others. isFree means that the
// newcomer is free to use any backend of the pool. It must then also let the waiters in the pool's queue go first.
func (b *Backend) HasWaitersBefore(isFree bool) bool {
	return b.Load.Pending.Load() > 0 || isFree && b.Pool.queue.Count.Load() > 0 && b.isSound()
}

// Enqueue makes w wait for backend b, and stores the new queue entry in *p. isFree means that any backend of the pool
// would do. In that case w joins the pool's queue rather than b's.
func (t *Thread) Enqueue(w waiter, owner fairshare.Client, p *QueueEntry, b *Backend, isFree bool) {
	q, ticket := &b.Endpoint.Queue, connpool.Ticket{Waiter: p, Backend: b, Pool: b.Load, Client: owner, Loop: t.Loop}
	ticket.MaxWait = b.Pool.Config.Connections.Wait
	if x, isRequest := w.(*Exchange); isRequest {
		ticket.Rank, ticket.KeepsOrder = x.rankAt(b.Pool), x.keepsOrder()
		ticket.Lane = x.admission.lane
	}
	if isFree {
		q, ticket.Backend, ticket.Pool = &b.Pool.queue, (*anyBackend)(b.Pool), b.Pool
		t.Engine.poolWaiters.Add(1)
	}
	*p = QueueEntry{Queue: q, waiter: w, pool: b.Pool, backend: b, thread: t, position: t.queuePositions.Get()}
	b.Load.Pending.Add(1)
	if wasEmpty := q.Add(p.position, ticket); !isFree {
		t.awaitPermits(b)
	} else if wasEmpty {
		t.awaitPool(b.Pool.successor())
	}
	if b.Load.drained.Load() { // b was drained after w tried to connect
		go t.Engine.reselectQueued(t.Engine.View.Load(), false)
	} else if ticket.Backend.HasRoom() && ticket.Backend.HasConnection() {
		q.WakeNext(t.Loop)
	}
}

// awaitPool registers p's queue with all of p's backends, so that a backend with room wakes the queue.
func (t *Thread) awaitPool(p *Pool) {
	for _, b := range p.Members {
		for {
			old := b.Endpoint.pools.Load()
			if old != nil && slices.Contains(*old, p.poolState) {
				break
			}
			pools := slices.DeleteFunc(slices.Clone(b.Endpoint.queuedPools()), func(s *poolState) bool {
				return s.retired.Load() && s.queue.Count.Load() == 0
			})
			if b.Endpoint.pools.CompareAndSwap(old, new(append(pools, p.poolState))) {
				break
			}
		}
		t.awaitPermits(b)
	}
}

// awaitPermits arranges for b's waiters to be woken when another process frees a permit.
func (t *Thread) awaitPermits(b *Backend) {
	if limits := &b.Pool.Config.Connections; b.requests != nil || b.connections != nil {
		wake := func() { t.Loop.Post(func() { b.Endpoint.wakeQueue(t) }) }
		ofPool := func() int64 { return b.Load.Pending.Load() + b.Pool.queue.Count.Load() }
		b.requests.Await(connpool.Waiters{Number: ofPool, Limit: limits.Requests, Wake: wake})
		b.connections.Await(connpool.Waiters{Number: b.Endpoint.Waiters, Limit: limits.PerBackend, Wake: wake})
	}
}

func (p *QueueEntry) isInPoolQueue() bool { return p.Queue != nil && p.Queue == &p.pool.queue }

func (p *QueueEntry) awaitsRestart() bool { return p.Queue != nil && p.cause() != forRoom }

func (p *QueueEntry) cause() waitCause {
	room, _ := p.position.Backend.(poolRoom)
	return room.cause
}

// TryConnect implements connpool.Waiter.
func (p *QueueEntry) TryConnect() bool {
	try := func(b *Backend) bool { return !p.yields(b.Endpoint) && p.waiter.TryBackend(b) }
	if !p.isInPoolQueue() {
		return try(p.backend)
	}
	for b := range (*anyBackend)(p.backend.Pool).free(p.thread.random.Uint64()) {
		if try(b) {
			return true
		}
	}
	return false
}

// yields reports whether p must let another waiter connect to e first. Several queues can compete for the same
// endpoint. p gives way if one of the other queues has already woken a waiter that has waited longer.
func (p *QueueEntry) yields(e *Endpoint) bool {
	precedes := func(q *connpool.Queue) bool {
		return q != p.Queue && q.HasWokenBefore(p.position.Since-connpool.OtherThreadDelay)
	}
	return precedes(&e.Queue) || slices.ContainsFunc(e.queuedPools(), func(s *poolState) bool { return precedes(&s.queue) })
}

// successor returns the pool whose backends serve p's waiters. Normally that is the pool with the same name in the
// current configuration, so that waiting requests benefit from backends that an operator has just added.
//
// In two cases successor returns p itself. If the new pool has another protocol, a waiting request cannot switch to it.
// And if the new pool balances by hash, a waiting request has no hash key for it.
func (p *Pool) successor() *Pool {
	if next := p.current.Load(); next.Config.Protocol == p.Config.Protocol && !next.Config.Hashes() {
		return next
	}
	return p
}

// anyBackend adapts a whole pool to connpool.Backend.
type anyBackend Pool

// free yields the backends that can take a waiter, beginning at a position derived from start. It yields a failing
// backend only if no backend is sound (see isSound). A failing backend always has room, so it would otherwise take all
// the waiters and fail their requests.
func (p *anyBackend) free(start uint64) iter.Seq[*Backend] {
	return func(yield func(*Backend) bool) {
		all := *(*Pool)(p).successor().selected.Load()
		hasSound := slices.ContainsFunc(all, (*Backend).isSound)
		for k := range all {
			b := all[(start>>1+uint64(k))%uint64(len(all))]
			if b.HasRoom() && b.HasConnection() && !b.IsDrained() && (b.isSound() || !hasSound) && !yield(b) {
				return
			}
		}
	}
}

func (p *anyBackend) HasRoom() bool {
	for range p.free(0) {
		return true
	}
	return false
}

func (p *anyBackend) HasConnection() bool { return true } // HasRoom already checks this
func (p *anyBackend) Multiplexes() bool   { return p.Config.Protocol != config.HTTP1 }

// Leave removes the entry from its queue and returns how long the entry waited. If the entry was woken but does not use
// the free room, the next entry is woken.
func (p *QueueEntry) Leave(outcome string) time.Duration {
	q := p.Queue
	if p.isInPoolQueue() {
		p.thread.Engine.poolWaiters.Add(-1)
	}
	now := p.thread.Loop.Now()
	switch {
	case p.backend != nil:
		p.backend.Load.Pending.Add(-1)
	case !p.awaitsRestart():
		p.pool.byRank[p.position.Rank].Add(-1)
	}
	// Count this wait in the metrics. Skip waits for a backend restart, which Exchange.hold has already counted.
	if !p.awaitsRestart() {
		p.thread.Tally.Event(stats.MetricQueuedRequests, "pool", p.pool.Name, "outcome", outcome)
		isLong := now-p.position.Since >= min(longQueueTime, p.position.MaxWait/2)
		if isLong && outcome != OutcomeServed {
			p.pool.noteLoss(p.backend, now)
		}
		if x, isRequest := p.waiter.(*Exchange); isRequest && isLong && x.admission.hasLanes {
			p.pool.challenge.NoteOverload(p.thread.Loop.Time())
		}
	}
	p.Queue = nil
	since, woken := p.position.Since, q.Remove(p.position)
	p.thread.queuePositions.Put(p.position)
	p.position = nil
	if woken && outcome != OutcomeServed {
		q.WakeNext(p.thread.Loop)
	}
	return now - since
}

// longQueueTime is a threshold: a client that leaves after waiting this long probably gave up because of the wait.
const longQueueTime = time.Second

// noteLoss tells the pool's queues that a request went unserved after a long wait, so that they serve the newest
// waiters first for a while. b may be nil.
func (p *poolState) noteLoss(b *Backend, now time.Duration) {
	p.waiting.NoteLoss(now)
	p.queue.NoteLoss(now)
	if b != nil {
		b.Endpoint.Queue.NoteLoss(now)
	}
}

// The outcomes of a wait, as the metrics name them.
const (
	OutcomeServed  = "served"  // it got what it waited for
	outcomeTimeout = "timeout" // its own limit has passed
	outcomeGone    = "gone"    // the request has ended, or goes elsewhere
)

// wakeQueue wakes the next waiter in every queue whose waiters could use e. Thread t calls wakeQueue after one of e's
// connections or requests has ended.
func (e *Endpoint) wakeQueue(t *Thread) {
	e.Queue.Wake(t.Loop)
	if t.Engine.poolWaiters.Load() > 0 {
		for _, p := range e.queuedPools() {
			p.queue.Wake(t.Loop)
		}
	}
}

func (e *Endpoint) queuedPools() []*poolState {
	if all := e.pools.Load(); all != nil {
		return *all
	}
	return nil
}

// Waiters returns the number of waiters that e could serve.
func (e *Endpoint) Waiters() int64 {
	n := e.Queue.Count.Load()
	for _, p := range e.queuedPools() {
		n += p.queue.Count.Load()
	}
	return n
}

// reselectQueued makes waiters pick another backend if theirs is out of service in v, or is no longer in its pool. The
// caller sets hasRemovals if v has a new snapshot, or a deleted pool has been closed. reselectQueued also wakes the pools'
// queues, whose waiters may be able to use v's backends.
func (en *Engine) reselectQueued(v *View, hasRemovals bool) {
	excluded := map[terms.BackendID]bool{}
	for _, pool := range v.Pools {
		if t := en.Threads[0]; pool.queue.Count.Load() > 0 {
			t.Loop.Post(func() { t.awaitPool(pool); pool.queue.Wake(t.Loop) })
		}
		for _, b := range pool.Members {
			if b.Load.Pending.Load() > 0 && !v.PoolViews[pool.Index].Contains(b) {
				excluded[b.ID()] = true
			}
		}
	}
	if len(excluded) == 0 && !hasRemovals {
		return
	}
	en.onEachThread(func(t *Thread) {
		t.eachQueued(func(p *QueueEntry) {
			if x, isRequest := p.waiter.(*Exchange); isRequest && x.leaveMovedQueue(v) {
				return
			}
			// After a reload, a waiter in the pool's queue can use the new pool's backends, so it keeps its place.
			old := p.pool
			follows := p.isInPoolQueue() && !old.retired.Load() && old.successor() != old &&
				len(*old.successor().selected.Load()) > 0
			if p.backend != nil && !follows && (excluded[p.backend.ID()] || v.hasRemoved(p.backend)) {
				p.waiter.Reselect()
			}
		})
	})
}

// hasRemoved reports whether b is no longer a member of its pool, or the whole pool is gone.
func (v *View) hasRemoved(b *Backend) bool {
	next := v.replacement(b.Pool)
	if next == nil || next.Name != b.Pool.Name {
		return b.Pool.retired.Load()
	}
	return next != b.Pool && next.memberAt(b.Address) == nil && b.Pool.memberAt(b.Address) != nil
}

// sweepQueues helps queued requests to discover that a failing backend has recovered. Normally a newly arriving request
// tests the backend, but there may be no new requests. So when a test is due, sweepQueues opens a probe connection or
// sends one of the waiting requests.
func (t *Thread) sweepQueues() {
	if t.Engine.poolWaiters.Load() == 0 {
		return
	}
	type offer struct {
		pool    *poolState
		canRisk bool
	}
	now, offered := t.Loop.Now(), map[offer]bool{}
	t.eachQueued(func(p *QueueEntry) {
		pool, canRisk := p.pool, p.waiter.CanRiskTrial()
		if !p.isInPoolQueue() || offered[offer{pool.poolState, canRisk}] {
			return
		}
		offered[offer{pool.poolState, canRisk}] = true
		for _, b := range *pool.successor().selected.Load() {
			switch {
			case b.isSound(), !b.HasRoom():
			case b.isAvoided():
				if b.Endpoint.Reachability.RetryDue(now) && !t.probe(b, p.waiter) && canRisk && p.waiter.TryBackend(b) {
					return
				}
			case canRisk && b.Load.Stats.BeginTrial(now) && p.waiter.TryBackend(b):
				return
			}
		}
	})
}

// eachQueued calls f for every queue entry of the thread. f may end the waiter.
func (t *Thread) eachQueued(f func(*QueueEntry)) {
	serials := make([]uint64, len(t.Active))
	for i, x := range t.Active {
		serials[i] = x.Serial
	}
	for i, x := range slices.Clone(t.Active) {
		if x.Serial == serials[i] && x.IsInQueue() {
			f(&x.queueing.entry)
		}
	}
	for d := range t.Dials {
		if d.Entry().Queue != nil {
			f(d.Entry())
		}
	}
}

// RejectQueued frees memory by rejecting queued requests that have buffered body bytes. It affects only the clients
// that use the most memory.
func (t *Thread) RejectQueued() {
	t.eachQueued(func(p *QueueEntry) {
		if x, ok := p.waiter.(*Exchange); ok && len(x.body.data) > 0 && t.Engine.Memory.Rejects(p.position.Client.Network) {
			x.failAttempt(&l7.Error{Status: 503, Reason: lb.MemoryLimit})
		}
	})
}

package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/fairshare"
	"github.com/cirque-lb/lb/l7/internal/connpool"
)

// waiter waits for room at a backend: the exchange of a request, or a TCP proxy.
type waiter interface {
	connpool.Waiter
	// Reselect selects another backend from the current view, because this one gets no
	// more requests.
	Reselect(current *View)
}

// QueueEntry is the entry of a waiter in the queue of a backend. Only the waiter's thread uses it.
type QueueEntry struct {
	Queue    *connpool.Queue // nil if the waiter does not wait
	waiter   waiter
	backend  *Backend
	thread   *Thread
	position *connpool.QueueEntry // few waiters need one at a time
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

// reserve counts one more request of b, unless b is drained or at connections.requests.
// It increments the count first. If threads read it first, they could exceed the limit
// together, or start a request after a drain has read the count.
func (b *Backend) reserve() bool {
	limit := b.Pool.Config.Connections.Requests
	if !b.requests.Reserve(limit) {
		return false
	}
	n := b.Load.Active.Add(1)
	if b.requests.Done(); (limit == 0 || n <= int64(limit)) && !b.Load.drained.Load() {
		return true
	}
	b.end()
	return false
}

// HasConnection reports whether b has an idle connection or may get another one. For
// HTTP/2 it returns true, because only the thread of a connection knows whether it has
// room for a stream.
func (b *Backend) HasConnection() bool {
	e := b.Endpoint
	return b.Multiplexes() || !e.atLimit(&b.Pool.Config.Connections) || e.Idle.Load() > 0
}

// Multiplexes reports whether b speaks HTTP/2.
func (b *Backend) Multiplexes() bool { return b.Endpoint.Key.Protocol != config.HTTP1 }

// acceptsAtOnce reports whether a request to b probably need not wait.
func (b *Backend) acceptsAtOnce() bool {
	return b.HasRoom() && b.Load.Pending.Load() == 0 && b.HasConnection()
}

// Enqueue adds w to the queue of b, with p as its entry.
func (t *Thread) Enqueue(w waiter, owner fairshare.Client, p *QueueEntry, b *Backend) {
	q := &b.Endpoint.Queue
	*p = QueueEntry{Queue: q, waiter: w, backend: b, thread: t, position: t.queuePositions.Get()}
	b.Load.Pending.Add(1)
	q.Add(p.position, connpool.Ticket{Waiter: w, Backend: b, Pool: b.Load, Client: owner, Loop: t.Loop})
	if limits := &b.Pool.Config.Connections; b.requests != nil || b.connections != nil {
		wake := func() { t.Loop.Post(func() { b.Endpoint.wakeQueue(t) }) }
		b.requests.Await(connpool.Waiters{Number: &b.Load.Pending, Limit: limits.Requests, Wake: wake})
		b.connections.Await(connpool.Waiters{Number: &q.Count, Limit: limits.PerBackend, Wake: wake})
	}
	if b.Load.drained.Load() { // since w tried to connect
		go t.Engine.reselectQueued(t.Engine.View.Load())
	} else if b.HasRoom() && b.HasConnection() {
		q.WakeNext(t.Loop)
	}
}

// Leave removes an entry and returns how long it waited. If it was woken and does not use
// the room, the next entry is woken.
func (p *QueueEntry) Leave(outcome string) time.Duration {
	q := p.Queue
	p.Queue = nil
	since, woken := p.position.Since, q.Remove(p.position)
	p.thread.queuePositions.Put(p.position)
	p.position = nil
	p.backend.Load.Pending.Add(-1)
	p.thread.Tally.Event("lbd_upstream_queued_requests_total", "pool", p.backend.Pool.Name(), "outcome", outcome)
	if woken && outcome != OutcomeServed {
		q.WakeNext(p.thread.Loop)
	}
	return p.thread.Loop.Now() - since
}

// OutcomeServed is the outcome of an entry that got a connection.
const OutcomeServed = "served"

// wakeQueue wakes the next waiter, because t has ended a connection or request of e.
func (e *Endpoint) wakeQueue(t *Thread) { e.Queue.Wake(t.Loop) }

// reselectQueued selects other backends for the waiters whose backends get no requests in
// v.
func (en *Engine) reselectQueued(v *View) {
	excluded := map[lb.BackendID]bool{}
	for _, pool := range v.Pools {
		for _, b := range pool.Members {
			if b.Load.Pending.Load() > 0 && !v.PoolViews[pool.Index].Contains(b) {
				excluded[b.ID()] = true
			}
		}
	}
	if len(excluded) == 0 {
		return
	}
	en.onEachThread(func(t *Thread) {
		t.eachQueued(func(p *QueueEntry) {
			if excluded[p.backend.ID()] {
				p.waiter.Reselect(v)
			}
		})
	})
}

// eachQueued calls f for every queue entry of the thread. f may end the waiter.
func (t *Thread) eachQueued(f func(*QueueEntry)) {
	serials := make([]uint64, len(t.Active))
	for i, x := range t.Active {
		serials[i] = x.Serial
	}
	for i, x := range slices.Clone(t.Active) {
		if x.Serial == serials[i] && x.QueueEntry.Queue != nil {
			f(&x.QueueEntry)
		}
	}
	for d := range t.Dials {
		if d.Entry().Queue != nil {
			f(d.Entry())
		}
	}
}

// RejectQueued rejects the requests of large clients that buffer part of their body while they
// wait for a backend.
func (t *Thread) RejectQueued() {
	t.eachQueued(func(p *QueueEntry) {
		if x, ok := p.waiter.(*Exchange); ok && len(x.buffer.data) > 0 && t.Engine.Memory.Rejects(p.position.Client.Network) {
			x.UpstreamFailed(&l7.Error{Status: 503, Reason: lb.MemoryLimit})
		}
	})
}

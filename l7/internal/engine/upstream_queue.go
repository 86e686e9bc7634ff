package engine

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/places"
	"github.com/cirque-lb/lb/l7/share"
)

// queue has the requests that wait because their backend has reached its limit of
// connections or requests. Clients take turns, see share.Queue, over all threads and all
// pools of the backend, except for OtherThreadDelay. So the order is first come, first served
// while each has one request. The time of each operation does not depend on the number of entries.
//
// When a connection or request ends, wakeQueue wakes the first entry, and its thread
// tries to connect. No wake-up is lost: a waiter adds its entry before it checks for room
// a last time, and room is made before the entries are counted.
type queue struct {
	Count     atomic.Int64 // entries, including the woken ones
	mu        sync.Mutex   // guards the fields below, and the links of entries
	subqueues []*subqueue
	wakeLists []*wakeList
}

// waiter waits for room at a backend: the exchange of a request, or a TCP proxy.
type waiter interface {
	// tryConnect connects to the backend. It returns false if that is still full, and
	// handles all other errors.
	tryConnect() bool
	// Reselect selects another backend from the current view, because this one gets no
	// more requests.
	Reselect(current *View)
}

// QueueEntry is the entry of a waiter. It is a field of the waiter, so that waiting
// allocates nothing.
type QueueEntry struct {
	Queue   *queue // nil if the waiter does not wait; used by its thread only
	waiter  waiter
	backend *Backend
	thread  *Thread
	since   time.Duration // loop time at which it was added

	place      *queuePlace
	list       *entryList // that contains it, or nil
	next, prev *QueueEntry
	woken      bool // in the wake list, or trying to connect
	promoted   bool // a request of another client was displaced for it
}

// queuePlace is the place of an entry among those of its client. Few waiters need one at a time.
type queuePlace struct {
	share.Entry[*QueueEntry]
	subqueue *subqueue
}

func (p *queuePlace) Reset() { *p = queuePlace{} }

// entryList is a doubly linked list of entries.
type entryList struct{ first, last *QueueEntry }

// add appends p.
func (l *entryList) add(p *QueueEntry) { l.insert(p, l.last) }

// restore returns a woken entry to its position. The list has only restored entries, so the
// search is short.
func (l *entryList) restore(p *QueueEntry) {
	var after *QueueEntry
	for next := l.first; next != nil && next.since < p.since; next = next.next {
		after = next
	}
	l.insert(p, after)
}

// insert inserts p after another entry, or at the beginning if that is nil.
func (l *entryList) insert(p, after *QueueEntry) {
	p.list, p.prev = l, after
	if after != nil {
		p.next, after.next = after.next, p
	} else {
		p.next, l.first = l.first, p
	}
	if p.next != nil {
		p.next.prev = p
	} else {
		l.last = p
	}
}

// unlink removes p from its list, if it is in one.
func (p *QueueEntry) unlink() {
	l := p.list
	if l == nil {
		return
	}
	if p.prev != nil {
		p.prev.next = p.next
	} else {
		l.first = p.next
	}
	if p.next != nil {
		p.next.prev = p.prev
	} else {
		l.last = p.prev
	}
	p.list, p.next, p.prev = nil, nil, nil
}

// subqueue has the entries of one pool on one thread.
type subqueue struct {
	waiting  share.Queue[*QueueEntry]
	restored entryList // were woken and found no room; they are first
	load     *load
	thread   *Thread
	blocked  bool // the HTTP/2 connections of the thread were full at the last wake-up
}

// first returns the next entry, or nil.
func (l *subqueue) first() *QueueEntry {
	if l.restored.first != nil || l.waiting.Len() == 0 {
		return l.restored.first
	}
	return l.waiting.First().Value
}

// take removes the first entry.
func (l *subqueue) take(now time.Duration) *QueueEntry {
	if p := l.restored.first; p != nil {
		p.unlink()
		return p
	}
	return l.waiting.Pop(now).Value
}

// turn returns since when the network and the connection of the first entry wait for their turn.
func (l *subqueue) turn() (network, connection time.Duration) {
	if p := l.restored.first; p != nil {
		return p.since, p.since
	}
	return l.waiting.Turn()
}

// lead returns by how much the first entry of l is ahead of that of another subqueue.
func (l *subqueue) lead(other *subqueue) time.Duration {
	network, connection := l.turn()
	otherNetwork, otherConnection := other.turn()
	if l.waiting.Networks() <= 1 && other.waiting.Networks() <= 1 && l.first().place.Client().Network == other.first().place.Client().Network {
		return otherConnection - connection
	}
	return otherNetwork - network
}

// wakeList has the woken entries of one thread, which tries to connect them.
type wakeList struct {
	queue     *queue
	thread    *Thread
	entries   entryList
	scheduled bool
	runLater  func() // RunLater
}

// ErrorFull is the error of a connection attempt to a backend that is at its limit.
func ErrorFull() *l7.Error {
	return &l7.Error{Status: 503, Reason: lb.Overload, Failure: l7.FailedConnect}
}

// isFull reports whether e is an ErrorFull.
func isFull(e *l7.Error) bool { return e.Reason == lb.Overload && e.Failure == l7.FailedConnect }

// hasRoom reports whether b is below connections.requests.
func (b *Backend) hasRoom() bool {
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

// hasConnection reports whether b has an idle connection or may get another one. For
// HTTP/2 it returns true, because only the thread of a connection knows whether it has
// room for a stream.
func (b *Backend) hasConnection() bool {
	e := b.Endpoint
	return e.Key.Protocol != config.HTTP1 || !e.atLimit(&b.Pool.Config.Connections) || e.Idle.Load() > 0
}

// acceptsAtOnce reports whether a request to b probably need not wait.
func (b *Backend) acceptsAtOnce() bool {
	return b.hasRoom() && b.Load.Pending.Load() == 0 && b.hasConnection()
}

// Enqueue adds w to the queue of b, with p as its entry.
func (t *Thread) Enqueue(w waiter, owner share.Client, p *QueueEntry, b *Backend) {
	q := &b.Endpoint.Queue
	*p = QueueEntry{Queue: q, waiter: w, backend: b, thread: t, since: t.Loop.Now(), place: t.queuePlaces.Get()}
	q.Count.Add(1)
	b.Load.Pending.Add(1)
	q.mu.Lock()
	p.place.Value, p.place.subqueue = p, q.subqueue(p)
	p.place.subqueue.waiting.Push(&p.place.Entry, owner, p.since)
	q.mu.Unlock()
	if limits := &b.Pool.Config.Connections; b.requests != nil || b.connections != nil {
		wake := func() { t.Loop.Post(func() { b.Endpoint.wakeQueue(t) }) }
		b.requests.Await(places.Waiters{Number: &b.Load.Pending, Limit: limits.Requests, Wake: wake})
		b.connections.Await(places.Waiters{Number: &q.Count, Limit: limits.PerBackend, Wake: wake})
	}
	if b.Load.drained.Load() { // since w tried to connect
		go t.Engine.reselectQueued(t.Engine.View.Load())
	} else if b.hasRoom() && b.hasConnection() {
		q.wakeNext(t)
	}
}

// Leave removes an entry and returns how long it waited. If it was woken and does not use
// the room, the next entry is woken.
func (p *QueueEntry) Leave(outcome string) time.Duration {
	q := p.Queue
	p.Queue = nil
	q.mu.Lock()
	p.unlink()
	p.place.subqueue.waiting.Remove(&p.place.Entry)
	woken := p.woken
	q.mu.Unlock()
	p.thread.queuePlaces.Put(p.place)
	p.place = nil
	q.Count.Add(-1)
	p.backend.Load.Pending.Add(-1)
	p.thread.Tally.Event("lbd_upstream_queued_requests_total", "pool", p.backend.Pool.Name(), "outcome", outcome)
	if woken && outcome != outcomeServed {
		q.wakeNext(p.thread)
	}
	return p.thread.Loop.Now() - p.since
}

// outcomeServed is the outcome of an entry that got a connection.
const outcomeServed = "served"

// subqueue returns the subqueue for p. It reuses an empty one. The caller holds mu.
func (q *queue) subqueue(p *QueueEntry) *subqueue {
	var empty *subqueue
	for _, l := range q.subqueues {
		if l.load == p.backend.Load && l.thread == p.thread {
			return l
		}
		if l.first() == nil {
			empty = l
		}
	}
	if empty == nil {
		empty = new(subqueue)
		q.subqueues = append(q.subqueues, empty)
	}
	empty.load, empty.thread, empty.blocked = p.backend.Load, p.thread, false
	return empty
}

// wakeQueue wakes the next waiter, because t has ended a connection or request of e.
func (e *Endpoint) wakeQueue(t *Thread) {
	q := &e.Queue
	if q.Count.Load() == 0 {
		return
	}
	q.mu.Lock()
	for _, l := range q.subqueues {
		l.blocked = false
	}
	q.mu.Unlock()
	q.wakeNext(t)
}

// wakeNext wakes the next entry. It prefers entries of t, the thread that found room.
func (q *queue) wakeNext(t *Thread) {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.nextSubqueue(t)
	if l == nil {
		return
	}
	p := l.take(t.Loop.Now())
	p.woken = true
	d := q.wakeList(p.thread)
	d.entries.add(p)
	switch {
	case d.scheduled:
		return
	case p.thread == t:
		t.Loop.Later(d) // the caller has not completed its event yet
	default:
		p.thread.Loop.Post(d.runLater)
	}
	d.scheduled = true
}

// OtherThreadDelay is the advantage of requests on the thread with the room. A request of
// another thread is only served first if it waits longer by this time, because moving a
// connection between threads costs system calls.
const OtherThreadDelay = 10 * time.Millisecond

// nextSubqueue returns the subqueue whose first entry is next, or nil.
// Requests that wait for a limit of their pool do not block those of other pools. The
// caller holds mu.
func (q *queue) nextSubqueue(t *Thread) *subqueue {
	var oldest, own *subqueue
	for _, l := range q.subqueues {
		if p := l.first(); p == nil || l.blocked || !p.backend.hasRoom() {
			continue
		}
		if l.first().promoted {
			return l
		}
		if oldest == nil || l.lead(oldest) > 0 {
			oldest = l
		}
		if l.thread == t && (own == nil || l.lead(own) > 0) {
			own = l
		}
	}
	if own != nil && oldest.lead(own) < OtherThreadDelay {
		return own
	}
	return oldest
}

// wakeList returns the wake list of a thread. The caller holds mu.
func (q *queue) wakeList(t *Thread) *wakeList {
	for _, d := range q.wakeLists {
		if d.thread == t {
			return d
		}
	}
	d := &wakeList{queue: q, thread: t}
	d.runLater = d.RunLater
	q.wakeLists = append(q.wakeLists, d)
	return d
}

// take removes the first entry. It returns nil if the list is empty.
func (d *wakeList) take() *QueueEntry {
	d.queue.mu.Lock()
	defer d.queue.mu.Unlock()
	p := d.entries.first
	if p == nil {
		d.scheduled = false
		return nil
	}
	p.unlink()
	return p
}

// RunLater connects the woken entries, and wakes further ones while there is room.
func (d *wakeList) RunLater() {
	for p := d.take(); p != nil; p = d.take() {
		b := p.backend
		if !p.waiter.tryConnect() {
			d.putBack(p)
		} else if b.hasRoom() && b.hasConnection() {
			d.queue.wakeNext(d.thread)
		}
	}
}

// putBack returns an entry that found no room to its subqueue. With HTTP/2 another thread
// may have a connection with room for a stream, so the next subqueue is tried. With
// HTTP/1 all threads share the room. If there is some now, it is new, and another attempt
// follows in the next loop iteration.
func (d *wakeList) putBack(p *QueueEntry) {
	q, b := d.queue, p.backend
	q.mu.Lock()
	p.woken = false
	l := q.subqueue(p)
	l.restored.restore(p)
	l.blocked = b.Endpoint.Key.Protocol != config.HTTP1 && b.hasRoom()
	blocked := l.blocked
	q.mu.Unlock()
	if blocked {
		q.wakeNext(d.thread)
	} else if b.hasRoom() && b.hasConnection() {
		d.thread.Loop.Post(func() { q.wakeNext(d.thread) })
	}
}

// reselectQueued selects other backends for the waiters whose backends get no requests in
// v.
func (en *Engine) reselectQueued(v *View) {
	excluded := map[lb.BackendID]bool{}
	for _, pool := range v.Pools {
		for _, b := range pool.Members {
			if b.Load.Pending.Load() > 0 && !v.PoolViews[pool.Index].contains(b) {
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
	for d := range t.dials {
		if d.IsQueued() {
			f(&d.queueEntry)
		}
	}
}

// RejectQueued rejects the requests of large clients that buffer part of their body while they
// wait for a backend.
func (t *Thread) RejectQueued() {
	t.eachQueued(func(p *QueueEntry) {
		if x, ok := p.waiter.(*Exchange); ok && len(x.requestBuffer) > 0 && t.Engine.Memory.Rejects(p.place.Client().Network) {
			x.UpstreamFailed(&l7.Error{Status: 503, Reason: lb.MemoryLimit})
		}
	})
}

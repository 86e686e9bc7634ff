package l7

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/share"
)

// The shares of memory and of backends come from a census: while a bound is reached, a goroutine lets
// each thread list the uses of its clients. So requests count nothing.

// gather calls f in the loops of all threads, and joins the results. It returns nil if ctx ends first.
func gather[T any](ctx context.Context, threads []*thread, f func(*thread) []T) (all []T) {
	results := make(chan []T, len(threads))
	for _, t := range threads {
		t.loop.Post(func() { results <- f(t) })
	}
	for range threads {
		select {
		case part := <-results:
			all = append(all, part...)
		case <-ctx.Done():
			return nil
		}
	}
	return all
}

// censusNetwork returns the client network of a request; invalid: a census omits the request. That of
// a suspended exchange may belong to another goroutine.
func (x *exchange) censusNetwork() netip.Addr {
	if x.finished || x.suspended || x.kind == kindPeer {
		return netip.Addr{}
	}
	return share.Network(x.session.Client())
}

// displace ends a request that waits for a backend or has one, because its client has more than its
// share. Some clients repeat even a POST after a 503, so one that the backend has received gets a 502.
func (x *exchange) displace(reason lb.Reason) {
	e := &Error{Status: 503, Reason: reason, Sent: x.requestHeadSent}
	if e.Sent && !x.isIdempotent() {
		e.Status = 502
	}
	x.abortAttempt()
	x.fail(e)
}

func (x *exchange) estimateMemory() int64 {
	n := requestBytes + len(x.requestBuffer)
	if x.requestPaused {
		n += pausedBytes
	}
	if x.responsePaused {
		n += pausedBytes
	}
	return int64(n)
}

// Estimates in bytes. Only their ratios matter.
const (
	connectionBytes = 16 << 10
	requestBytes    = 16 << 10
	pausedBytes     = 2 * highWater // of a body whose receiver does not read
)

// addRequestMemory adds the estimated bytes of the requests in progress to those of their clients.
func (t *thread) addRequestMemory(bytes map[share.Client]int64) {
	for _, x := range t.active {
		if network := x.censusNetwork(); network.IsValid() && x.internal == nil {
			bytes[share.Client{Network: network, Connection: x.session.Request.Client}] += x.estimateMemory()
		}
	}
}

// displaceRequests ends the requests of victims that wait for a backend or have one.
func (t *thread) displaceRequests(victims map[share.Client]bool) {
	for _, x := range slices.Clone(t.active) {
		if x.upstream == nil && x.queueEntry.queue == nil || x.internal != nil {
			continue // also if it has ended meanwhile
		}
		if network := x.censusNetwork(); network.IsValid() && victims[share.Client{Network: network, Connection: x.session.Request.Client}] {
			x.displace(lb.MemoryLimit)
		}
	}
}

// heldRequestBytes returns the bytes of the request's body that the exchange and its upstream have not sent.
func (x *exchange) heldRequestBytes() (n int) {
	n += cap(x.requestBuffer)
	if x.upstream != nil && x.requestHeadSent {
		n += x.upstream.buffered()
	}
	for _, e := range x.deferredEvents {
		n += cap(e.data)
	}
	return n
}

// backendLimit identifies the places for which a waiter waits.
type backendLimit struct {
	endpoint  *endpoint
	load      *load   // connections.requests of a pool; nil: connections.per_backend
	thread    *thread // whose HTTP/2 connections are full; nil: all threads share the places
	longLived bool    // long-lived connections count
}

func (p *queueEntry) limit() backendLimit {
	b := p.backend
	switch {
	case !b.hasRoom():
		return backendLimit{endpoint: b.endpoint, load: b.load, longLived: true}
	case b.endpoint.key.protocol != config.HTTP1:
		return backendLimit{endpoint: b.endpoint, thread: p.thread, longLived: true}
	}
	return backendLimit{endpoint: b.endpoint, longLived: !b.pool.Config.Connections.DefaultPerBackend}
}

// starvedWaiter is an entry that has waited for long. Only its thread may use entry.
type starvedWaiter struct {
	entry   *queueEntry
	thread  *thread
	limit   backendLimit
	network netip.Addr
	since   time.Duration
	left    time.Duration // until the end of connections.wait
}

// hasWaiters reports whether any queue has an entry.
func (p *engine) hasWaiters() bool {
	return slices.ContainsFunc(*p.endpointList.Load(), func(e *endpoint) bool { return e.queue.count.Load() > 0 })
}

// starvedWaiters returns the entries that have waited for a time, or for half of connections.wait.
func (t *thread) starvedWaiters(after time.Duration) (all []starvedWaiter) {
	t.eachQueued(func(p *queueEntry) {
		waited, wait := t.loop.Now()-p.since, p.backend.pool.Config.Connections.Wait
		if x, ok := p.waiter.(*exchange); ok {
			waited += x.queueTime
		}
		if waited >= min(after, wait/2) {
			all = append(all, starvedWaiter{p, t, p.limit(), p.place.Client().Network, p.since, wait - waited})
		}
	})
	return all
}

// promote gives the waiter the next free place, which could otherwise return to the displaced network.
// It returns false if the waiter needs none any more.
func (w starvedWaiter) promote() bool {
	p, q := w.entry, &w.limit.endpoint.queue
	if p.queue != q || p.since != w.since {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.woken {
		return false
	}
	p.promoted = true
	p.unlink()
	p.place.subqueue.waiting.Remove(&p.place.Entry)
	q.subqueue(p).restored.insert(p, nil)
	return true
}

// loss orders requests by the harm of their displacement.
type loss uint8

const (
	lossOfStalled loss = iota // it waits for its client to send or read
	lossOfWork                // the backend works on it, or it is a tunnel or TCP connection
	lossOfOthers              // the cache or a filter sent it, and other clients may need the response
)

// placeHolder is a request or TCP connection that counts in a limit.
type placeHolder struct {
	thread   *thread
	limit    backendLimit
	network  netip.Addr
	since    time.Duration
	loss     loss
	displace func() // in the loop of thread
}

// placeHolders lists the uses of the limits that are reached.
func (t *thread) placeHolders(full map[*endpoint][]backendLimit) (all []placeHolder) {
	add := func(b *builtBackend, longLived bool, h placeHolder) {
		for _, l := range full[b.endpoint] {
			if (l.load == nil || l.load == b.load) && (l.thread == nil || l.thread == t) && (l.longLived || !longLived) {
				h.thread, h.limit = t, l
				all = append(all, h)
			}
		}
	}
	for _, x := range t.active {
		if x.countedInLoad && !x.suspended && full[x.backend.endpoint] != nil {
			c, isH1 := x.upstream.(*clientH1)
			add(x.backend, isH1 && c.longLived, x.placeHolder())
		}
	}
	for d := range t.dials {
		if d.backend != nil && !d.isQueued() && full[d.backend.endpoint] != nil {
			add(d.backend, true, placeHolder{network: share.Network(d.client.Addr()), since: d.startedAt, loss: lossOfWork,
				displace: func() { d.user.finish(&Error{Reason: lb.Overload}) }})
		}
	}
	return all
}

func (x *exchange) placeHolder() placeHolder {
	h, serial := placeHolder{network: x.censusNetwork(), since: x.attemptedAt, loss: lossOfWork}, x.serial
	switch {
	case x.internal != nil:
		h.loss = lossOfOthers
	case x.responsePaused, x.wait == waitRequestBody && !x.requestPaused && !x.allowsSilence():
		h.loss = lossOfStalled
	}
	h.displace = func() {
		if x.serial == serial && x.countedInLoad && !x.suspended {
			x.displace(lb.Overload)
		}
	}
	return h
}

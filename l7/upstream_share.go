package l7

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/share"
)

// Clients take turns in the queue of a backend, but that helps only if requests end. So a network with
// more than half of the places of a full backend loses one for each waiter of a smaller network. A request
// that waits for its own client is displaced after displaceAfter. Any other one may be useful work, and is
// displaced only if the waiter would fail otherwise.
const (
	displaceInterval = 250 * time.Millisecond
	displaceAfter    = time.Second // in the queue; at most half of connections.wait
	lastChance       = time.Second // before the end of connections.wait
)

// shareBackends displaces requests for waiters until ctx ends.
func (p *Proxy) shareBackends(ctx context.Context) {
	tick := time.NewTicker(displaceInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if slices.ContainsFunc(*p.endpointList.Load(), func(e *endpoint) bool { return e.queue.count.Load() > 0 }) {
			displaceForWaiters(ctx, p.threads)
		}
	}
}

func displaceForWaiters(ctx context.Context, threads []*thread) {
	waiters := map[backendLimit][]starvedWaiter{}
	full := map[*endpoint][]backendLimit{}
	for _, w := range gather(ctx, threads, (*thread).starvedWaiters) {
		if waiters[w.limit] == nil {
			full[w.limit.endpoint] = append(full[w.limit.endpoint], w.limit)
		}
		waiters[w.limit] = append(waiters[w.limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[backendLimit][]placeHolder{}
	for _, h := range gather(ctx, threads, func(t *thread) []placeHolder { return t.placeHolders(full) }) {
		holders[h.limit] = append(holders[h.limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w starvedWaiter, h placeHolder) {
			w.thread.loop.Post(func() {
				if w.promote() {
					h.thread.loop.Post(h.displace)
				}
			})
		})
	}
}

// matchWaiters calls displace for the waiters that get a place of the largest network.
func matchWaiters(waiters []starvedWaiter, holders []placeHolder, displace func(starvedWaiter, placeHolder)) {
	places, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		if places[h.network]++; places[h.network] > places[largest] {
			largest = h.network
		}
	}
	holders = slices.DeleteFunc(holders, func(h placeHolder) bool { return h.network != largest || h.loss == lossOfOthers })
	slices.SortFunc(holders, func(a, b placeHolder) int { return cmp.Or(cmp.Compare(a.loss, b.loss), cmp.Compare(b.since, a.since)) })
	slices.SortFunc(waiters, func(a, b starvedWaiter) int { return cmp.Compare(a.since, b.since) })
	for _, w := range waiters {
		if len(holders) == 0 || !largest.IsValid() || 2*places[largest] <= total {
			return
		}
		if places[w.network]+1 < places[largest] && (w.late || holders[0].loss == lossOfStalled) {
			displace(w, holders[0])
			holders = holders[1:]
			places[largest]--
			places[w.network]++
		}
	}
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

// starvedWaiter is an entry that has waited for displaceAfter. Only its thread may use entry.
type starvedWaiter struct {
	entry   *queueEntry
	thread  *thread
	limit   backendLimit
	network netip.Addr
	since   time.Duration
	late    bool // within lastChance
}

func (t *thread) starvedWaiters() (all []starvedWaiter) {
	t.eachQueued(func(p *queueEntry) {
		waited, wait := t.loop.Now()-p.since, p.backend.pool.Config.Connections.Wait
		if x, ok := p.waiter.(*exchange); ok {
			waited += x.queueTime
		}
		if waited >= min(displaceAfter, wait/2) {
			all = append(all, starvedWaiter{p, t, p.limit(), p.place.Client().Network, p.since, wait-waited <= lastChance})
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
	t.clients.each(func(c clientConn) {
		if p, ok := c.(*tcpProxy); ok && p.backend != nil && p.queueEntry.queue == nil && full[p.backend.endpoint] != nil {
			add(p.backend, true, placeHolder{network: share.Network(p.client.addr), since: p.startedAt, loss: lossOfWork,
				displace: func() { p.finish(&Error{Reason: lb.Overload}) }})
		}
	})
	return all
}

func (x *exchange) placeHolder() placeHolder {
	h, serial := placeHolder{network: x.censusNetwork(), since: x.attemptedAt, loss: lossOfWork}, x.serial
	switch {
	case !x.servesClient():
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

package engine

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// When memory or a backend is full, the proxy has to find the client that uses the largest part. Keeping per-client
// counts would cost every request a map update, although limits are seldom reached. So the proxy counts only while a
// limit is reached: a goroutine then asks each thread to list its requests. This is called a usage scan; see Gather.
//
// For example, if a scan shows that one network holds 190 of a backend's 200 connections while others wait,
// upstream_preempt.go ends some of that network's requests.

// Gather calls f on each thread's loop, and concatenates the results. It returns nil if ctx ends first.
func Gather[T any](ctx context.Context, threads []*Thread, f func(*Thread) []T) (all []T) {
	results := make(chan []T, len(threads))
	for _, t := range threads {
		t.Loop.Post(func() { results <- f(t) })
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

// backendLimit identifies the limit that a waiter is blocked on.
type backendLimit struct {
	endpoint *Endpoint
	load     *atomic.Int64 // the counter behind connections.requests; nil if the limit is connections.per_backend
	// thread is set only for a limit on HTTP/2 connections, which each belong to one thread. It is nil for a limit that
	// all threads share.
	thread    *Thread
	longLived bool // long-lived connections count against this limit
}

func limitOf(b *Backend, t *Thread) backendLimit {
	switch {
	case !b.HasRoom():
		return backendLimit{endpoint: b.Endpoint, load: &b.Load.Active, longLived: true}
	case b.Multiplexes():
		return backendLimit{endpoint: b.Endpoint, thread: t, longLived: true}
	}
	return backendLimit{endpoint: b.Endpoint, longLived: !b.Pool.Config.Connections.DefaultPerBackend}
}

// starvedWaiter is a queue entry that has waited a long time. Only the waiter's own thread may use starvedWaiter.entry.
type starvedWaiter struct {
	entry   *QueueEntry
	thread  *Thread
	queue   *connpool.Queue
	limit   backendLimit
	anyOf   *poolLimits // nil if the waiter needs one particular backend
	network netip.Addr
	since   time.Duration
	left    time.Duration // time left until connections.wait expires
}

// poolLimits lists the limits at all backends of a pool, for the waiters that any of these backends could serve.
type poolLimits struct{ limits []backendLimit }

// limitsOfPool returns the limits that block an entry in the queue of a pool.
func limitsOfPool(p *QueueEntry, t *Thread) *poolLimits {
	all := new(poolLimits)
	for _, b := range *p.pool.successor().selected.Load() {
		all.limits = append(all.limits, limitOf(b, t))
	}
	return all
}

// hasWaiters reports whether any queue has an entry.
func hasWaiters(en *Engine) bool {
	return en.poolWaiters.Load() > 0 ||
		slices.ContainsFunc(*en.EndpointList.Load(), func(e *Endpoint) bool { return e.Queue.Count.Load() > 0 })
}

// starvedWaiters returns the queue entries that have waited longer than the given time. That time is capped at half of
// connections.wait. It omits the waiters for an adaptive limit: a response holds no such permit, so ending one gains nothing.
func starvedWaiters(t *Thread, after time.Duration) (all []starvedWaiter) {
	ofQueue := map[*connpool.Queue]*poolLimits{}
	t.eachQueued(func(p *QueueEntry) {
		waited, wait := p.waited(), p.pool.Config.Connections.Wait
		if p.backend == nil || waited < min(after, wait/2) {
			return
		}
		if p.isInPoolQueue() && ofQueue[p.Queue] == nil {
			ofQueue[p.Queue] = limitsOfPool(p, t)
		}
		all = append(all, starvedWaiter{
			entry: p, thread: t, queue: p.Queue, limit: limitOf(p.backend, t), anyOf: ofQueue[p.Queue],
			network: p.position.Client.Network, since: p.position.Since, left: wait - waited,
		})
	})
	return all
}

// promote gives the waiter the next free permit, so that the preempted network cannot take that permit back. It returns
// false if the waiter no longer needs a permit.
func (w starvedWaiter) promote() bool {
	p := w.entry
	return p.Queue == w.queue && p.position.Since == w.since && p.Queue.Promote(p.position)
}

// scannedHolder is a request or TCP connection that a usage scan found holding a permit.
type scannedHolder struct {
	PermitHolder
	thread *Thread
	limit  backendLimit
}

// permitHolders finds out who is using up the limits in `full`, which lists each endpoint's exhausted limits. It
// returns the thread's requests and TCP connections that count against them. A request is marked as stalled if it has
// made no progress for stalledAfter.
func permitHolders(t *Thread, full map[*Endpoint][]backendLimit, stalledAfter time.Duration) (all []scannedHolder) {
	add := func(b *Backend, longLived bool, h PermitHolder) {
		for _, l := range full[b.Endpoint] {
			if (l.load == nil || l.load == &b.Load.Active) && (l.thread == nil || l.thread == t) && (l.longLived || !longLived) {
				all = append(all, scannedHolder{h, t, l})
			}
		}
	}
	t.eachPermitHolder(func(e *Endpoint) bool { return full[e] != nil }, stalledAfter, add)
	return all
}

// usageNetwork returns the request's client network, or an invalid address if a usage scan must omit the request. A
// suspended exchange is omitted because it cannot be preempted.
func (x *Exchange) usageNetwork() netip.Addr {
	if x.Finished || x.suspension != nil || x.kind == KindPeer {
		return netip.Addr{}
	}
	return fairshare.Network(x.Session.Client())
}

// preempt ends a request that is waiting for a backend or using one, because its client has more than its share. A
// non-idempotent request that the backend has received gets a 502, because some clients repeat even a POST after a 503.
func (x *Exchange) preempt(reason lb.Reason) {
	e := &l7.Error{Status: 503, Reason: reason, Sent: x.requestHeadSent}
	if e.Sent && !x.isIdempotent() {
		e.Status = 502
	}
	x.abortAttempt()
	x.Fail(e)
}

func (x *Exchange) estimateMemory() int64 {
	n := RequestBytes + len(x.body.data)
	if x.body.wasHeld() {
		n = RequestBytes + cap(x.body.data) + x.bytesInTransit()
	}
	n += x.body.spool.Memory() + x.backlog.memory() + x.boundary.memory()
	if x.handler != nil {
		n += handlerBytes
	}
	if x.body.isPaused() {
		n += pausedBytes
	}
	if x.responsePaused {
		n += pausedBytes
	}
	return int64(n) + x.windows.reserved()
}

// These are memory estimates in bytes. Only their ratios matter.
const (
	ConnectionBytes = 16 << 10
	RequestBytes    = 16 << 10
	pausedBytes     = 2 * HighWater // buffered for a body whose receiver is not reading
)

// AddRequestMemory adds the estimated memory of each request in progress to the given map, which sums up the bytes by
// client. The copies for a program's filters in a cache fetch count for the client that caused it.
func (t *Thread) AddRequestMemory(bytes map[fairshare.Client]int64) {
	for _, x := range t.Active {
		if client := x.usageClient(); client.Network.IsValid() && x.servesOneClient() {
			bytes[client] += x.estimateMemory()
		} else if x.kind == KindFetch && x.boundary != nil && x.internal.client().IsValid() {
			client.Network = fairshare.Network(x.internal.client())
			bytes[client] += int64(x.boundary.memory())
		}
	}
	for o := range t.overdue {
		o.addMemory(bytes)
	}
}

func (x *Exchange) servesOneClient() bool { return x.internal == nil || x.kind == KindPoolCall }

// usageClient returns the client to which a request's memory is attributed. The client's network is invalid if a usage
// scan omits the request.
func (x *Exchange) usageClient() fairshare.Client {
	if x.kind == KindPeer {
		return fairshare.Client{}
	}
	return stock.Of(&x.Session).ShareOwner()
}

// PreemptRequests aborts requests from the given clients to free memory. It affects only requests that are waiting for
// their body, queued for a backend, in progress at one, or holding a buffered response.
func (t *Thread) PreemptRequests(victims map[fairshare.Client]bool) {
	for _, x := range slices.Clone(t.Active) {
		if x.Upstream == nil && x.queued == nil && x.wait != waitRequestBody && !x.isBuffering() || !x.servesOneClient() {
			continue // this also skips a request that has ended meanwhile
		}
		if network := x.usageNetwork(); network.IsValid() &&
			victims[fairshare.Client{Network: network, Connection: x.Session.Request.Client}] {
			x.preempt(lb.MemoryLimit)
		}
	}
}

// HeldRequestBytes returns how many bytes of the request body are buffered on their way to the backend. If a filter has
// asked for the body to be buffered (Filter.ReadBody), the result is capped at pausedBytes. The usage scan limits the
// memory of such bodies separately. The same cap applies to a body that was read ahead, whose memory is reserved.
func (x *Exchange) HeldRequestBytes() int {
	n := x.bytesInTransit()
	if x.body.state != bodyHeld {
		n += cap(x.body.data)
	}
	if x.body.wasHeld() || x.body.reserved > 0 {
		return min(n, pausedBytes)
	}
	return n
}

// bytesInTransit counts the bytes that wait in the backend's connection, or for the end of a suspension.
func (x *Exchange) bytesInTransit() (n int) {
	if x.Upstream != nil && x.requestHeadSent {
		n += x.Upstream.Buffered()
	}
	if x.suspension != nil {
		for _, e := range x.suspension.events {
			n += cap(e.data)
		}
	}
	return n
}

// Loss ranks requests by how much harm preempting them would do.
type Loss uint8

const (
	LossOfStalled Loss = iota // the holder waits for its client to send or read
	LossOfWork                // the backend is working on the request, or the holder is a tunnel or TCP connection
	LossOfTurn                // the client's pass has recently won the permit; see Exchange.hasTurnOfPass
	LossOfOthers              // the cache or a filter sent the request, and other clients may need the response
)

// PermitHolder is a request or TCP connection that counts in a limit.
type PermitHolder struct {
	Network netip.Addr
	Since   time.Duration
	Loss    Loss
	Stalled time.Duration // how long the client has left output unread
	Preempt func()        // must be called on the holder's own loop
}

// StalledClient is a connection or stream that knows how long its client has left output unread.
type StalledClient interface{ Stalled() time.Duration }

// ClientStalled returns how long the client has left output unread.
func (x *Exchange) ClientStalled() time.Duration {
	if d, ok := x.Downstream.(StalledClient); ok {
		return d.Stalled()
	}
	return 0
}

// eachPermitHolder calls add for each holder of a permit at an endpoint that is full. A request counts as stalled once
// it has made no progress for stalledAfter.
func (t *Thread) eachPermitHolder(full func(*Endpoint) bool, stalledAfter time.Duration,
	add func(_ *Backend, longLived bool, _ PermitHolder)) {
	for _, x := range t.Active {
		if x.load.backend != nil && x.suspension == nil && full(x.Backend.Endpoint) {
			c, isH1 := x.Upstream.(*ClientH1)
			add(x.Backend, isH1 && c.longLived, x.permitHolder(stalledAfter))
		}
	}
	for d := range t.Dials {
		if b := d.Target(); b != nil && d.Entry().Queue == nil && full(b.Endpoint) {
			add(b, true, d.PermitHolder())
		}
	}
}

func (x *Exchange) permitHolder(stalledAfter time.Duration) PermitHolder {
	h, serial := PermitHolder{Network: x.usageNetwork(), Since: x.attemptedAt, Loss: LossOfWork}, x.Serial
	if x.kind == KindFetch {
		h.Network = fairshare.Network(x.internal.client())
	}
	h.Stalled = x.ClientStalled()
	switch {
	case x.waitsForClient() && x.Thread.Loop.Now()-max(x.progressAt, x.attemptedAt) >= stalledAfter:
		// This applies to a cache fetch too. A fetch keeps pace with its fastest reader, so if it stalls, no client is
		// reading.
		h.Loss = LossOfStalled
	case !x.hasClient():
		h.Loss = LossOfOthers
	case x.hasTurnOfPass():
		h.Loss = LossOfTurn
	}
	h.Preempt = func() {
		if x.Serial == serial && x.load.backend != nil && x.suspension == nil {
			x.preempt(lb.Overload)
		}
	}
	return h
}

// waited returns how long the request has waited in this queue and in earlier queues.
func (p *QueueEntry) waited() time.Duration {
	waited := p.thread.Loop.Now() - p.position.Since
	if x, ok := p.waiter.(*Exchange); ok {
		waited += x.queueing.waited()
	}
	return waited
}

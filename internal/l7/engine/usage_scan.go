package engine

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// When memory or a backend is full, the proxy has to find the client that holds most of it. Counting by client would
// cost every request a map update, although a bound is seldom reached. So requests count nothing. While a bound is
// reached, a goroutine runs a usage scan instead: each thread lists its requests, see Gather. If one network has 190 of
// the 200 connections of a backend while others wait, upstream_preempt.go then ends some of its requests.

// Gather calls f in the loops of all threads, and joins the results. It returns nil if ctx ends first.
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

// backendLimit identifies the permits for which a waiter waits.
type backendLimit struct {
	endpoint  *Endpoint
	load      *atomic.Int64 // connections.requests of a pool; nil for connections.per_backend
	thread    *Thread       // whose HTTP/2 connections are full; nil if all threads share the permits
	longLived bool          // long-lived connections count
}

func limitOf(p *QueueEntry, t *Thread) backendLimit {
	b := p.backend
	switch {
	case !b.HasRoom():
		return backendLimit{endpoint: b.Endpoint, load: &b.Load.Active, longLived: true}
	case b.Multiplexes():
		return backendLimit{endpoint: b.Endpoint, thread: t, longLived: true}
	}
	return backendLimit{endpoint: b.Endpoint, longLived: !b.Pool.Config.Connections.DefaultPerBackend}
}

// starvedWaiter is an entry that has waited for long. Only its thread may use entry.
type starvedWaiter struct {
	entry   *QueueEntry
	thread  *Thread
	limit   backendLimit
	network netip.Addr
	since   time.Duration
	left    time.Duration // until the end of connections.wait
}

// hasWaiters reports whether any queue has an entry.
func hasWaiters(en *Engine) bool {
	return en.poolWaiters.Load() > 0 || slices.ContainsFunc(*en.EndpointList.Load(), func(e *Endpoint) bool { return e.Queue.Count.Load() > 0 })
}

// starvedWaiters returns the entries that have waited for a time, or for half of connections.wait.
func starvedWaiters(t *Thread, after time.Duration) (all []starvedWaiter) {
	t.eachQueued(func(p *QueueEntry) {
		waited, wait := p.waited(), p.pool.Config.Connections.Wait
		if p.backend != nil && waited >= min(after, wait/2) {
			all = append(all, starvedWaiter{p, t, limitOf(p, t), p.position.Client.Network, p.position.Since, wait - waited})
		}
	})
	return all
}

// promote gives the waiter the next free permit, which could otherwise return to the preempted network.
// It returns false if the waiter needs none any more.
func (w starvedWaiter) promote() bool {
	p := w.entry
	return p.Queue != nil && p.backend != nil && p.backend.Endpoint == w.limit.endpoint && p.position.Since == w.since && p.Queue.Promote(p.position)
}

// scannedHolder is the holder of a permit.
type scannedHolder struct {
	PermitHolder
	thread *Thread
	limit  backendLimit
}

// permitHolders lists the holders of permits of the limits that are reached. A request without progress for stalledAfter is stalled.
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

// usageNetwork returns the client network of a request; invalid: a usage scan omits the request. That of
// a suspended exchange may belong to another goroutine.
func (x *Exchange) usageNetwork() netip.Addr {
	if x.Finished || x.suspension.active || x.kind == KindPeer {
		return netip.Addr{}
	}
	return fairshare.Network(x.Session.Client())
}

// preempt ends a request that waits for a backend or has one, because its client has more than its
// share. Some clients repeat even a POST after a 503, so one that the backend has received gets a 502.
func (x *Exchange) preempt(reason lb.Reason) {
	e := &l7.Error{Status: 503, Reason: reason, Sent: x.requestHeadSent}
	if e.Sent && !x.isIdempotent() {
		e.Status = 502
	}
	x.abortAttempt()
	x.Fail(e)
}

func (x *Exchange) estimateMemory() int64 {
	n := RequestBytes + len(x.buffer.data)
	if x.body != nil {
		n = RequestBytes + x.body.memory() + x.unsentBytes()
	}
	if x.requestPaused {
		n += pausedBytes
	}
	if x.responsePaused {
		n += pausedBytes
	}
	return int64(n) + x.windows.reserved()
}

// Estimates in bytes. Only their ratios matter.
const (
	ConnectionBytes = 16 << 10
	RequestBytes    = 16 << 10
	pausedBytes     = 2 * HighWater // of a body whose receiver does not read
)

// AddRequestMemory adds the estimated bytes of the requests in progress to those of their clients.
func (t *Thread) AddRequestMemory(bytes map[fairshare.Client]int64) {
	for _, x := range t.Active {
		if client := x.usageClient(); client.Network.IsValid() && x.internal == nil {
			bytes[client] += x.estimateMemory()
		}
	}
}

// usageClient returns the client whose memory a request uses. Its network is invalid if a usage scan omits the request.
func (x *Exchange) usageClient() fairshare.Client {
	if x.body != nil {
		return x.body.owner
	}
	if network := x.usageNetwork(); network.IsValid() {
		return fairshare.Client{Network: network, Connection: x.Session.Request.Client}
	}
	return fairshare.Client{}
}

// PreemptRequests ends the requests of victims that wait for their body or a backend, or have one.
func (t *Thread) PreemptRequests(victims map[fairshare.Client]bool) {
	for _, x := range slices.Clone(t.Active) {
		if x.Upstream == nil && x.QueueEntry.Queue == nil && x.wait != waitRequestBody || x.internal != nil {
			continue // also if it has ended meanwhile
		}
		if network := x.usageNetwork(); network.IsValid() && victims[fairshare.Client{Network: network, Connection: x.Session.Request.Client}] {
			x.preempt(lb.MemoryLimit)
		}
	}
}

// HeldRequestBytes returns the bytes of the request's body that the exchange and its upstream have not sent. It omits
// those of Filter.ReadBody, which the usage scan bounds.
func (x *Exchange) HeldRequestBytes() int {
	if x.body != nil {
		return min(x.unsentBytes(), pausedBytes)
	}
	return x.unsentBytes()
}

func (x *Exchange) unsentBytes() (n int) {
	n += cap(x.buffer.data)
	if x.Upstream != nil && x.requestHeadSent {
		n += x.Upstream.Buffered()
	}
	for _, e := range x.suspension.events {
		n += cap(e.data)
	}
	return n
}

// Loss orders requests by the harm of their preemption.
type Loss uint8

const (
	LossOfStalled Loss = iota // it waits for its client to send or read
	LossOfWork                // the backend works on it, or it is a tunnel or TCP connection
	LossOfOthers              // the cache or a filter sent it, and other clients may need the response
)

// PermitHolder is a request or TCP connection that counts in a limit.
type PermitHolder struct {
	Network netip.Addr
	Since   time.Duration
	Loss    Loss
	Preempt func() // in the loop of its thread
}

// eachPermitHolder calls add for the holders of permits of the endpoints that are full. A request without progress for stalledAfter is stalled.
func (t *Thread) eachPermitHolder(full func(*Endpoint) bool, stalledAfter time.Duration,
	add func(_ *Backend, longLived bool, _ PermitHolder)) {
	for _, x := range t.Active {
		if x.countedInLoad && !x.suspension.active && full(x.Backend.Endpoint) {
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
		h.Network = fairshare.Network(x.causedBy)
	}
	waitsForClient := x.responsePaused || x.wait == waitRequestBody && !x.requestPaused && !x.allowsSilence()
	switch {
	case waitsForClient && x.Thread.Loop.Now()-max(x.progressAt, x.attemptedAt) >= stalledAfter:
		h.Loss = LossOfStalled // a fetch follows its fastest reader, so none of them reads
	case !x.hasClient():
		h.Loss = LossOfOthers
	}
	h.Preempt = func() {
		if x.Serial == serial && x.countedInLoad && !x.suspension.active {
			x.preempt(lb.Overload)
		}
	}
	return h
}

// waited returns the time in this queue, and in earlier ones of the same request.
func (p *QueueEntry) waited() time.Duration {
	waited := p.thread.Loop.Now() - p.position.Since
	if x, ok := p.waiter.(*Exchange); ok {
		waited += x.queueTime
	}
	return waited
}

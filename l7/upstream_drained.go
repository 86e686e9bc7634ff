package l7

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
)

// A request keeps the health state and the operator overrides that it began with, and may
// select a backend much later: after a filter that blocks, or for a retry. After a drain no
// request may do that, because the operator is about to stop the backend. So load.drained
// applies to all requests, whatever their view. It is read after a request is counted in
// load.active. So if SetState has returned and the count is 0, the backend gets no further
// request.

// markDrained updates load.drained, except in some pools. Call it before the new view is stored,
// because that view may select a backend that was drained until now. The caller holds mu.
func (p *engine) markDrained(s *state.State, except map[string]bool) {
	for id, l := range p.loads {
		if except[id.Pool] {
			continue
		}
		a := s.Admin[id]
		drained := endsSessions(a)
		if p.snapshot == nil || !p.snapshot.hasSessions(id.Pool) {
			drained = a.Drain || a.Disable || a.Weight != nil && *a.Weight <= 0
		}
		l.drained.Store(drained)
	}
}

// pickUndrained selects a backend with the pool's balancer; nil: there is none.
func (x *exchange) pickUndrained() *builtBackend {
	for range maxScanned {
		b := x.view.pick(x.thread, x.pool(), x, &x.triedCandidates)
		if b == nil || !b.load.drained.Load() {
			return b
		}
		x.useState(x.thread.engine.view.Load())
	}
	return nil
}

// useState replaces the health state and the operator overrides, unless the configuration
// has changed.
func (x *exchange) useState(current *view) {
	if current != x.view && current.Snapshot == x.view.Snapshot {
		x.view, x.triedCandidates = current, x.triedCandidates[:0]
	}
}

// closeBackendRequests ends the attempts at backends that an operator disabled, or whose
// drain time is over.
func (t *thread) closeBackendRequests(disabled map[lb.BackendID]bool) {
	for i := len(t.active) - 1; i >= 0; i-- {
		if i >= len(t.active) {
			continue
		}
		x := t.active[i]
		if b := x.backend; b != nil && (x.upstream != nil || x.queueEntry.queue != nil) && disabled[b.id] {
			e := x.errorDisabled()
			if x.upstream != nil {
				x.upstream.abort()
			}
			x.upstreamFailed(e)
		}
	}
}

// errorDisabled returns the error of a request whose backend was disabled. The status is 503
// only if the backend did not get the request, because some clients repeat even a POST after
// a 503, such as Apache HttpClient 5.
func (x *exchange) errorDisabled() *Error {
	if x.upstream == nil || x.wait == waitConnection {
		return &Error{Status: 503, Reason: lb.NoHealthyBackend}
	}
	return &Error{Status: 502, Reason: lb.BackendDisabled, Sent: true}
}

// A backend that stops usually serves its open connections until they are idle for long, or
// until a time-out kills it with the requests in progress. So the connections to a backend
// that gets no new requests, or takes no new connections, serve no further request: idle
// ones are closed within a second, the others after their response.

// closeUnused applies this to the backends that a state takes out of service.
func (p *engine) closeUnused(before, now *state.State) {
	if p.snapshot == nil {
		return
	}
	for _, pool := range p.snapshot.pools {
		for _, b := range pool.members {
			if outOfService(now, b.id) && !outOfService(before, b.id) {
				b.endpoint.staleBefore.Store(int64(p.threads[0].loop.Clock()))
			}
		}
	}
}

// outOfService reports whether health or an operator keeps new requests away from a
// backend.
func outOfService(s *state.State, id lb.BackendID) bool {
	a := s.Admin[id]
	return s.Health[id] == lb.Down || a.Drain || a.Disable
}

// dialFailed notes the error of a connection that began at the given time. The second
// refusal in a row means that no process listens any more. A single one may come from one
// of several servers behind the address. A connection that times out proves nothing: a
// busy server drops SYNs as well.
func (e *endpoint) dialFailed(err error, began, now time.Duration) {
	until := e.reachability.avoidedUntil.Load()
	avoidedSince := until - e.reachability.avoidance.Load()
	if errors.Is(err, unix.ECONNREFUSED) && until != 0 && int64(began) >= avoidedSince {
		e.staleBefore.Store(int64(now))
	}
}

// isStale reports whether a connection that began at the given time serves no further
// request.
func (e *endpoint) isStale(opened time.Duration) bool { return int64(opened) < e.staleBefore.Load() }

// drainStale closes the thread's stale HTTP/2 connections after their last stream.
func (e *endpoint) drainStale(t *thread) {
	if e.staleBefore.Load() == 0 {
		return
	}
	g := t.h2.groups[e]
	if g == nil {
		return
	}
	for _, c := range g.conns {
		if c.settingsReceived && e.isStale(c.openedAt) {
			c.conn.Drain()
			c.scheduleFlush()
		}
	}
}

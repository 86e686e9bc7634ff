package l7

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
)

// A backend that stops usually serves its open connections until they are idle for long, or
// until a time-out kills it with the requests in progress. So the connections to a backend
// that gets no new requests, or takes no new connections, serve no further request: idle
// ones are closed within a second, the others after their response.

// closeUnused applies this to the backends that a state takes out of service.
func (p *Proxy) closeUnused(before, now *state.State) {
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

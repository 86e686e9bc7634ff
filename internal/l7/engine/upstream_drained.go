package engine

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// An operator may drain a backend just after a request has selected it, and be about to stop it.
// So every request also checks the flag load.drained, which is always current.
//
// A request increments load.Active before it reads the flag. So if a request races with a drain, either the request
// sees the flag or the drain sees the request. Once SetState has returned and load.Active is 0, the backend gets no
// further requests. A removed backend gets the flag too, because a request may still know its deleted pool; see
// upstream_deleted.go.

// markDrained updates the drained flag of every configured backend, except in the given pools. Call it before storing
// the new view. Otherwise that view could select a restored backend whose flag is still set. The caller holds mu.
func (en *Engine) markDrained(except map[string]bool) {
	for id, l := range en.Loads {
		if !except[id.Pool] && en.removed[id] == nil {
			l.drained.Store(en.isDrained(id))
		}
	}
}

// isDrained returns the value for load.drained. The caller holds mu.
func (en *Engine) isDrained(id terms.BackendID) bool {
	var p *Pool
	if en.Snapshot != nil {
		p = en.Snapshot.ByName[id.Pool]
	}
	switch a := en.state.Admin[id]; {
	case en.fenced[id] != "":
		return true
	case p != nil && p.Config.OneAtATime():
		// This pool uses one backend at a time. Even a drained backend keeps serving until a new view selects its
		// successor.
		return false
	case p != nil && p.Config.Sticky != nil:
		return a.EndsSessions()
	default:
		return a.Excludes()
	}
}

// pickUndrained selects a backend with the pool's balancer, or returns nil.
func (x *Exchange) pickUndrained() *Backend {
	for range maxScanned {
		v, p := x.backendsOf(x.Pool())
		b, choice := v.Pick(x.Thread, p, x, &x.history.tried)
		if b == nil || !b.Load.drained.Load() {
			x.load.isFree, x.load.isTrial = choice.IsFree, choice.IsTrial
			if from := callerOf(x); from != nil && b != nil {
				from.remember(b)
			}
			return b
		}
	}
	return nil
}

// endOverridden ends the traffic at the backends that an operator has disabled, or whose drain has run out of time for it.
func (t *Thread) endOverridden(v *View) {
	t.End(Scope{Exchange: v.endingOfAttempt, Dial: func(d Dial) Ending {
		b := d.Target()
		if b == nil || d.Entry().isInPoolQueue() || !v.ending[b.ID()].EndsStreams() {
			return Ending{}
		}
		return v.endingAt(b)
	}})
}

// endingOfAttempt returns what is due for x because of the backend that it uses or waits for.
func (v *View) endingOfAttempt(x *Exchange) Ending {
	if x.Backend == nil || x.Upstream == nil && !x.IsInQueue() || x.queueing.isInPoolQueue() {
		return Ending{}
	}
	return v.endingAt(x.Backend)
}

// endingAt returns what is due at a backend.
func (v *View) endingAt(b *Backend) Ending {
	a, e := v.ending[b.ID()], Ending{Cause: ByBackend}
	switch {
	case a.EndsRequests():
		e.Due = AllDue
	case a.EndsStreams():
		e.Due = StreamsDue
	case v.moved[b.ID()]:
		// The sticky sessions have moved. A visitor must not have a WebSocket at one backend, and send requests to another.
		e.Due = TunnelsDue
	default:
		return Ending{}
	}
	isWanted := a.Disable // the operator has asked to abort the requests
	e.Count = func(kind Traffic) {
		if kind == Request && !isWanted {
			b.Load.unfinished.Add(1)
		}
		b.Load.aborted.Add(1)
	}
	return e
}

// endLateStream handles a response head from a drained backend. Only now may the request turn out to be a stream, whose
// time is already over.
func (x *Exchange) endLateStream() {
	t, serial := x.Thread, x.Serial
	t.Loop.Post(func() {
		if x.Serial == serial {
			x.end(t.Engine.View.Load().endingOfAttempt(x))
		}
	})
}

// resetAborted restarts the count of aborted requests at each backend whose drain begins. The caller holds mu.
func (en *Engine) resetAborted(before, now *state.State) {
	for id, a := range now.Admin {
		if l := en.Loads[id]; l != nil && a.Drain && !before.Admin[id].Drain {
			l.aborted.Store(0)
			l.unfinished.Store(0)
		}
	}
}

// errorDisabled returns the error for a request whose backend was disabled. The status is 503 only if the backend never
// got the request, because some clients, such as Apache HttpClient 5, repeat even a POST after a 503.
func (x *Exchange) errorDisabled() *l7.Error {
	if x.Upstream == nil || x.wait == waitConnection {
		return &l7.Error{Status: 503, Reason: lb.NoHealthyBackend}
	}
	return &l7.Error{Status: 502, Reason: lb.BackendDisabled, Sent: true}
}

// A backend that is shutting down usually keeps serving its open connections until they go idle. If that takes too
// long, a timeout kills the backend along with the requests in progress. So once a backend is out of service or refuses
// new connections, its existing connections are marked stale and serve no further requests. Idle connections are closed
// within a second, and busy ones after their response.

// closeUnused marks as stale the connections to backends that the new state takes out of service.
func (en *Engine) closeUnused(before, now *state.State) {
	if en.Snapshot == nil {
		return
	}
	for _, pool := range en.Snapshot.Pools {
		for _, b := range pool.Members {
			if now.OutOfService(b.ID()) && !before.OutOfService(b.ID()) {
				b.Endpoint.staleBefore.Store(int64(en.Threads[0].Loop.Clock()))
			}
		}
	}
}

// dialFailed marks e's open connections as stale if the backend seems to have stopped listening. err is the error of a
// connection attempt, and `began` is when that attempt started.
//
// The sign is a refused connection directly after another failed attempt. A single refusal is not enough, because it
// may come from just one of several servers behind the address. Nor are timeouts, because a busy server also drops
// SYNs.
func (e *Endpoint) dialFailed(err error, began, now time.Duration) {
	until := e.Reachability.avoidedUntil.Load()
	avoidedSince := until - e.Reachability.avoidance.Load()
	if errors.Is(err, unix.ECONNREFUSED) && until != 0 && int64(began) >= avoidedSince {
		e.staleBefore.Store(int64(now))
	}
}

// isStale reports whether a connection opened at the given time must not serve any more requests.
func (e *Endpoint) isStale(opened time.Duration) bool { return int64(opened) < e.staleBefore.Load() }

// drainStale closes the thread's stale HTTP/2 connections after their last stream.
func (e *Endpoint) drainStale(t *Thread) {
	if e.staleBefore.Load() == 0 {
		return
	}
	g := t.H2.groups[e]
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

package l7

import (
	"context"
)

// filterView is an exchange as its Session uses it. The methods are those that l7.Session documents.
type filterView exchange

func (x *exchange) setRoute(r *builtRoute) { x.route, x.session.Route = r, &r.Route }

func (x *exchange) setPool(p *builtPool) {
	if x.lastPool, x.session.Pool = p, nil; p != nil {
		x.session.Pool = &p.Pool
	}
}

func (x *exchange) setBackend(b *builtBackend) {
	if x.backend, x.session.Backend = b, nil; b != nil {
		x.session.Backend = &b.Backend
	}
}

// pool returns the pool of the session, which a filter may have selected, or nil.
func (x *exchange) pool() *builtPool {
	if p := x.lastPool; p != nil && x.session.Pool == &p.Pool {
		return p
	}
	return x.view.poolOf(x.session.Pool)
}

// poolOf returns the pool of this configuration for one that a filter selected, or nil.
func (s *Snapshot) poolOf(p *Pool) *builtPool {
	if p == nil {
		return nil
	}
	return s.byName[p.Name()]
}

func (x *filterView) Context() context.Context {
	if x.phaseContext == nil {
		return context.Background()
	}
	return x.phaseContext
}

func (x *filterView) HasDefaultBody() bool {
	if !x.generated {
		return false
	}
	respond := x.route.Config.Respond
	return x.generatedError || respond != nil && respond.Body == "" && x.turnaround == len(x.chain.filters)
}

func (x *filterView) DiscardBody() {
	(*exchange)(x).abortAttempt()
	x.thread.loop.Disarm(&x.timer)
	x.generated, x.responseComplete, x.turnaround = true, true, x.currentFilter
}

func (x *filterView) FromBackend() bool { return !x.generated }

func (x *filterView) PoolNamed(name string) *Pool {
	if p := x.view.byName[name]; p != nil {
		return &p.Pool
	}
	return nil
}

func (x *filterView) Count(filter, event string) {
	x.thread.tally.event("lbd_filter_events_total", "filter", filter, "event", event)
}

func (x *filterView) KeepPrivate() { x.private = true }

func (x *filterView) Mirror(pool *Pool) {
	if p := x.view.poolOf(pool); p != nil {
		x.mirror = &mirrorCopy{pool: p}
	}
}

// SkipBody applies to the current filter. The bit sets have room for
// the first 64 filters of a route. Later filters receive every body.
func (x *filterView) SkipBody() {
	if x.session.Response == nil {
		x.skipRequestBody |= 1 << x.currentFilter
	} else {
		x.skipResponseBody |= 1 << x.currentFilter
	}
}

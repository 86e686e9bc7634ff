package engine

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A deploy can happen while a request waits for its body, a filter, a queue or a retry. The request keeps the route and
// the filters that it began with. But each attempt selects among the backends that the pool has now, and a request that
// has reached no backend follows its route to another pool.

// backendsOf returns the current view, and that view's version of p. If a reload has removed p, it returns the last
// version that the request knows.
func (x *Exchange) backendsOf(p *Pool) (*View, *Pool) { return x.knownPools().backendsOf(p) }

// knownPools finds the pools that a request can use. Views never change, so any goroutine may call its methods.
type knownPools struct {
	thread        *Thread
	first, latest *View // Exchange.View and Exchange.poolsFrom
}

func (x *Exchange) knownPools() knownPools { return knownPools{x.Thread, x.View, x.poolsFrom} }

func (k knownPools) backendsOf(p *Pool) (*View, *Pool) {
	now := k.thread.Engine.View.Load()
	if next := now.replacement(p); next != nil {
		return now, next
	}
	return k.lastKnown(p)
}

// lastKnown is like backendsOf, but ignores the changes since the last UpdatePool. Only the pools of the resulting view
// may become the request's pool, or else the request would have no view for that pool after its removal.
func (k knownPools) lastKnown(p *Pool) (*View, *Pool) {
	if next := k.latest.replacement(p); next != nil {
		return k.latest, next
	}
	return k.first, p
}

// backendsNamed is like backendsOf, for a pool that a filter names. It returns nil if the request knows no such pool.
func (k knownPools) backendsNamed(name string) (*View, *Pool) {
	if p := cmp.Or(k.latest.ByName[name], k.first.ByName[name]); p != nil {
		return k.backendsOf(p)
	}
	return nil, nil
}

// poolNamed implements Session.PoolNamed.
func (k knownPools) poolNamed(name string) *l7.Pool {
	if _, p := k.backendsNamed(name); p != nil {
		return &p.Pool
	}
	return &l7.Pool{Name: name}
}

// eachUsable implements Session.Backends.
func (k knownPools) eachUsable(pool *l7.Pool, tried Tried, yield func(*l7.Backend, int) bool) {
	if pool == nil {
		return
	}
	v, p := k.backendsNamed(pool.Name)
	if p == nil {
		return
	}
	now := k.thread.Loop.Clock()
	for _, b := range v.PoolViews[p.Index].Backends {
		failed := b.Endpoint.Reachability.avoidedUntil.Load() > int64(now) || tried.has(b)
		if !failed && !b.Load.drained.Load() && !yield(&b.Backend, int(b.Load.Active.Load())) {
			return
		}
	}
}

// replacement returns v's pool with the same name and protocol as p, or the pool to which p was renamed, or nil.
func (v *View) replacement(p *Pool) *Pool {
	if v.containsPool(p) {
		return p
	}
	if next := v.counterpart(p); next != nil {
		return next
	}
	return v.Renamed(p)
}

// counterpart returns the pool of s with the same name and protocol as p, or nil.
func (s *Snapshot) counterpart(p *Pool) *Pool {
	if next := s.ByName[p.Name]; next != nil && next.Config.Protocol == p.Config.Protocol {
		return next
	}
	return nil
}

// Renamed returns the pool of v that reaches the same backends in the same way as the deleted pool p, or nil.
func (v *View) Renamed(p *Pool) *Pool {
	if v.ByName[p.Name] != nil || len(p.Members) == 0 {
		return nil
	}
	for _, next := range v.Pools {
		if slices.EqualFunc(p.Members, next.Members, func(a, b *Backend) bool { return a.Endpoint.Key == b.Endpoint.Key }) {
			return next
		}
	}
	return nil
}

// UpdatePool brings the request's pool up to date, and reports whether the request has followed its route to another
// pool. The request must have a pool, and no attempt in progress.
func (x *Exchange) UpdatePool() (hasMoved bool) {
	now, h := x.Thread.Engine.View.Load(), &x.history
	if to := x.movedPool(now); to != nil {
		x.admission.returnPermit(x.Thread.Loop)
		x.SetPool(to)
		x.poolsFrom, x.routedTo, h.fellBackFrom = now, to, nil
		return true
	}
	first := now.replacement(cmp.Or(h.fellBackFrom, x.Pool()))
	if first == nil {
		return false
	}
	if x.routedTo == cmp.Or(h.fellBackFrom, x.Pool()) {
		x.routedTo = first // it may have a new name
	}
	x.SetPool(cmp.Or(now.replacement(x.Pool()), first))
	x.poolsFrom = now
	if h.fellBackFrom != nil {
		h.fellBackFrom = first
	}
	return false
}

// nextBackends is like backendsOf, for the pool that the next attempt would use.
func (x *Exchange) nextBackends() (*View, *Pool) {
	now := x.Thread.Engine.View.Load()
	v, p := x.backendsOf(x.Pool())
	if to := x.movedPool(now); to != nil {
		v, p = now, to
	}
	return v, v.serving(p)
}

// SourceOfRest returns the parent, the pool and the fields for a fetch that continues the request's response. That pool is
// the request's own for as long as it has a backend, and then the one to which the route has moved. The other pool may
// have another version, so the caller must compare validators.
//
// h holds the fields that were built for the request's own pool. The other pool may trust some of them; see guards.
func (x *Exchange) SourceOfRest(h l7.Header) (Parent, *Pool, l7.Header) {
	parent, now := x.AsParent(), x.Thread.Engine.View.Load()
	if own := now.replacement(x.Pool()); own == nil || now.Candidates(now.serving(own)) == 0 {
		if to := x.movedPool(now); to != nil {
			parent.poolsFrom = now
			if now.guards != nil {
				h = x.withoutUnverified(slices.Clone(h), now.guards.byPool[to.Name])
			}
			return parent, to, h
		}
	}
	return parent, x.Pool(), h
}

// movedPool returns the pool to which the request must follow its route, or nil if it stays. It stays if a filter has
// chosen its pool, or if new requests of the route may still go there. After a backend has seen the request, it also
// stays for as long as the pool has a backend to retry it at.
func (x *Exchange) movedPool(now *View) *Pool {
	if now == x.View || x.routedTo == nil || x.PickedBackend() != nil || x.kind != KindClient {
		return nil
	}
	if cmp.Or(x.history.fellBackFrom, x.Pool()).Name != x.routedTo.Name {
		return nil
	}
	own := now.replacement(x.routedTo)
	hasReached := x.history.maybeProcessed || x.Upstream != nil && x.requestHeadSent
	if hasReached && own != nil && now.Candidates(now.serving(own)) > 0 {
		return nil
	}
	r := x.routeIn(now)
	if r == nil || r.Config.OnlyPicks() {
		return nil
	}
	to := x.poolOfRoute(now, r)
	hasWeight := slices.ContainsFunc(now.splitsOf(r), func(s Split) bool { return s.Pool == own && s.weight > 0 })
	if to == nil || to == own || hasWeight && now.rankInSplit(own) >= now.rankInSplit(to) {
		return nil
	}
	return to
}

// routeIn returns v's version of the request's route. It returns nil if v would have treated the request differently,
// because the request would then reach the route's new pool past a guard that it has not seen. For example, a reload
// may have added a filter, or a route for /admin in front of this one.
func (x *Exchange) routeIn(v *View) *Route {
	if v.Snapshot == x.View.Snapshot {
		return x.Route
	}
	req := x.Session.Request
	before, l := x.View.Listeners[req.Listener], v.Listeners[req.Listener]
	if before == nil || l == nil || l.Config.Bind != before.Config.Bind || !l.Secure.AdmitsSame(before.Secure) {
		return nil
	}
	// A program's filter may have edited the request, which then no longer tells whether a new route would have taken it.
	mayEdit := func(f Filter) bool { return f.Request != nil && !f.Borrows }
	if slices.ContainsFunc(x.chain.Filters, mayEdit) && !slices.EqualFunc(x.View.Config.Routes, v.Config.Routes, haveSameMatch) {
		return nil
	}
	again := v.trialExchange(req)
	again.Thread = x.Thread
	r, err := again.selectRoute(l)
	if r == nil || err != nil || again.enterRoute(r, l.Common) != nil || !haveSameMatch(r.Config, x.Route.Config) {
		return nil
	}
	if x.chain.borrowed+again.chain.borrowed > 0 { // the filters of other routes may have changed
		return nil
	}
	cleanedBy := func(v *View) l7.Header {
		return v.Cleaner.Head(req.Listener, req.Client.Addr(), slices.Clone(req.Header))
	}
	if !haveSameFilters(again.Route, x.Route) || !haveSameFilters(l.ownRoute(), before.ownRoute()) || !x.skipsSameFilters(again) ||
		!slices.Equal(cleanedBy(v), cleanedBy(x.View)) {
		return nil
	}
	return r
}

// trialExchange returns an exchange that only serves to find out how v routes a request. It works on a copy of req.
func (v *View) trialExchange(req *l7.Request) *Exchange {
	x := &Exchange{View: v, choices: new(choices)} // it has no thread to take parts from
	x.Session.Request = httpmsg.CloneRequest(req)
	stock.Attach(&x.Session, (*filterView)(x), v.trusted)
	return x
}

// ownRoute returns a route that has only the listener's filters.
func (l *Listener) ownRoute() *Route {
	if l.Common == nil {
		return &Route{Chain: &noFilters}
	}
	return l.Common.Unrouted
}

func haveSameMatch(a, b *config.Route) bool {
	return a == b || config.MatchKey(a.Match) == config.MatchKey(b.Match)
}

// haveSameFilters compares the settings of two routes' filters, and the files that these name.
func haveSameFilters(a, b *Route) bool {
	return slices.EqualFunc(a.Chain.Filters, b.Chain.Filters, func(f, g Filter) bool { return f.settings == g.settings }) &&
		slices.EqualFunc(a.filterKeys, b.filterKeys, func(k, l filterKey) bool { return k.files == l.files })
}

// leaveMovedQueue ends the wait of a queued request whose route has moved to another pool, and reports whether it did.
func (x *Exchange) leaveMovedQueue(now *View) bool {
	switch {
	case x.suspension != nil || x.movedPool(now) == nil:
		return false
	case x.Backend == nil:
		x.queued.resume(outcomeGone, (*Exchange).attempt)
	default:
		x.Reselect()
	}
	return true
}

// MovedPool returns the pool to which v sends the TCP clients of a listener from an earlier view, if that pool is all
// that has changed about the listener. Otherwise, or if server names select the pool, it returns nil.
func (v *View) MovedPool(before *Listener) *Pool {
	l := v.Listeners[before.Config.Name]
	if l == nil || l.Config.Pool == before.Config.Pool || len(l.Config.ServerNames)+len(l.Config.Passthrough) > 0 {
		return nil
	}
	moved := *before.Config
	moved.Pool = l.Config.Pool
	if !config.Equal(&moved, l.Config) || !l.Secure.AdmitsSame(before.Secure) || !haveSameFilters(l.ownRoute(), before.ownRoute()) {
		return nil
	}
	return l.Pool
}

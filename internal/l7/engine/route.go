package engine

import (
	"cmp"
	"math"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7"
)

// Route is the compiled form of a configured route, with its filters and pools.
type Route struct {
	stock.Route

	rule  *route.Rule // nil for Common.Unrouted
	index int         // position in the configuration
	Chain *Chain
	// filterKeys identifies the filters in Chain that a later configuration can reuse.
	filterKeys []filterKey
	Splits     []Split // the pools that get the requests; empty if the route responds itself
	preferred  []preference
	retry      retryOn
	file       *httpmsg.File // the file named by respond.file, or nil
	Folder     Folder        // nil unless the route has files
	accel      Folder        // the folder for X-Accel-Redirect, or nil
}

// Split is one of a route's pools, with its weight.
type Split struct {
	Pool   *Pool
	weight int
}

// selectPool picks the pool for a request by weight, or returns nil if all weights are 0. A pool is skipped if neither
// it nor its fallback has a healthy backend. The route's other pools then get its requests.
func (v *View) selectPool(r *Route, random uint64) *Pool {
	if len(r.Splits) == 1 {
		return r.Splits[0].Pool
	}
	splits, best, total := v.splitsOf(r), state.Unavailable, 0
	for _, s := range splits {
		switch f := v.rankInSplit(s.Pool); {
		case s.weight == 0 || f < best:
		case f > best:
			best, total = f, s.weight
		default:
			total += s.weight
		}
	}
	if total == 0 {
		return nil
	}
	at := int(random % uint64(total))
	for _, s := range splits {
		if v.rankInSplit(s.Pool) != best {
			continue
		}
		at -= s.weight
		if at < 0 {
			return s.Pool
		}
	}
	return nil
}

// rankInSplit returns the availability of a pool or its fallback. It is one rank lower until a backend has passed its
// check, so that a canary that is still starting gets no requests.
func (v *View) rankInSplit(p *Pool) state.Availability {
	c := &v.PoolViews[v.serving(p).Index]
	if c.isUnchecked {
		return c.availability - 1
	}
	return c.availability
}

// selectRoute returns the request's route on a listener, or nil if none matches. It returns an error if the request is
// ambiguous, meaning that a backend could interpret the request as belonging to a different route.
func (x *Exchange) selectRoute(l *Listener) (*Route, error) {
	if l == nil || l.Index == nil { // since the connection was opened, a reload has removed the listener or changed its protocol
		return nil, nil
	}
	if x.Authority.Name == "" {
		x.Authority, _ = h1.ParseAuthority(x.Session.Request.HostOrLocal())
	}
	var err error
	x.rule, err = l.Index.Select(&x.Session, x.Authority, l.Config.Normalize, &x.namedHost)
	if x.rule == nil {
		return nil, err
	}
	return x.View.Routes[x.rule.Position], err
}

// needsHTTPS returns the response to a plain request that only an HTTPS listener may serve, or nil. Call it after selectRoute.
func (x *Exchange) needsHTTPS() *l7.Error {
	return x.View.https.Check(&x.Session, x.Authority, x.rule, x.isDecrypted)
}

// Common holds a listener's own filters and timeouts. All of the listener's addresses share it.
type Common struct {
	// Unrouted is the route for requests that match no configured route. It holds the listener's filters and timeouts.
	Unrouted *Route
	// rejecting holds the filters that run for a request that is rejected before its route is known.
	rejecting *Chain
	// joined holds this listener's version of each route that has filters. In that version, the listener's filters come
	// first, followed by the route's own. The key is the original route's Chain.
	joined map[*Chain]*Route
	role   config.Role // the combined roles of all the listener's filters
}

// enterRoute sets the request's route, filters and timeouts. r is the result of selectRoute. Either r or c may be nil,
// but not both. Any error comes from the conditions of the filters.
func (x *Exchange) enterRoute(r *Route, c *Common) (err error) {
	joined, all := c.join(r)
	x.chain, err = x.selectFilters(all)
	if r != nil && x.rule.Borrowed != nil && err == nil {
		var borrowed []Filter
		borrowed, err = x.borrowedFilters(x.rule)
		x.chain = x.chain.borrowing(borrowed, len(all.Filters)-len(r.Chain.Filters), x.Session.Request.Method)
	}
	x.setRoute(joined)
	if c != nil {
		x.Timeout.Inherit(&c.Unrouted.Config.Timeout)
	}
	for _, name := range x.chain.guarded {
		if !x.chain.verifies(name) {
			x.Session.Request.Header.Del(name)
		}
	}
	return err
}

// join returns the route to use and its chain, with the listener's filters in front. Either c or r may be nil, but not
// both.
func (c *Common) join(r *Route) (*Route, *Chain) {
	switch {
	case c == nil:
	case r == nil || len(r.Chain.Filters) == 0:
		return cmp.Or(r, c.Unrouted), c.Unrouted.Chain
	default:
		r = c.joined[r.Chain]
	}
	return r, r.Chain
}

// failUnrouted rejects a request that must not reach any Request phase.
func (x *Exchange) failUnrouted(e *l7.Error) {
	if l := x.Thread.ListenerOf(x.View.Snapshot, x.Session.Request.Listener); l != nil && l.Common != nil {
		_ = x.enterRoute(nil, l.Common) // ignore the error, because the request is rejected anyway
		rejecting, _ := x.selectFilters(l.Common.rejecting)
		x.useChain(rejecting)
		x.enteredFilters = x.turnaround
	}
	x.Fail(e)
}

// canaryWeights is the sum of the weights of a canary and its stable pool.
const canaryWeights = 1_000_000

// splitsOf returns a route's pools with their current weights. For a route with a canary, the supervisor sets the
// weights.
func (v *View) splitsOf(r *Route) []Split {
	if p := r.Config.Promote; p != nil {
		if splits := v.canarySplits[p.ID]; splits != nil {
			return splits
		}
	}
	return r.Splits
}

// splitsFor turns each canary's share of the traffic (state.State.Canaries) into weights for the stable pool and the
// canary pool. The result has the same keys as the argument.
func (s *Snapshot) splitsFor(shares map[string]float64) map[string][]Split {
	if len(shares) == 0 {
		return nil
	}
	all := map[string][]Split{}
	for _, p := range s.Config.Canaries() {
		if share, ok := shares[p.ID]; ok {
			weight := int(math.Round(share * canaryWeights))
			all[p.ID] = []Split{{s.ByName[p.Stable], canaryWeights - weight}, {s.ByName[p.Canary], weight}}
		}
	}
	return all
}

// recordCanary counts a request on a canary route, if the request was sent to the canary or the stable pool. If the
// client abandoned the request, the time that the client waited counts as the latency. So a pool that hangs shows up as
// slow.
func (t *Thread) recordCanary(x *Exchange) {
	s, p := &x.Session, x.Route.Config.Promote
	if x.kind == KindSubrequest || x.dispatchedAt == 0 || s.Pool == nil {
		return
	}
	pool := s.Pool.Name
	if pool != p.Canary && pool != p.Stable {
		return
	}
	end := x.respondedAt
	if end < x.dispatchedAt {
		end = t.Loop.Now()
	}
	t.Tally.Canary(p.ID, pool == p.Canary, end-x.dispatchedAt, x.failedInPool())
}

// failedInPool reports whether a finished request had an error that its client did not cause.
func (x *Exchange) failedInPool() bool {
	if e := x.Failure; e != nil && (e.Source == l7.FromUpstream || e.Source == l7.FromProxy && e.Status >= 500) {
		return true
	}
	s := &x.Session
	return x.status >= 500 || grpc.IsCall(s.Request) && grpc.IsServerFault(x.callStatus())
}

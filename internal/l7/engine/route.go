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

// Route is a route of a configuration, with its filters and pools.
type Route struct {
	stock.Route

	rule       *route.Rule // nil for Common.Unrouted
	index      int         // in the configuration
	Chain      *Chain
	filterKeys []filterKey // of the filters in Chain that another configuration can reuse
	Splits     []Split     // pools that get the requests; empty: the route responds itself
	retry      retryOn
	file       *httpmsg.File // of respond; may be nil
}

// Split is a pool of a route and its weight.
type Split struct {
	Pool   *Pool
	weight int
}

// selectPool returns the pool for a request, by weight. If a pool has no healthy backend, nor
// has its fallback, the other pools of the split get its requests. It returns nil if all weights are 0.
func (v *View) selectPool(r *Route, random uint64) *Pool {
	if len(r.Splits) == 1 {
		return r.Splits[0].Pool
	}
	splits, best, total := v.splitsOf(r), state.Unavailable, 0
	for _, s := range splits {
		switch f := v.PoolViews[v.serving(s.Pool).Index].availability; {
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
		if v.PoolViews[v.serving(s.Pool).Index].availability != best {
			continue
		}
		if at -= s.weight; at < 0 {
			return s.Pool
		}
	}
	return nil
}

// selectRoute returns the route of the request on a listener, or nil if none matches. It returns an error for a
// request that backends could read as one of another route.
func (x *Exchange) selectRoute(l *Listener) (*Route, error) {
	if l == nil || l.Index == nil { // a reload has removed the listener of an open connection, or given it another protocol
		return nil, nil
	}
	if x.Authority.Name == "" {
		x.Authority, _ = h1.ParseAuthority(x.Session.Request.HostOrLocal())
	}
	rule, err := l.Index.Select(&x.Session, x.Authority, l.Config.Normalize, &x.namedHost)
	if rule == nil {
		return nil, err
	}
	return x.View.Routes[rule.Position], err
}

// Common has the filters and timeouts of a listener. All its addresses share it.
type Common struct {
	Unrouted  *Route            // of requests that match no route; it has the filters and timeouts
	rejecting *Chain            // those of the filters that see a request that is rejected before its route is known
	joined    map[*Chain]*Route // by the chain of a route with filters: that route behind the filters of the listener
	role      config.Role       // of all its filters
}

// enterRoute sets route, filters and timeouts of a request. One of the arguments may be nil. The error is that of
// selectFilters.
func (x *Exchange) enterRoute(r *Route, c *Common) (err error) {
	r, all := c.join(r)
	x.chain, err = x.selectFilters(all)
	if x.setRoute(r); c != nil {
		x.Timeout.Inherit(&c.Unrouted.Config.Timeout)
	}
	for _, name := range x.chain.guarded {
		if !x.chain.verifies(name) {
			x.Session.Request.Header.Del(name)
		}
	}
	return err
}

// join returns a route and its chain behind the filters of the listener. One of c and r may be nil.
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
		_ = x.enterRoute(nil, l.Common) // the request is rejected anyway
		rejecting, _ := x.selectFilters(l.Common.rejecting)
		x.useChain(rejecting)
		x.enteredFilters = x.turnaround
	}
	x.Fail(e)
}

// canaryWeights is the sum of the weights of a canary and its stable pool.
const canaryWeights = 1_000_000

// splitsOf returns the pools of a route with their current weights. The supervisor sets those of
// a route with a canary.
func (v *View) splitsOf(r *Route) []Split {
	if p := r.Config.Promote; p != nil {
		if splits := v.canarySplits[p.ID]; splits != nil {
			return splits
		}
	}
	return r.Splits
}

// splitsFor returns the splits for the shares of state.State.Canaries, with the same keys.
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

// recordCanary counts a request of a route with a canary, if one of the two pools had to respond.
// A request that its client abandoned counts with the time until then, so that a pool that hangs
// is slow.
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

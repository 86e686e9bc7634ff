package l7

import (
	"math"

	"github.com/cirque-lb/lb/l7/h1"
)

// builtRoute is a route of a configuration, with its filters and pools.
type builtRoute struct {
	Route

	rule       *routeRule
	chain      chain
	filterKeys []filterKey // of the filters in chain that another configuration can reuse
	splits     []split     // pools that get the requests; empty: the route responds itself
	retry      retryOn

	identity []string // fields that the proxy removes from the requests of clients, see protectIdentities
}

// split is a pool of a route and its weight.
type split struct {
	pool   *builtPool
	weight int
}

// selectPool returns the pool for a request, by weight. If a pool has no healthy backend,
// the other pools of the split get its requests. nil: all weights are 0.
func (v *view) selectPool(r *builtRoute, random uint64) *builtPool {
	if len(r.splits) == 1 {
		return r.splits[0].pool
	}
	splits, best, total := v.splitsOf(r), unavailable, 0
	for _, s := range splits {
		switch f := v.poolViews[s.pool.index].availability; {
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
		if v.poolViews[s.pool.index].availability != best {
			continue
		}
		if at -= s.weight; at < 0 {
			return s.pool
		}
	}
	return nil
}

// selectRoute returns the route of the request on a listener, or nil if none matches. It returns an error for a
// request that backends could read as one of another route.
func (x *exchange) selectRoute(l *listener) (*builtRoute, error) {
	if l == nil {
		return nil, nil
	}
	if x.authority.Name == "" {
		x.authority, _ = h1.ParseAuthority(x.session.Request.HostOrLocal())
	}
	rule, err := l.index.selectRule(&x.session, x.authority, l.config.Normalize)
	if rule == nil {
		return nil, err
	}
	return x.view.routes[rule.position], err
}

// canaryWeights is the sum of the weights of a canary and its stable pool.
const canaryWeights = 1_000_000

// splitsOf returns the pools of a route with their current weights. The supervisor sets those of
// a route with a canary.
func (v *view) splitsOf(r *builtRoute) []split {
	if p := r.Config.Promote; p != nil {
		if splits := v.canarySplits[p.ID]; splits != nil {
			return splits
		}
	}
	return r.splits
}

// splitsFor returns the splits for the shares of lb.State.Canaries, with the same keys.
func (s *Snapshot) splitsFor(shares map[string]float64) map[string][]split {
	if len(shares) == 0 {
		return nil
	}
	all := map[string][]split{}
	for _, p := range s.config.Canaries() {
		if share, ok := shares[p.ID]; ok {
			weight := int(math.Round(share * canaryWeights))
			all[p.ID] = []split{{s.byName[p.Stable], canaryWeights - weight}, {s.byName[p.Canary], weight}}
		}
	}
	return all
}

// recordCanary counts a request of a route with a canary, if one of the two pools had to respond.
// A request that its client abandoned counts with the time until then, so that a pool that hangs
// is slow.
func (t *thread) recordCanary(x *exchange) {
	s, p := &x.session, x.route.Config.Promote
	if x.kind == kindSubrequest || x.dispatchedAt == 0 || s.Pool == nil {
		return
	}
	pool := s.Pool.Name()
	if pool != p.Canary && pool != p.Stable {
		return
	}
	end := x.respondedAt
	if end < x.dispatchedAt {
		end = t.loop.Now()
	}
	t.tally.canary(p.ID, pool == p.Canary, end-x.dispatchedAt, x.failedInPool())
}

// failedInPool reports whether a finished request had an error that its client did not cause.
func (x *exchange) failedInPool() bool {
	if e := x.failure; e != nil && (e.Source == FromUpstream || e.Source == FromProxy && e.Status >= 500) {
		return true
	}
	s := &x.session
	return x.status >= 500 || isGRPCCall(s.Request) && isServerFault(x.callStatus())
}

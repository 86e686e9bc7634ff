package l7

import (
	"github.com/cirque-lb/lb/l7/h1"
)

// builtRoute is a route of a configuration, with its filters and pools.
type builtRoute struct {
	Route

	rule       *routeRule
	chain      chain
	filterKeys []filterKey // of the filters in chain that another configuration can reuse
	cache      *routeCache // nil: none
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

package engine

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
)

// preference is the condition under which a pool of a split gets a request, whatever its weight.
type preference struct {
	split     int // index in Route.Splits
	condition *route.Condition
	isHidden  bool // a cache in front cannot tell the requests that match from the others
}

// preferencesOf compiles a route's `prefer`, in the order of its split.
func preferencesOf(c *config.Route, lists *route.Files) (all []preference, _ error) {
	hides := func(c config.Conditions) bool { return c.TestsAddress() || c.TestsFields() }
	for i, ref := range c.Split {
		when := c.Prefer[ref.Pool]
		if when == nil {
			continue
		}
		condition, err := route.NewCondition(&config.FilterSpec{FilterConditions: config.FilterConditions{When: when}}, 0, lists)
		if err != nil {
			return nil, fmt.Errorf("prefer.%s: %w", ref.Pool, err)
		}
		isHidden := slices.ContainsFunc(when, func(m config.Match) bool { return hides(m.Conditions) || slices.ContainsFunc(m.Not, hides) })
		all = append(all, preference{i, condition, isHidden})
	}
	return all, nil
}

// preferredPool returns the first usable pool whose condition the request meets, or nil. A pool is usable unless the weights
// would select a better one. A request that backends could read in several ways meets no condition.
func (x *Exchange) preferredPool(v *View, r *Route) *Pool {
	for _, p := range r.preferred {
		if p.isHidden {
			stock.Of(&x.Session).RestrictBehindProxy()
		}
		pool := r.Splits[p.split].Pool
		rank := v.rankInSplit(pool)
		isBetter := func(s Split) bool { return s.weight > 0 && v.rankInSplit(s.Pool) > rank }
		if matches, _ := x.meets(p.condition); matches && rank != state.Unavailable && !slices.ContainsFunc(r.Splits, isBetter) {
			return pool
		}
	}
	return nil
}

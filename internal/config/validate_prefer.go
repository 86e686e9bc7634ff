package config

import "slices"

// prefer checks the conditions of a split's pools.
func (v *validator) prefer(r *Route) {
	if r.Prefer != nil && r.Promote != nil {
		v.errorf(&r.Prefer, CodePromote, "remove one of them",
			"promote compares pools that get the same kind of requests, but prefer selects them")
	}
	for _, name := range keys(r.Prefer) {
		at, i := v.keyAt(&r.Prefer, name), slices.IndexFunc(r.Split, func(s WeightedRef) bool { return s.Pool == name })
		switch pool := v.poolOf[name]; {
		case i < 0:
			v.errorNode(at, CodeRoutePool, "write split: { POOL: 100, "+name+": 0 }", "pool %q is not in the route's split", name)
		case len(r.Prefer[name]) == 0:
			v.errorNode(at, CodeEmpty, "write a condition, such as { header: { x-tenant: acme } }", "pool %q has no condition", name)
		case pool != nil && pool.Sticky != nil && r.Split[i].Weight > 0:
			v.errorNode(at, CodeSticky, "give it the weight 0, or remove its sticky",
				"the sticky cookie of pool %q would keep a client there after it has stopped matching", name)
		}
	}
	for m := range r.preferences {
		v.match(m)
		if m.matchesAll() && len(m.Listener)+len(m.Not) == 0 {
			v.errorf(m, CodeMatch, "write a condition, such as { header: { x-tenant: acme } }", "every request meets this condition")
		}
	}
}

// preferences yields the conditions under `prefer`.
func (r *Route) preferences(yield func(*Match) bool) {
	if r.Prefer == nil {
		return
	}
	for _, name := range keys(r.Prefer) {
		for i := range r.Prefer[name] {
			if !yield(&r.Prefer[name][i]) {
				return
			}
		}
	}
}

package snapshot

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/l7/internal/engine"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
)

// protectIdentities sets l7.Route.Identity of all routes: the identity fields of the filters
// on all ways to the same backends. Backends are the same if they have the same
// address, even in different pools.
func protectIdentities(s *engine.Snapshot) {
	byPool := map[*engine.Pool][]string{}
	eachWay(s, func(listener, r *engine.Route) {
		if names := identities(listener, r); len(names) > 0 {
			for _, p := range reachablePools(s, listener, r) {
				byPool[p] = httpfield.Union(byPool[p], names)
			}
		}
	})
	if len(byPool) == 0 {
		return
	}
	byAddress := map[string][]string{}
	for p, names := range byPool {
		for _, b := range p.Members {
			byAddress[b.Address()] = httpfield.Union(byAddress[b.Address()], names)
		}
	}
	for _, p := range s.Pools {
		for _, b := range p.Members {
			byPool[p] = httpfield.Union(byPool[p], byAddress[b.Address()])
		}
	}
	eachWay(s, func(listener, r *engine.Route) {
		for _, p := range reachablePools(s, listener, r) {
			if r.Identity == nil {
				r.Identity = slices.Clip(byPool[p]) // the routes of a pool share the list
			}
			r.Identity = httpfield.Union(r.Identity, byPool[p])
		}
	})
}

// eachWay calls f for each route alone, and for each route behind the filters of a listener.
func eachWay(s *engine.Snapshot, f func(listener, r *engine.Route)) {
	for _, r := range s.Routes {
		f(nil, r)
	}
	for _, l := range withCommon(s) {
		f(nil, l.Common.Unrouted)
		for _, rule := range l.Index.Routes {
			f(l.Common.Unrouted, s.Routes[rule.Position])
		}
	}
}

// identities returns the identity fields of the filters of routes, which may be nil.
func identities(routes ...*engine.Route) (names []string) {
	for _, r := range routes {
		for i := 0; r != nil && i < len(r.Chain.Filters); i++ {
			for _, name := range r.Chain.Filters[i].Identity {
				names = append(names, strings.ReplaceAll(name, "_", "-")) // a hyphen matches both
			}
		}
	}
	return names
}

// reachablePools returns the pools that can get a request of routes, which may be nil: their own, and those in the
// settings of their filters.
func reachablePools(s *engine.Snapshot, routes ...*engine.Route) (all []*engine.Pool) {
	for _, r := range routes {
		if r == nil {
			continue
		}
		for _, split := range r.Splits {
			all = append(all, split.Pool)
		}
		for i := range r.Config.Filters {
			for _, name := range r.Config.Filters[i].Pools() {
				if p := s.ByName[name]; p != nil {
					all = append(all, p)
				}
			}
		}
	}
	return all
}

package snapshot

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/l7/internal/engine"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
)

// protectIdentities sets l7.Route.Identity of all routes: the identity fields of the filters
// on all routes to the same backends. Backends are the same if they have the same
// address, even in different pools.
func protectIdentities(routes []*engine.Route, pools map[string]*engine.Pool) {
	byPool := map[*engine.Pool][]string{}
	for _, r := range routes {
		var names []string
		for i := range r.Chain.Filters {
			for _, name := range r.Chain.Filters[i].Identity {
				names = append(names, strings.ReplaceAll(name, "_", "-")) // a hyphen matches both
			}
		}
		if len(names) == 0 {
			continue
		}
		for _, p := range reachablePools(r, pools) {
			byPool[p] = httpfield.Union(byPool[p], names)
		}
	}
	if len(byPool) == 0 {
		return
	}
	byAddress := map[string][]string{}
	for p, names := range byPool {
		for _, b := range p.Members {
			byAddress[b.Address()] = httpfield.Union(byAddress[b.Address()], names)
		}
	}
	for _, p := range pools {
		for _, b := range p.Members {
			byPool[p] = httpfield.Union(byPool[p], byAddress[b.Address()])
		}
	}
	for _, r := range routes {
		for _, p := range reachablePools(r, pools) {
			r.Identity = httpfield.Union(r.Identity, byPool[p])
		}
		if slices.ContainsFunc(r.Chain.Filters, func(f engine.Filter) bool { return f.ChecksAuthorization }) {
			r.Identity = slices.DeleteFunc(r.Identity, func(name string) bool { return httpfield.EqualFold(name, "authorization") })
		}
	}
}

// reachablePools returns the pools that can get a request of r: its own, and those in the
// settings of its filters.
func reachablePools(r *engine.Route, pools map[string]*engine.Pool) []*engine.Pool {
	var all []*engine.Pool
	for _, s := range r.Splits {
		all = append(all, s.Pool)
	}
	for i := range r.Config.Filters {
		for _, name := range r.Config.Filters[i].Pools() {
			if p := pools[name]; p != nil {
				all = append(all, p)
			}
		}
	}
	return all
}

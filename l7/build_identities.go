package l7

import (
	"slices"
	"strings"
)

// protectIdentities sets Route.identity of all routes: the identity fields of the filters
// on all routes to the same backends. Backends are the same if they have the same
// address, even in different pools.
func protectIdentities(routes []*builtRoute, pools map[string]*builtPool) {
	byPool := map[*builtPool][]string{}
	for _, r := range routes {
		var names []string
		for i := range r.chain.filters {
			for _, name := range r.chain.filters[i].Identity {
				names = append(names, strings.ReplaceAll(name, "_", "-")) // a hyphen matches both
			}
		}
		if len(names) == 0 {
			continue
		}
		for _, p := range reachablePools(r, pools) {
			byPool[p] = union(byPool[p], names)
		}
	}
	if len(byPool) == 0 {
		return
	}
	byAddress := map[string][]string{}
	for p, names := range byPool {
		for _, b := range p.members {
			byAddress[b.Address()] = union(byAddress[b.Address()], names)
		}
	}
	for _, p := range pools {
		for _, b := range p.members {
			byPool[p] = union(byPool[p], byAddress[b.Address()])
		}
	}
	for _, r := range routes {
		for _, p := range reachablePools(r, pools) {
			r.identity = union(r.identity, byPool[p])
		}
		if slices.ContainsFunc(r.chain.filters, func(f builtFilter) bool { return f.ChecksAuthorization }) {
			r.identity = slices.DeleteFunc(r.identity, func(name string) bool { return equalFold(name, "authorization") })
		}
	}
}

// reachablePools returns the pools that can get a request of r: its own, and those in the
// settings of its filters.
func reachablePools(r *builtRoute, pools map[string]*builtPool) []*builtPool {
	var all []*builtPool
	for _, s := range r.splits {
		all = append(all, s.pool)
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

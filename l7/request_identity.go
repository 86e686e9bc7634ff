package l7

import (
	"errors"
	"slices"
	"strings"
)

// Backends trust some request fields because only a proxy should set them, such as the
// name of the user or the address of the client. So the proxy removes them from the
// requests of clients.

var errTwoAuthorizations = errors.New("two Authorization fields: filters and backend could read different ones")

// hasTwoAuthorizations reports whether a request has several Authorization fields.
func hasTwoAuthorizations(h Header) bool {
	count := 0
	for i := range h {
		if len(h[i].Name) == len("authorization") && equalFold(h[i].Name, "authorization") {
			count++
		}
	}
	return count > 1
}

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
		for _, p := range r.reachablePools(pools) {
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
		for _, p := range r.reachablePools(pools) {
			r.identity = union(r.identity, byPool[p])
		}
		if slices.ContainsFunc(r.chain.filters, func(f builtFilter) bool { return f.ChecksAuthorization }) {
			r.identity = slices.DeleteFunc(r.identity, func(name string) bool { return equalFold(name, "authorization") })
		}
	}
}

// union appends the elements of more that are not in names.
func union(names, more []string) []string {
	for _, name := range more {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// reachablePools returns the pools that can get a request of r: its own, and those in the
// settings of its filters.
func (r *builtRoute) reachablePools(pools map[string]*builtPool) []*builtPool {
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

// withoutIdentity removes the identity fields that a client sent, in place.
func (r *builtRoute) withoutIdentity(h Header) Header {
	for _, name := range r.identity {
		h = withoutField(h, name)
	}
	return h
}

// setsIdentity reports whether a filter has set this field of a request. The proxy has removed
// the one of the client before.
func (r *builtRoute) setsIdentity(name string) bool {
	return slices.ContainsFunc(r.identity, func(field string) bool { return matchesCGI(name, field) })
}

// withoutForgedTrailers removes the fields from a request's trailers that are removed
// from its head. Some backends merge both.
func (x *exchange) withoutForgedTrailers(h Header) Header {
	if x.route != nil {
		h = x.route.withoutIdentity(h)
	}
	trusted := x.view.trusts(x.session.Request.Client.Addr())
	kept := h[:0]
	for _, f := range h {
		if !isForwardedField(f.Name) && (trusted || !isProxyField(f.Name)) {
			kept = append(kept, f)
		}
	}
	return kept
}

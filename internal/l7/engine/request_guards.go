package engine

import (
	"slices"

	"github.com/cirque-lb/lb/l7"
)

// guards lists the fields that a backend trusts because a filter sets them, but that clients also send to other backends
// on their own behalf, such as Authorization. They cannot be removed before routing, so the destination decides.
type guards struct {
	byAddress map[string][]string // of a backend, in whichever pool
	byPool    map[string][]string // by name: the fields of all its backends and of those of its fallbacks
}

// withoutGuarded removes the client's fields that the backend of the attempt would trust, in place.
func (x *Exchange) withoutGuarded(h l7.Header) l7.Header {
	guards := x.View.guards
	if x.Backend != nil {
		if x.Backend.isUnlisted() {
			h = x.withoutUnverified(h, guards.byPool[x.Backend.Pool.Name])
		}
		return x.withoutUnverified(h, guards.byAddress[x.Backend.Address])
	}
	// The cache builds the head before a backend is selected, perhaps by another node.
	if p := x.Pool(); p != nil {
		h = x.withoutUnverified(h, guards.byPool[p.Name])
	}
	for i := range x.Route.Config.Filters {
		for _, pool := range x.Route.Config.Filters[i].Destinations() {
			h = x.withoutUnverified(h, guards.byPool[pool])
		}
	}
	return h
}

// withoutUnverified removes the named fields in place, except those that a filter of the request sets or verifies.
func (x *Exchange) withoutUnverified(h l7.Header, names []string) l7.Header {
	for _, name := range names {
		if c := x.configuredChain().without(x.skipped); !c.verifies(name) && !slices.Contains(c.guarded, name) {
			h.Del(name)
		}
	}
	return h
}

// verifies reports whether a filter checks the client's value of a field, whose name is in lower case.
func (c *Chain) verifies(name string) bool { return c.checksAuthorization && name == "authorization" }

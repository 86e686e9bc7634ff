package engine

import (
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/clientip"
)

// HasFilter reports whether a filter of any listener or route has this role.
func HasFilter(s *Snapshot, role config.Role) bool {
	for _, l := range s.Listeners {
		if l.Common != nil && l.Common.Role.Has(role) {
			return true
		}
	}
	return slices.ContainsFunc(s.Routes, func(r *Route) bool { return r.Rule.Role.Has(role) })
}

// newCleaner reserves the fields that the filters of any listener or route set.
func newCleaner(s *Snapshot) clientip.Cleaner {
	c := clientip.Cleaner{Proxies: s.Trusted}
	reserve := func(filters []Filter) {
		for i := range filters {
			c.Reserve(filters[i].Identity, filters[i].ProxyFields)
		}
	}
	for _, l := range withCommon(s) {
		filters := l.Common.Unrouted.Chain.Filters
		reserve(filters)
		for i := range filters {
			c.Discard(l.Config.Name, filters[i].Discards, filters[i].Copies)
		}
	}
	for _, r := range s.Routes {
		reserve(r.Chain.Filters)
	}
	return c
}

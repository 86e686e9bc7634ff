package snapshot

import (
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/engine"
)

// HasFilter reports whether a filter of any listener or route has this role.
func HasFilter(s *engine.Snapshot, role config.Role) bool {
	for _, l := range s.Listeners {
		if l.Common != nil && l.Common.Role.Has(role) {
			return true
		}
	}
	return slices.ContainsFunc(s.Routes, func(r *engine.Route) bool { return r.Rule.Role.Has(role) })
}

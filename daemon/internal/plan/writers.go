package plan

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// writers maps each pool with balance: first to the addresses of the backends that may serve it; see writersOf.
func writers(c *config.Config, s *state.State) (all map[string][]string) {
	for _, p := range c.Pools {
		if !p.OneAtATime() {
			continue
		}
		if all == nil {
			all = map[string][]string{}
		}
		all[p.Name] = writersOf(p, s)
	}
	return all
}

// writersOf returns the addresses of the backends that may be the pool's writer, the one backend that gets its traffic.
// If the pool has a primary, that is the only candidate.
//
// Otherwise the writer is normally the first backend that is up. But workers stay with their current writer while it is
// unchecked or busy. So the result also includes unchecked backends that come earlier in the pool. If no backend is up,
// it includes the busy ones too.
func writersOf(p *config.Pool, s *state.State) (addresses []string) {
	if primary, has := s.Primaries[p.Name]; has {
		return []string{primary}
	}
	selection := state.Select(state.Policy{}, s.BackendsOf(p))
	for _, i := range selection.Healthy {
		id := p.Backends[i].ID(p.Name)
		addresses = append(addresses, id.Address)
		if p.Check == nil || s.HealthOf(id) == terms.Up && s.Rechecks[id] != state.BeforeUse {
			return addresses
		}
	}
	for i, v := range selection.Verdicts {
		if v == state.Busy || v == state.LastResort {
			addresses = append(addresses, p.Backends[i].Address)
		}
	}
	return addresses
}

// awaitsChecks reports whether some pool would reject clients only because its backends have no check result yet.
func awaitsChecks(c *config.Config, s *state.State) bool {
	return slices.ContainsFunc(c.Pools, func(p *config.Pool) bool {
		if !p.AwaitsCheck() {
			return false
		}
		selection := state.Select(state.PolicyOf(p), s.BackendsOf(p))
		return len(selection.Selected) == 0 && slices.Contains(selection.Verdicts, state.Unchecked)
	})
}

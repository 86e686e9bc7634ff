package plan

import (
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/state"
)

// writers returns state.State.Writers.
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

// writersOf returns the first backend that is up. It adds those before it that have no result of their check yet,
// because the workers keep such a backend if it serves already.
func writersOf(p *config.Pool, s *state.State) (addresses []string) {
	for _, backup := range []bool{false, true} {
		for _, b := range p.Backends {
			id, weight := b.ID(p.Name), b.Weight
			if w := s.Admin[id].Weight; w != nil {
				weight = *w
			}
			if b.Backup != backup || weight <= 0 || s.OutOfService(id) {
				continue
			}
			if addresses = append(addresses, id.Address); p.Check == nil || s.Health[id] == lb.Up {
				return addresses
			}
		}
	}
	return addresses
}

// awaitsChecks reports whether a pool rejects clients only because backends have no result of their check yet.
func awaitsChecks(c *config.Config, s *state.State) bool {
	return slices.ContainsFunc(c.Pools, func(p *config.Pool) bool {
		if !p.AwaitsCheck() {
			return false
		}
		candidates := writersOf(p, s)
		isUp := func(address string) bool { return s.Health[lb.BackendID{Pool: p.Name, Address: address}] == lb.Up }
		if p.OneAtATime() {
			return len(candidates) > 0 && !isUp(candidates[0])
		}
		return len(candidates) > 0 && !slices.ContainsFunc(candidates, isUp)
	})
}

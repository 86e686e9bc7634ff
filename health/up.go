package health

import (
	"maps"

	workerstate "github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// Up returns the targets of a pool that have passed their check.
func (m *Monitor) Up(pool string) (up []terms.BackendID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.byPool[pool] {
		if t.state.health == terms.Up {
			up = append(up, t.ID)
		}
	}
	return up
}

// upSets maps each pool to the addresses of its backends that are up.
type upSets = map[string]workerstate.AddressSet

// Results returns the backends that are down or busy, and those that are up. The caller owns both maps. Results must be
// fast, because the node calls it after every event. It therefore recomputes only the pools that have changed since the
// last call.
func (m *Monitor) Results() (failing map[terms.BackendID]terms.Health, up map[string]workerstate.AddressSet) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for pool, targets := range m.byPool {
		if _, isCurrent := m.up[pool]; isCurrent || targets[0].isPath() {
			continue
		}
		addresses := make([]string, 0, len(targets))
		for _, t := range targets {
			if t.state.health == terms.Up {
				addresses = append(addresses, t.ID.Address)
			}
		}
		m.up[pool] = workerstate.NewAddressSet(addresses...)
	}
	return maps.Clone(m.failing), maps.Clone(m.up)
}

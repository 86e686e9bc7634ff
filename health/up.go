package health

import (
	"maps"
	"slices"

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

// ReadOnly returns the addresses of a pool's databases that accept no writes, if the pool has `balance: first` and its
// check accepts any role.
func (m *Monitor) ReadOnly(pool string) (addresses []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.byPool[pool] {
		if t.readOnly {
			addresses = append(addresses, t.ID.Address)
		}
	}
	return addresses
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
		m.up[pool] = workerstate.NewAddressSet(upAddresses(targets)...)
	}
	up = maps.Clone(m.up)
	m.addVerified(up)
	return maps.Clone(m.failing), up
}

func upAddresses(targets []*target) []string {
	addresses := make([]string, 0, len(targets))
	for _, t := range targets {
		if t.state.health == terms.Up {
			addresses = append(addresses, t.ID.Address)
		}
	}
	return addresses
}

// addVerified adds the backends that have passed Verify, and that no Update has added yet. The workers switch to a new
// configuration before that Update. If they still took these backends for unchecked, a backup would get their traffic.
// The caller holds mu.
func (m *Monitor) addVerified(up upSets) {
	if len(m.verifications) == 0 {
		return
	}
	verified := map[string]map[string]bool{} // addresses by pool
	for v := range m.verifications {
		for k := range v.passed {
			if verified[k.id.Pool] == nil {
				verified[k.id.Pool] = map[string]bool{}
			}
			verified[k.id.Pool][k.id.Address] = true
		}
	}
	for pool, addresses := range verified {
		for _, t := range m.byPool[pool] {
			delete(addresses, t.ID.Address) // its running check decides
		}
		up[pool] = workerstate.NewAddressSet(slices.AppendSeq(upAddresses(m.byPool[pool]), maps.Keys(addresses))...)
	}
}

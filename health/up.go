package health

import "github.com/cirque-lb/lb"

// Up returns the targets of a pool that have passed their check.
func (m *Monitor) Up(pool string) (up []lb.BackendID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.byPool[pool] {
		if t.state.health == lb.Up {
			up = append(up, t.ID)
		}
	}
	return up
}

package readiness

import (
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

// pathSettle covers the default interval and timeout of the probes of paths.
const pathSettle = 4 * time.Second

// measurePaths treats the paths from a service to its backends as a pool. A node alone loses them if
// the agents do not accept its tunnel packets.
func (m *measurer) measurePaths(v View, wanted map[Check]bool) {
	if len(v.Config.Services) == 0 {
		return
	}
	lost := m.health.LostPools()
	for _, s := range v.Config.Services {
		p, paths := v.Config.Pool(s.Pool), steering.PathPool(s.Name)
		if p == nil || s.IsNAT() {
			continue
		}
		c, r := poolCheck+Check(paths), result{failed: !lost[paths].IsZero(), stale: lost[paths], settle: pathSettle}
		if p.Check != nil {
			r.settle = settleOf(p.Check)
		}
		if wanted[c] {
			r.passed = m.health.LastSuccess(paths)
		}
		m.results[c] = r
	}
}

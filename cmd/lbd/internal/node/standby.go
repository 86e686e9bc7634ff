package node

import (
	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
)

// Standbys returns the backends that are down by design: databases with the other role, those that decline the check of
// a pool with balance: first while exactly one passes it, and that writer in other pools that ask the same agent.
// A node that does not probe a backend lacks the reason, and leaves the report of a failure to those that do.
func Standbys(c *config.Config, reports []api.HealthReport) map[lb.BackendID]bool {
	up := map[string][]string{}
	for _, r := range reports {
		if r.Health == lb.Up {
			up[r.ID.Pool] = append(up[r.ID.Pool], r.ID.Address)
		}
	}
	type agent struct {
		backend string
		port    int
	}
	pools, writers := map[string]*config.Pool{}, map[agent]bool{}
	for _, p := range c.Pools {
		pools[p.Name] = p
		if p.OneAtATime() && p.Check != nil && len(up[p.Name]) == 1 {
			writers[agent{up[p.Name][0], int(p.Check.Port)}] = true
		}
	}
	standbys := map[lb.BackendID]bool{}
	for _, r := range reports {
		p := pools[r.ID.Pool]
		if r.Health != lb.Down || p == nil || p.Check == nil {
			continue
		}
		var last api.Refusal
		if len(r.Last) > 0 {
			last = r.Last[0].Refusal
		}
		elected := p.OneAtATime() && len(up[p.Name]) == 1 || writers[agent{r.ID.Address, int(p.Check.Port)}]
		byRole := !p.OneAtATime() && p.AwaitsCheck() && len(up[p.Name]) > 0
		if r.ByPeers && (elected || byRole) || !r.ByPeers && (last == api.WrongRole || last == api.Declined && elected) {
			standbys[r.ID] = true
		}
	}
	return standbys
}

package node

import (
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// Standbys returns the backends that are down by design, and so should not be reported as failed:
//   - databases whose role is not the one that the pool asks for
//   - in a pool with balance: first, the backends that decline the check, if exactly one backend (the writer) passes
//   - the writer itself, if it is down in another pool whose check uses the same port, such as a pool of readers
//
// A node that does not probe a backend itself cannot see why the backend is down. Such a node reports no failure, and
// leaves that to the nodes that probe the backend.
func Standbys(c *config.Config, reports []api.HealthReport) map[lb.BackendID]bool {
	up := map[string][]api.HealthReport{}
	for _, r := range reports {
		if r.Health == lb.Up {
			up[r.ID.Pool] = append(up[r.ID.Pool], r)
		}
	}
	type agent struct {
		backend string
		port    int
	}
	pools, writers := map[string]*config.Pool{}, map[agent]api.HealthReport{}
	for _, p := range c.Pools {
		pools[p.Name] = p
		if p.OneAtATime() && p.Check != nil && len(up[p.Name]) == 1 {
			writers[agent{up[p.Name][0].ID.Address, int(p.Check.Port)}] = up[p.Name][0]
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
		writer, elected := writers[agent{r.ID.Address, int(p.Check.Port)}]
		if p.OneAtATime() && len(up[p.Name]) == 1 {
			writer, elected = up[p.Name][0], true
		}
		elected = elected && !passedTogether(r, writer, p.Check)
		byRole := !p.OneAtATime() && p.AwaitsCheck() && len(up[p.Name]) > 0
		if r.ByPeers && (elected || byRole) || !r.ByPeers && (last == api.WrongRole || last == api.Declined && elected) {
			standbys[r.ID] = true
		}
	}
	return standbys
}

// maxFailover is how long both the old and the new writer may claim to be the writer during a failover.
const maxFailover = time.Minute

// passedTogether reports whether the backend `down` and the writer both used to pass check c at the same time, for
// longer than a failover could explain. If so, the check does not tell writers from standbys, so the backend's failure
// is a real outage.
func passedTogether(down, writer api.HealthReport, c *config.Check) bool {
	both := min(down.Since.Sub(down.UpSince), down.Since.Sub(writer.Since))
	return !down.UpSince.IsZero() && both > maxFailover+time.Duration(c.Fall)*c.Interval
}

package traffic

import (
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// markEvery is the number of points between two marks. A Timeline keeps two, so the older one is at most admin.LongestWindow old.
const markEvery = int(admin.LongestWindow / 2 / step)

// asMark keeps only the counters that LastMinutes needs.
func (r Reading) asMark() Reading {
	mark := Reading{Time: r.Time, Stats: stats.Stats{Routes: r.Stats.Routes, Hosts: r.Stats.Hosts}}
	for _, l := range r.Stats.Backends {
		if l.Requests > 0 || l.Failures > 0 {
			mark.Stats.Backends = append(mark.Stats.Backends, l)
		}
	}
	return mark
}

// LastMinutes returns what routes, hosts and backends have counted from the older mark up to the newest point, and how long that
// took. It omits those without requests.
func (r *Timeline) LastMinutes() (counts stats.Stats, length time.Duration) {
	r.mu.Lock()
	now, then := r.last, r.marks[0]
	r.mu.Unlock()
	counts.Routes.Series, counts.Hosts.Series = now.Stats.Routes.Since(then.Stats.Routes), now.Stats.Hosts.Since(then.Stats.Hosts)
	earlier := make(map[terms.BackendID]stats.BackendLoad, len(then.Stats.Backends))
	for _, l := range then.Stats.Backends {
		earlier[l.ID] = l
	}
	for _, total := range now.Stats.Backends {
		if l := total.Since(earlier[total.ID]); l.Requests > 0 || l.Failures > 0 {
			counts.Backends = append(counts.Backends, l)
		}
	}
	return counts, max(now.Time.Sub(then.Time), 0)
}

package verdict

import (
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// lastFailure holds a backend's counters from the reading that showed its last failure.
type lastFailure struct {
	failures, requests uint64
	streak             uint64 // attempts since then
	beforeReturn       uint64 // the failures that it had when it was last out of service
	wasHigh            bool   // the short window has since had too many failures
	isSettled          bool   // the problem has since ended, or the backend has been out of service
}

func (h *History) noteLastFailures(loads []stats.BackendLoad) {
	all := make(map[terms.BackendID]*lastFailure, len(h.lastFailures))
	for i := range loads {
		l := &loads[i]
		if l.Failures == 0 {
			continue
		}
		f := h.lastFailures[l.ID]
		if f == nil || f.failures > l.Failures { // the counters may begin again
			f = new(lastFailure)
		}
		if f.failures != l.Failures {
			*f = lastFailure{failures: l.Failures, requests: l.Requests, beforeReturn: f.beforeReturn}
		}
		f.streak = l.Requests - min(l.Requests, f.requests)
		all[l.ID] = f
	}
	h.lastFailures = all
}

// addStreaks sets Backend.Streak. It also drops settled failures from the long window. Otherwise they would raise a new
// problem when their backend returns and fails once, or when the successes before them leave the window.
func (h *History) addStreaks(r *Report, inService map[terms.BackendID]bool) {
	for id, f := range h.lastFailures {
		short, long := r.Short.Backends[id], r.Long.Backends[id]
		_, serves := inService[id]
		switch {
		case !serves:
			f.isSettled, f.beforeReturn = true, f.failures
		case tally{failed: short.Failures, requests: short.Requests}.isHigh():
			f.wasHigh = true
		case f.wasHigh && !(tally{failed: long.Failures, requests: long.Requests}).isHigh():
			f.isSettled = true
		}
		if long.Failures == 0 {
			continue
		}
		long.Failures, long.Streak = min(long.Failures, float64(f.failures-f.beforeReturn)), float64(f.streak)
		if f.isSettled {
			long.Failures, long.Streak = 0, 0
		}
		r.Long.Backends[id] = long
	}
}

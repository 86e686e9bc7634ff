package verdict

import (
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// A poolSummary holds what the rules ask about a pool. Without it, each problem would search all backends or all failures,
// and a fault that hits thousands of sites would take seconds to judge.
type poolSummary struct {
	failingRoutes []api.Subject // those with errors in the last minute
	firstSlow     api.Subject   // the first backend that is slow, or ""
	firstRejects  api.Subject   // the first backend that rejects alone, or ""
}

// summarize prepares a sum of reports for the rules.
func (r *Report) summarize() {
	r.Short.sumPools()
	r.Long.sumPools()
	r.pools, r.rejectionsAt = map[string]poolSummary{}, map[terms.BackendID][]Failure{}
	for i := range r.Failures {
		switch f := &r.Failures[i]; {
		case isBackendsRejection(f.Cause):
			id := f.Cause.BackendID()
			r.rejectionsAt[id] = append(r.rejectionsAt[id], *f)
		case !f.Cause.Rejected && f.Counts.last(minuteBands) > 0:
			pool := r.pools[f.Cause.Pool]
			pool.failingRoutes = append(pool.failingRoutes, routeSubject(f.Cause.Route))
			r.pools[f.Cause.Pool] = pool
		}
	}
	for id, b := range r.Long.Backends {
		if b.isSuspect() || r.Short.Backends[id].isSuspect() {
			r.suspects = append(r.suspects, id)
		}
	}
	slices.SortFunc(r.suspects, terms.BackendID.Compare)
	for _, id := range slices.Backward(r.suspects) {
		pool := r.pools[id.Pool]
		if r.Long.Backends[id].isSlow() {
			pool.firstSlow = api.BackendSubject(id)
		}
		if r.rejectsAlone(id) != nil {
			pool.firstRejects = api.BackendSubject(id)
		}
		r.pools[id.Pool] = pool
	}
}

func (b Backend) isSuspect() bool { return b.Failures > 0 || b.Rejected > 0 || b.Ejected || b.isSlow() }

func (w *Window) sumPools() {
	w.pools = map[string]Backend{}
	for id, b := range w.Backends {
		sum := w.pools[id.Pool]
		sum.Requests, sum.Failures, sum.Rejected = sum.Requests+b.Requests, sum.Failures+b.Failures, sum.Rejected+b.Rejected
		w.pools[id.Pool] = sum
	}
}

// restOfPool adds up the other backends in a pool.
func (w *Window) restOfPool(id terms.BackendID) Backend {
	all, own := w.pools[id.Pool], w.Backends[id]
	return Backend{Requests: all.Requests - own.Requests, Failures: all.Failures - own.Failures, Rejected: all.Rejected - own.Rejected}
}

package l7

import (
	"math"

	"github.com/cirque-lb/lb/internal/stats"
)

// canaryWeights is the sum of the weights of a canary and its stable pool.
const canaryWeights = 1_000_000

// splitsOf returns the pools of a route with their current weights. The supervisor sets those of
// a route with a canary.
func (v *view) splitsOf(r *builtRoute) []split {
	if p := r.Config.Promote; p != nil {
		if splits := v.canarySplits[p.ID]; splits != nil {
			return splits
		}
	}
	return r.splits
}

// splitsFor returns the splits for the shares of lb.State.Canaries, with the same keys.
func (s *Snapshot) splitsFor(shares map[string]float64) map[string][]split {
	if len(shares) == 0 {
		return nil
	}
	all := map[string][]split{}
	for _, p := range s.config.Canaries() {
		if share, ok := shares[p.ID]; ok {
			weight := int(math.Round(share * canaryWeights))
			all[p.ID] = []split{{s.byName[p.Stable], canaryWeights - weight}, {s.byName[p.Canary], weight}}
		}
	}
	return all
}

// recordCanary counts a request of a route with a canary, if one of the two pools had to respond.
// A request that its client abandoned counts with the time until then, so that a pool that hangs
// is slow.
func (t *thread) recordCanary(x *exchange) {
	s, p := &x.session, x.route.Config.Promote
	if _, subrequest := x.downstream.(*answer); subrequest || x.dispatchedAt == 0 || s.Pool == nil {
		return
	}
	pool := s.Pool.Name()
	if pool != p.Canary && pool != p.Stable {
		return
	}
	end := x.respondedAt
	if end < x.dispatchedAt {
		end = t.loop.Now()
	}
	t.tally.mu.Lock()
	defer t.tally.mu.Unlock()
	if t.tally.canaries == nil || len(t.tally.canaries) > stats.MaxCanaryOutcomes {
		t.tally.canaries = map[string]*stats.CanaryOutcomes{}
	}
	both := entry(t.tally.canaries, p.ID)
	outcomes := &both.Stable
	if pool == p.Canary {
		outcomes = &both.Canary
	}
	outcomes.Observe(end-x.dispatchedAt, x.failedInPool())
}

// failedInPool reports whether a finished request had an error that its client did not cause.
func (x *exchange) failedInPool() bool {
	if e := x.failure; e != nil && (e.Source == FromUpstream || e.Source == FromProxy && e.Status >= 500) {
		return true
	}
	s := &x.session
	return x.status >= 500 || isGRPCCall(s.Request) && isServerFault(x.callStatus())
}

// addCanaries adds the outcomes of the thread to s.
func (t *tally) addCanaries(s *stats.Stats) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, o := range t.canaries {
		s.AddCanary(id, *o)
	}
}

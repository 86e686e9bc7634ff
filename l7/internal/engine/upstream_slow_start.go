package engine

import (
	"math"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/l7/internal/balance"
)

// startSlowly begins the slow start of a backend that is new or available again. It has
// no effect if the pool has no slow_start. The caller holds mu.
func (en *Engine) startSlowly(id lb.BackendID, now time.Time) {
	en.SlowStarts[id] = now
}

// startRestored begins the slow start of backends that came up between two states, by
// their health check or by an operator.
func (en *Engine) startRestored(old, new *state.State, now time.Time) {
	for id, was := range old.Health {
		if was == lb.Down && new.Health[id] != lb.Down {
			en.startSlowly(id, now)
		}
	}
	for id, was := range old.Admin {
		if is := new.Admin[id]; (was.Drain || was.Disable) && !is.Drain && !is.Disable {
			en.startSlowly(id, now)
		}
	}
}

// startAdded begins the slow start of backends that a configuration adds to existing pools.
func (en *Engine) startAdded(old, new *Snapshot, now time.Time) {
	for _, pool := range new.Pools {
		before := old.ByName[pool.Name()]
		if before == nil {
			continue // all backends of a new pool start equally
		}
		if before == pool {
			continue
		}
		known := map[string]bool{}
		for _, b := range before.Members {
			known[b.Address()] = true
		}
		for _, b := range pool.Members {
			if !known[b.Address()] {
				en.startSlowly(b.ID(), now)
			}
		}
	}
}

// slowStartSteps is the number of steps in which a weight grows during a slow start.
const slowStartSteps = 20

// slowStartShares returns the share of its weight that each starting backend of the pool
// gets, and when the shares change. Backends that are not in the map get their full
// weight.
func (p *Pool) slowStartShares(starts map[lb.BackendID]time.Time, now time.Time) (shares map[*Backend]float64, next time.Duration) {
	window := p.Config.SlowStart
	if window == 0 || len(starts) == 0 {
		return nil, 0
	}
	for _, b := range p.Members {
		since, starting := starts[b.ID()]
		if !starting {
			continue
		}
		if share := balance.SlowStartShare(now.Sub(since), window); share < 1 {
			if shares == nil {
				shares = map[*Backend]float64{}
			}
			shares[b] = share
			next = window / slowStartSteps
		}
	}
	return shares, next
}

// weightScale multiplies all weights of a pool during a slow start. Weights are integers,
// and without the scale a weight of 1 could not grow in steps.
const weightScale = 100

func scaledWeight(weight int, share float64) int {
	return int(math.Ceil(float64(weight) * weightScale * share))
}

// scheduleSlowStart sets the timer for the next step of the slow starts, and removes
// completed ones. The caller holds mu.
func (en *Engine) scheduleSlowStart(v *View) {
	for id, since := range en.SlowStarts {
		if pool := v.ByName[id.Pool]; pool == nil || v.createdAt.Sub(since) >= pool.Config.SlowStart {
			delete(en.SlowStarts, id)
		}
	}
	if v.reweighAfter == 0 {
		return
	}
	if en.slowStartTimer == nil {
		en.slowStartTimer = time.AfterFunc(v.reweighAfter, func() {
			en.Mu.Lock()
			defer en.Mu.Unlock()
			en.switchView()
		})
		return
	}
	en.slowStartTimer.Reset(v.reweighAfter)
}

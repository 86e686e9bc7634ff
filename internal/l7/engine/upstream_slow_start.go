package engine

import (
	"math"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// A backend that has just started has cold caches, and a full share of the requests could overload it. With slow_start
// the backend's weight grows in steps. A timer builds a new view for each step, so a slow start costs requests no extra
// work.

// slowStarts maps each backend in a slow start to the time at which it came up.
type slowStarts map[terms.BackendID]time.Time

// addRestored adds the backends that came up between two states, because they passed their health check or an operator
// restored them.
func (s slowStarts) addRestored(old, new *state.State, now time.Time) {
	for id, was := range old.Health {
		if was == terms.Down && new.Health[id] != terms.Down {
			s[id] = now
		}
	}
	for id, was := range old.Admin {
		if is := new.Admin[id]; (was.Drain || was.Disable) && !is.Drain && !is.Disable {
			s[id] = now
		}
	}
}

// addNew begins a slow start for each backend that is in the new pool configuration but not in the old one.
func (s slowStarts) addNew(old, new *config.Pool, now time.Time) {
	if old == new {
		return
	}
	known := map[string]bool{}
	for _, b := range old.Backends {
		known[b.Address] = true
	}
	for _, b := range new.Backends {
		if !known[b.Address] {
			s[b.ID(new.Name)] = now
		}
	}
}

// slowStartSteps is the number of steps in which a weight grows.
const slowStartSteps = 20

// slowStartShares maps the address of each starting backend in a pool to the fraction of the full weight that the
// backend currently gets. The map is nil if no backend is starting.
type slowStartShares map[string]float64

// shares returns the current weight fractions for p's starting backends, and the time until they next change.
func (s slowStarts) shares(p *config.Pool, now time.Time) (shares slowStartShares, next time.Duration) {
	if p.SlowStart == 0 || len(s) == 0 {
		return nil, 0
	}
	for _, b := range p.Backends {
		since, starting := s[b.ID(p.Name)]
		if !starting {
			continue
		}
		if share := balance.SlowStartShare(now.Sub(since), p.SlowStart); share < 1 {
			if shares == nil {
				shares = slowStartShares{}
			}
			shares[b.Address], next = share, p.SlowStart/slowStartSteps
		}
	}
	return shares, next
}

// slowStartScale multiplies all weights in a pool during a slow start. Weights are integers, so an unscaled weight of 1
// could not be divided into steps.
const slowStartScale = 100

// scale returns the current weight of a backend of the pool.
func (s slowStartShares) scale(address string, weight int) int {
	if s == nil {
		return weight
	}
	if share, starting := s[address]; starting {
		return int(math.Ceil(float64(weight) * slowStartScale * share))
	}
	return weight * slowStartScale
}

// scheduleSlowStart sets the timer for the next step of the slow starts, and removes
// completed ones. The caller holds mu.
func (en *Engine) scheduleSlowStart(v *View) {
	for id, since := range en.slowStarts {
		if pool := v.ByName[id.Pool]; pool == nil || v.createdAt.Sub(since) >= pool.Config.SlowStart {
			delete(en.slowStarts, id)
		}
	}
	if v.reweighAfter == 0 {
		return
	}
	if en.slowStartTimer == nil {
		en.slowStartTimer = time.AfterFunc(v.reweighAfter, func() {
			en.mu.Lock()
			defer en.mu.Unlock()
			en.switchView()
		})
		return
	}
	en.slowStartTimer.Reset(v.reweighAfter)
}

// StartingBackends returns the number of backends in a slow start.
func (en *Engine) StartingBackends() int {
	en.mu.Lock()
	defer en.mu.Unlock()
	return len(en.slowStarts)
}

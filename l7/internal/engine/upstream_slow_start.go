package engine

import "time"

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
				en.SlowStarts[b.ID()] = now
			}
		}
	}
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

package engine

import "time"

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

package health

import (
	"time"

	"github.com/cirque-lb/lb/internal/api"
	workerstate "github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// A backend's health is some seconds old, and a restart can be quicker than that. So a backend that was drained, or has
// refused a connection, must pass a probe that begins afterwards. Its health does not change meanwhile, because a change
// would move primaries and sessions. workerstate.Select decides whether it gets traffic.

// A backend that has to pass again is probed every recheckEvery, for up to recheckTime. If there are many such backends,
// they share recheckRate probes a second. None is ever probed less often than its check says.
const (
	recheckEvery = 250 * time.Millisecond
	recheckTime  = 2 * time.Minute
	recheckRate  = 200
)

// peersLag is how long a node keeps probing a backend that is not assigned to it, after that backend has passed. The
// results of its peers may be older than its own until then.
const peersLag = 5 * time.Second

// recheck is the demand that a target pass its check again. Its cause is empty if there is no such demand.
type recheck struct {
	cause  workerstate.Recheck
	since  time.Time // only a probe that begins after this time meets the demand
	failed bool      // such a probe has failed
}

// RequirePass makes a backend pass its check again, and probes it at once. Rechecks lists the backend until it is up and
// has passed a probe that began after this call. An earlier demand stands for a later one with the cause AfterRefusal,
// so that a stream of refusals cannot outrun the probes. A backend without a check is ignored.
func (m *Monitor) RequirePass(id terms.BackendID, cause workerstate.Recheck) {
	m.mu.Lock()
	defer m.mu.Unlock()
	t, now := m.find(id), time.Now()
	if t == nil {
		return
	}
	_, isHurried := m.hurried[t]
	m.requirePass(t, cause, now)
	t.ownProbesUntil = now.Add(recheckTime)
	if !t.probing {
		m.startProbing(t)
		t.probing = true
	}
	if !isHurried || cause == workerstate.BeforeUse {
		m.probeSoon(t)
	}
}

// find returns the target of a backend, or nil. The caller holds mu.
func (m *Monitor) find(id terms.BackendID) *target {
	for _, t := range m.byPool[id.Pool] {
		if t.ID == id && !t.isPath() {
			return t
		}
	}
	return nil
}

func (m *Monitor) requirePass(t *target, cause workerstate.Recheck, now time.Time) {
	m.hurried[t] = now.Add(recheckTime)
	if t.recheck.cause == "" || cause == workerstate.BeforeUse {
		t.recheck, m.rechecking[t] = recheck{cause: cause, since: now}, true
		m.rechecksChanged()
	}
}

func (m *Monitor) endRecheck(t *target) {
	if t.recheck.cause == "" {
		return
	}
	t.recheck = recheck{}
	delete(m.rechecking, t)
	delete(m.hurried, t)
	if end := time.Now().Add(peersLag); t.ownProbesUntil.After(end) {
		t.ownProbesUntil = end
	}
	m.rechecksChanged()
}

// isRecovering reports whether a target is down only because of probes from before its return to service.
func (t *target) isRecovering() bool {
	return t.state.health == terms.Down && t.recheck.cause == workerstate.BeforeUse && !t.recheck.failed
}

// probeSoon moves a target's next probe forward, but keeps minInterval after its last one.
func (m *Monitor) probeSoon(t *target) {
	at := time.Now()
	if len(t.results) > 0 && at.Sub(t.results[0].Time) < minInterval {
		at = t.results[0].Time.Add(minInterval)
	}
	m.probeBy(t, at)
}

// probeBy moves a target's next probe to the given time, unless it is due sooner or in progress. The caller holds mu.
func (m *Monitor) probeBy(t *target, at time.Time) {
	if t.scheduled && t.nextProbe.After(at) {
		t.nextProbe = at
		m.reschedule()
	}
}

// updateRecheck begins or ends a recheck after a probe. from is the target's health before that probe.
func (m *Monitor) updateRecheck(t *target, from terms.Health, r api.CheckResult) {
	switch {
	case r.Refusal == api.NotProbed || t.isPath():
	case t.recheck.cause != "":
		if t.state.health == terms.Up && t.state.ok && !t.countedAt.Before(t.recheck.since) {
			m.endRecheck(t)
		}
	case r.OK:
	case from == terms.Unknown && !t.passedEarlier && !t.ByRole:
		m.requirePass(t, workerstate.BeforeUse, r.Time)
	case from != terms.Down && t.refusedAt.Equal(r.Time) && !t.Check.IsUDP():
		m.requirePass(t, workerstate.AfterRefusal, r.Time)
	}
	if t.recheck.cause != "" && !r.OK && !r.Time.Before(t.recheck.since) {
		t.recheck.failed = true
	}
}

// nextInterval returns the time from a target's last probe to its next one.
func (m *Monitor) nextInterval(t *target) time.Duration {
	if time.Now().After(m.hurried[t]) {
		delete(m.hurried, t)
		return t.interval()
	}
	if t.state.health == terms.Busy { // more probes would only add to its load
		return t.interval()
	}
	return min(t.interval(), max(t.Check.Fast, recheckPause(len(m.hurried))))
}

// recheckPause returns the time between two probes of each backend, if so many backends share recheckRate.
func recheckPause(backends int) time.Duration {
	return max(recheckEvery, time.Duration(backends)*time.Second/recheckRate)
}

// isExtraFailure reports whether a failed probe has followed the previous failure sooner than the check's own schedule
// would have it. It then does not count towards `fall`. Otherwise a recheck would shorten the pause that a backend can
// take without losing its sessions.
func (t *target) isExtraFailure(r api.CheckResult) bool {
	return t.recheck.cause != "" && !r.OK && !t.state.ok && r.Refusal != api.WrongRole && r.Time.Sub(t.countedAt) < t.fastInterval()*9/10
}

// Rechecks returns the backends that have to pass their check again, except those that are down anyway. It returns nil
// if there are none. The caller owns the map.
func (m *Monitor) Rechecks() map[terms.BackendID]workerstate.Recheck {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := map[terms.BackendID]workerstate.Recheck{}
	for t := range m.rechecking {
		if t.state.health != terms.Down {
			all[t.ID] = t.recheck.cause
		}
	}
	for v := range m.verifications {
		for k := range v.failed {
			if m.targets[k] == nil {
				all[k.id] = workerstate.BeforeUse
			}
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all
}

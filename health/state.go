package health

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// state is the state of a backend after its probes. The zero value is unknown.
type state struct {
	health terms.Health
	ok     bool // whether the last probe succeeded
	streak int  // successes or failures in a row
	downs  int  // consecutive probes that found the backend down, not merely busy
}

// after returns the state that follows a probe, which has found the backend up, busy or down.
//
// The backend becomes down when `fall` probes in a row have found it down. If that many have failed, but some found it
// merely busy, it becomes busy. A backend that is already down stays down until `rise` probes in a row succeed. A
// backend of unknown health becomes up at its first success.
func (s state) after(found terms.Health, rise, fall int) state {
	if ok := found == terms.Up; ok != s.ok {
		s.ok, s.streak = ok, 0
	}
	s.streak++
	s.downs++
	if found != terms.Down {
		s.downs = 0
	}
	switch {
	case s.downs >= max(fall, 1):
		s.health = terms.Down
	case !s.ok && s.streak >= fall && s.health != terms.Down:
		s.health = terms.Busy
	case s.ok && (s.streak >= rise || s.health == terms.Unknown):
		s.health = terms.Up
	}
	return s
}

// isContradicted reports whether repeating the last result would change the state.
func (s state) isContradicted() bool {
	return s.streak > 0 && s.ok == s.health.Fails() || s.health == terms.Busy && s.downs > 0
}

// frozenAfter is how long a busy backend may leave probes unanswered before it counts as down. Time counts only while
// other backends take its traffic. An overloaded backend would recover during such a break, so one that still does not
// answer must be frozen.
const frozenAfter = 30 * time.Second

// advance applies the result of a probe to the state of a target. The caller holds mu.
func (m *Monitor) advance(t *target, r api.CheckResult) {
	if r.Refusal != api.Silent || t.state.health != terms.Busy || !m.hasUsable(t.ID.Pool) {
		t.relievedAt = time.Time{}
	} else if t.relievedAt.IsZero() {
		t.relievedAt = r.Time
	}
	isFrozen := !t.relievedAt.IsZero() && r.Time.Sub(t.relievedAt) >= frozenAfter
	found, rise, fall := terms.Down, t.Check.Rise, t.Check.Fall
	switch {
	case r.Refusal == api.NotProbed, t.isExtraFailure(r), r.OK && r.Time.Sub(t.refusedAt) < icmpPause && t.passesBySilence():
		return
	case r.OK:
		found = terms.Up
		// `rise` spares clients a backend that flaps, but that one is better than none. A wrong role is not.
		if t.state.health == terms.Down && !t.ByRole && !t.isPath() && !m.hasLive(t.ID.Pool) {
			rise = 1
		}
	case r.Refusal == api.Full && t.asksRole():
		// The database has no free connections, which would normally make it busy. But `balance: first` would then send
		// the writes to the next backend. That may be a standby, because this check does not test the role. So count
		// the database as up.
		found = terms.Up
	case r.Refusal == api.WrongRole, isFrozen:
		// This result is conclusive, so do not wait for further failures.
		fall = 1
	case t.ByRole && t.state.health == terms.Unknown && !t.passedEarlier:
		// Count the backend as down rather than busy. A busy backend may get traffic, but no check has confirmed yet
		// that this backend has the right role.
	case r.Refusal == api.Full, r.Refusal == api.Silent, r.Refusal == api.Backlogged:
		found = terms.Busy
	}
	t.state, t.countedAt = t.state.after(found, rise, fall), r.Time
}

// hasLive reports whether a backend of a pool is up or busy, may get traffic, and is not in doubt. The caller holds mu.
func (m *Monitor) hasLive(pool string) bool {
	return slices.ContainsFunc(m.byPool[pool], func(t *target) bool {
		return (t.state.health == terms.Up || t.state.health == terms.Busy) && t.recheck.cause == "" && !m.excluded(t.ID)
	})
}

// hasUsable reports whether a backend of a pool is up and may get traffic. The caller holds mu.
func (m *Monitor) hasUsable(pool string) bool {
	return slices.ContainsFunc(m.byPool[pool], func(t *target) bool { return t.state.health == terms.Up && !m.excluded(t.ID) })
}

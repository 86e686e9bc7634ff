package canary

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// Decision is the state of a canary that all nodes share.
type Decision struct {
	Version
	State api.CanaryState `json:"state"`
	// Step is the traffic share that the latest step set, from 0 to 1. 0 means that the share configured in the split
	// applies.
	Step   float64 `json:"step,omitempty"`
	Event  string  `json:"event"` // kind of the event that reports the decision
	Reason string  `json:"reason,omitempty"`
	// Rollbacks lists the IDs of the latest rollbacks that this decision knows of, in ascending order. If the decision
	// is itself a rollback, its own ID is included.
	Rollbacks []int64 `json:"rollbacks,omitempty"`
}

// maxRollbacks limits the length of Decision.Rollbacks. The oldest IDs are dropped, so a rollback made during a
// partition could be forgotten. For that to happen, the other side of the partition would have to make maxRollbacks
// later rollbacks, and then restart the canary.
const maxRollbacks = 16

// Version identifies a period in which the pools are compared. Each decision starts a new period.
type Version struct {
	Run      uint64 `json:"run,omitempty"`      // how often the canary has been restarted
	Commands uint64 `json:"commands,omitempty"` // number of operator commands in this run
	Periods  uint64 `json:"periods,omitempty"`  // number of completed periods in this run
}

// eventFailed reports a rollback that no operator requested.
const eventFailed = "canary.failed"

func start(run uint64, rollbacks []int64) Decision {
	return Decision{Version: Version{Run: run}, State: api.CanaryRunning, Event: "canary.start", Rollbacks: rollbacks}
}

// merge resolves a conflict between decisions d and o, and returns the one to keep. A decision loses if it was made
// without knowledge of a rollback, whatever its version. For example, one side of a partition rolls the canary back
// while the other side promotes it. The promotion loses, even if the first side has since restarted the canary.
func (d Decision) merge(o Decision) Decision {
	all := lastRollbacks(slices.Concat(d.Rollbacks, o.Rollbacks))
	dHasAll, oHasAll := slices.Equal(d.Rollbacks, all), slices.Equal(o.Rollbacks, all)
	switch {
	case dHasAll && (!oHasAll || d.Compare(o) >= 0):
		return d
	case oHasAll:
		return o
	}
	// Each decision has missed a rollback that the other knows of, so the result must be a rollback.
	if cmp.Or(cmp.Compare(o.rollbacks(), d.rollbacks()), o.Compare(d)) > 0 {
		d = o
	}
	if d.rollbacks() == 0 {
		d.State, d.Event, d.Reason = api.CanaryRolledBack, eventFailed, "a restart or promotion missed a rollback in another part of the cluster"
	}
	d.Rollbacks = all
	return d
}

func lastRollbacks(all []int64) []int64 {
	slices.Sort(all)
	all = slices.Compact(all)
	return all[max(0, len(all)-maxRollbacks):]
}

// rolledBack returns a copy of d that is a new rollback. The rollback's ID is based on the time, so that the newest IDs
// stay when Rollbacks is truncated. A random amount is added, so that different nodes choose different IDs.
func (d Decision) rolledBack(now time.Time) Decision {
	id := slices.Max(append([]int64{now.UnixNano()}, d.Rollbacks...)) + 1 + rand.Int64N(1e9)
	d.State, d.Rollbacks = api.CanaryRolledBack, lastRollbacks(append(slices.Clone(d.Rollbacks), id))
	return d
}

func (d Decision) equal(o Decision) bool {
	return d.Compare(o) == 0 && slices.Equal(d.Rollbacks, o.Rollbacks)
}

// Compare orders two decisions that know of the same rollbacks. It does not depend on clocks. Within a run, a rollback
// wins over all other decisions, and an operator's command wins over an automatic step.
func (d Decision) Compare(o Decision) int {
	return cmp.Or(cmp.Compare(d.Run, o.Run), cmp.Compare(d.rollbacks(), o.rollbacks()),
		cmp.Compare(d.Commands, o.Commands), cmp.Compare(d.Periods, o.Periods), cmp.Compare(o.Step, d.Step),
		cmp.Compare(o.State, d.State), cmp.Compare(d.Event, o.Event), cmp.Compare(d.Reason, o.Reason))
}

func (d Decision) rollbacks() int {
	if d.State == api.CanaryRolledBack {
		return 1
	}
	return 0
}

// isOpen reports whether the pools are still compared.
func (d Decision) isOpen() bool { return d.State == api.CanaryRunning || d.State == api.CanaryPaused }

// share returns the canary's share of the requests, 0 to 1.
func (d Decision) share(p *config.Promote) float64 {
	switch {
	case d.isOpen():
		return min(max(d.Step, float64(p.First)), 1)
	case d.State == api.CanaryPromoted:
		return 1
	}
	return 0
}

// passed returns the next decision for a canary that has stayed within its limits for a whole period. A paused canary
// keeps its share, but still begins a new period with fresh counts. Otherwise hours of good results would hide new
// errors.
func (d Decision) passed(p *config.Promote, reason string) Decision {
	d.Periods++
	if d.State == api.CanaryPaused {
		return d
	}
	d.Reason = reason
	if i := slices.IndexFunc(p.Steps, func(s config.Share) bool { return float64(s) > d.share(p)+1e-9 && s < 1 }); i >= 0 {
		d.Step, d.Event = float64(p.Steps[i]), "canary.step"
	} else {
		d.State, d.Event = api.CanaryPromoted, "canary.promote"
	}
	return d
}

func (d Decision) failed(reason string, now time.Time) Decision {
	d.Periods++
	d.Event, d.Reason = eventFailed, reason
	return d.rolledBack(now)
}

// commanded returns the decision that results from the action of an api.CanaryCommand. It fails with ErrAction or
// ErrEnded.
func (d Decision) commanded(action, by string, now time.Time) (Decision, error) {
	next := d
	next.Commands++
	next.Event, next.Reason = "canary."+action, "by "+by
	switch action {
	case "pause", "resume":
		if !d.isOpen() {
			return d, fmt.Errorf("%w: the canary is %s", ErrEnded, d.State)
		}
		next.State = api.CanaryRunning
		if action == "pause" {
			next.State = api.CanaryPaused
		}
	case "promote":
		next.State = api.CanaryPromoted
		next.Run += uint64(d.rollbacks())
	// Record a new rollback even if the canary is already rolled back here, because another part of the cluster may
	// have restarted it.
	case "rollback":
		return next.rolledBack(now), nil
	case "restart":
		next = start(d.Run+1, d.Rollbacks)
		next.Reason = "by " + by
		return next, nil
	default:
		return d, fmt.Errorf("%w %q", ErrAction, action)
	}
	if next.State == d.State { // a repeated command must not begin a new period
		return d, nil
	}
	return next, nil
}

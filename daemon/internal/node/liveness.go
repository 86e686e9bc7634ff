package node

import (
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/steering"
)

// liveness tracks the time without a live slot. The node gives up its rows only after slotsGoneAfter,
// so that the restart of a worker moves no traffic.
type liveness struct {
	goneSince  time.Time // zero: there is a live slot
	gone       bool      // for longer than slotsGoneAfter, or since the start
	unattended bool      // goneSince is the time from which no thread ran
}

// observe records since when there is no live slot, or no thread that accepts on one.
func (l *liveness) observe(sockets []steering.SteeredBind, now time.Time) {
	_, live := plan.CountSlots(sockets)
	switch {
	case live > 0 && !sockets[0].Unattended:
		*l = liveness{}
	case live > 0 && !l.unattended: // also at the start, so that a restart moves no traffic
		*l = liveness{goneSince: now, unattended: true}
	case l.goneSince.IsZero():
		l.goneSince = now
	}
}

// expire reports whether the slots count as gone from now on.
func (l *liveness) expire(now time.Time) bool {
	if l.gone || l.goneSince.IsZero() || now.Sub(l.goneSince) < slotsGoneAfter {
		return false
	}
	l.gone = true
	return true
}

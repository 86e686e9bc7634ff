package node

import (
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/steering"
)

// liveness tracks how long this node has been without a live slot, that is, without listening sockets that take new
// connections. The node gives up its rows of the forwarding table only after slotsGoneAfter. A worker that restarts
// within that time therefore moves no traffic to other nodes.
type liveness struct {
	goneSince  time.Time // zero while there is a live slot
	gone       bool      // no live slot for slotsGoneAfter, or none since startup
	unattended bool      // there are live slots, but no worker thread is accepting their connections
}

// observe records when the node stopped taking new connections. That happens if no slot is live, or if no worker thread
// accepts the connections of the live slots.
func (l *liveness) observe(sockets []steering.SteeredBind, now time.Time) {
	_, live := plan.CountSlots(sockets)
	switch {
	case live > 0 && !sockets[0].Unattended:
		*l = liveness{}
	// There are live slots, but no thread accepts their connections. Give the workers slotsGoneAfter to come back. A
	// starting node gets this grace period too, so that a restart moves no traffic to other nodes.
	case live > 0 && !l.unattended:
		*l = liveness{goneSince: now, unattended: true}
	case l.goneSince.IsZero():
		l.goneSince = now
	}
}

// expire reports whether slotsGoneAfter has just run out, and sets gone if so.
func (l *liveness) expire(now time.Time) bool {
	if l.gone || l.goneSince.IsZero() || now.Sub(l.goneSince) < slotsGoneAfter {
		return false
	}
	l.gone = true
	return true
}

package node

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/cirque-lb/lb"
)

// drain is one drain of this node, a listener or a backend. Its states are drawn in
// docs/internals/upgrade.md. Owned by run.
type drain struct {
	object  string // node, listener or backend: the first part of its events
	subject string // name of the object in events

	started time.Time // in the override; another start is another drain
	since   time.Time // the same on the monotonic clock of this process
	overdue bool      // drain.timeout is over, and the workers end what is left
	empty   bool      // nothing is left

	keepsSessions bool          // the backend still gets the requests of its sticky sessions
	sessionTime   time.Duration // for how long; drain.timeout begins after it
}

func (d *drain) state() *drain     { return d }
func (d *drain) isOverdue() bool   { return d.overdue }
func (d *drain) isEmpty() bool     { return d.empty }
func (d *drain) hasSessions() bool { return d.keepsSessions }

// expire updates overdue, and reports whether it changed.
func (n *Node) expire(d *drain) bool {
	timeout := d.sessionTime + n.running.config.Drain.Timeout
	if d.overdue || n.o.Now().Sub(d.since) < timeout {
		return false
	}
	d.overdue = true
	// A previous supervisor has reported a drain that was overdue before this one started.
	if !d.empty && n.started.Sub(d.since) <= timeout {
		rest := "connections are closed"
		if d.object == "backend" {
			rest = "requests are aborted"
		}
		n.event(lb.Event{Kind: d.object + ".drain-overdue", Subject: d.subject, Reason: lb.Draining,
			Detail: fmt.Sprintf("after %s; the remaining %s", timeout, rest)})
	}
	return true
}

// setEmpty updates empty, and reports whether the last connection or request has just ended.
func (n *Node) setEmpty(d *drain, empty bool) bool {
	ended := empty && !d.empty
	d.empty = empty
	if ended {
		n.event(lb.Event{Kind: d.object + ".empty", Subject: d.subject, Reason: lb.Draining})
	}
	return ended
}

// updateDrains starts and ends drains according to the overrides, and reports whether one
// ended. starts has the start of each override.
func updateDrains[K comparable, D interface{ state() *drain }](all map[K]D, starts map[K]time.Time, start func(K, time.Time) D) (ended bool) {
	maps.DeleteFunc(all, func(key K, d D) bool {
		at, drains := starts[key]
		over := !drains || !at.Equal(d.state().started)
		ended = ended || over
		return over
	})
	for key, at := range starts {
		if _, drains := all[key]; !drains {
			all[key] = start(key, at)
		}
	}
	return ended
}

// newDrain returns a drain that may have started before a restart.
func (n *Node) newDrain(object, subject string, started time.Time) drain {
	return drain{object: object, subject: subject, started: started, since: monotonicStart(started, n.o.Now())}
}

// monotonicStart converts the saved start of an override to the monotonic clock, so that a
// change of the wall clock neither shortens nor extends a drain. A start in the future
// counts as now.
func monotonicStart(started, now time.Time) time.Time {
	return now.Add(-max(0, now.Sub(started)))
}

// drainsThat returns the keys of the drains that match; nil: none.
func drainsThat[K comparable, D any](all map[K]D, match func(D) bool) (out map[K]bool) {
	for key, d := range all {
		if match(d) {
			if out == nil {
				out = map[K]bool{}
			}
			out[key] = true
		}
	}
	return out
}

// countDrains counts, outside the loop, the remaining connections and requests of drained
// objects. tick calls it before it starts new drains, so every drain that it counts was
// already sent to the workers. It skips backends that became empty, and closed listeners.
func (n *Node) countDrains() {
	listeners, backends := maps.Clone(n.listenerDrains), maps.Clone(n.backendDrains)
	maps.DeleteFunc(listeners, func(_ string, d *listenerDrain) bool { return d.withdrawing || d.closed && d.empty })
	maps.DeleteFunc(backends, func(_ lb.BackendID, d *drain) bool { return d.empty })
	if n.counting || n.nodeDrain.done == nil && len(listeners) == 0 && len(backends) == 0 {
		return
	}
	n.counting = true
	n.group.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), tick)
		defer cancel()
		complete := len(n.o.Supervisor.AwaitState(ctx)) == 0
		n.stats.forget()
		stats := n.Stats()
		n.doUnlessStopped(func() {
			n.counting = false
			n.countNodeConnections(stats)
			if complete { // a worker without the drains may still get new connections and requests
				n.countListenerConnections(listeners, stats)
				n.countBackendRequests(backends, stats)
			}
		})
	})
}

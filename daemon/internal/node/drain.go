package node

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/terms"
)

// drain tracks the drain of this node, of a listener or of a backend. docs/internals/upgrade.md has a diagram of a
// drain's states. Owned by the loop in Node.Run.
type drain struct {
	object  string // "node", "listener" or "backend"; also the prefix of event kinds
	subject string // name of the object in events

	started time.Time // as saved in the override; a different start means a new drain
	since   time.Time // the same moment as `started`, on this process's monotonic clock
	overdue bool      // drain.timeout has passed, so the workers close the remaining connections
	cut     bool      // drain.linger has passed too, so a backend's ordinary requests are aborted
	empty   bool      // no connections or requests remain

	keepsSessions bool          // the backend still gets the requests of its sticky sessions
	sessionTime   time.Duration // how long sessions are kept; drain.timeout starts afterwards
	flows         int           // the backend's NAT flows at the last count before the deadline
}

func (d *drain) state() *drain     { return d }
func (d *drain) isOverdue() bool   { return d.overdue }
func (d *drain) isCut() bool       { return d.cut }
func (d *drain) isEmpty() bool     { return d.empty }
func (d *drain) hasSessions() bool { return d.keepsSessions }

// expire updates d.overdue, and reports whether the value changed.
func (n *Node) expire(d *drain) bool {
	rest := "connections are closed"
	if d.object == "backend" {
		rest = "tunnels and streams are closed"
	}
	return n.passDeadline(d, &d.overdue, n.running.config.Drain.Timeout, rest)
}

// passDeadline sets *passed once the drain has lasted longer than limit, and reports whether this call did so. rest says
// what then happens.
func (n *Node) passDeadline(d *drain, passed *bool, limit time.Duration, rest string) bool {
	limit += d.sessionTime
	if *passed || n.opts.Now().Sub(d.since) < limit {
		return false
	}
	*passed = true
	// If the deadline had passed when this supervisor started, the previous supervisor has already reported it.
	if !d.empty && n.started.Sub(d.since) <= limit {
		n.event(terms.Event{Kind: d.object + ".drain-overdue", Subject: d.subject, Reason: lb.Draining,
			Detail: fmt.Sprintf("after %s; the remaining %s", limit, rest)})
	}
	return true
}

// setEmpty updates d.empty, and reports whether the last connection or request has just ended.
func (n *Node) setEmpty(d *drain, empty bool) bool {
	ended := empty && !d.empty
	d.empty = empty
	if ended {
		n.event(terms.Event{Kind: d.object + ".empty", Subject: d.subject, Reason: lb.Draining})
	}
	return ended
}

// updateDrains starts and ends drains to match the overrides, and reports whether any drain ended. starts maps each
// drained object to the start time in its override.
func updateDrains[K comparable, D interface{ state() *drain }](
	all map[K]D, starts map[K]time.Time, start func(K, time.Time) D,
) (ended bool) {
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

// newDrain returns a drain with the given start time, which may be from before lbd last restarted.
func (n *Node) newDrain(object, subject string, started time.Time) drain {
	return drain{object: object, subject: subject, started: started, since: monotonicStart(started, n.opts.Now())}
}

// monotonicStart converts the saved start of an override to the monotonic clock, so that a
// change of the wall clock neither shortens nor extends a drain. A start in the future
// counts as now.
func monotonicStart(started, now time.Time) time.Time {
	return now.Add(-max(0, now.Sub(started)))
}

// drainsThat returns the keys of the matching drains, or nil if none matches.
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

// countDrains counts the remaining connections and requests of drained objects, in a separate goroutine. Empty backends
// and closed listeners are skipped.
//
// A new drain should reach the workers before it is counted. Node.tick therefore calls countDrains first, and starts
// new drains afterwards.
func (n *Node) countDrains() {
	listeners, backends := maps.Clone(n.listenerDrains), maps.Clone(n.backendDrains)
	maps.DeleteFunc(listeners, func(_ string, d *listenerDrain) bool { return d.withdrawing || d.closed && d.empty })
	maps.DeleteFunc(backends, func(_ terms.BackendID, d *drain) bool { return d.empty })
	if n.counting || n.nodeDrain.done == nil && len(listeners) == 0 && len(backends) == 0 {
		return
	}
	n.counting = true
	n.group.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), tick)
		defer cancel()
		complete := len(n.opts.Supervisor.AwaitState(ctx)) == 0
		n.stats.forget()
		stats := n.Stats()
		n.doUnlessStopped(func() {
			n.counting = false
			n.countNodeConnections(stats)
			// Trust these counts only if every worker knows about the drains. A worker that does not may still take new
			// traffic.
			if complete {
				n.countListenerConnections(listeners, stats)
				n.countBackendRequests(backends, stats)
			}
		})
	})
}

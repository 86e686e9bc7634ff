package node

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// tickBackendDrains updates the drains of backends, and reports whether anything changed.
func (n *Node) tickBackendDrains() bool {
	if len(n.overrides.Backends) == 0 && len(n.backendDrains) == 0 {
		return false
	}
	changed := n.updateBackendDrains()
	for id, d := range n.backendDrains {
		d.sessionTime = sessionTime(n.running.config, id)
		changed = n.endSessions(d) || changed
		changed = n.advance(d, n.running.config.Drain.Linger) || changed
	}
	return changed
}

// updateBackendDrains starts and ends drains of known backends according to the overrides, and reports whether any
// drain ended.
func (n *Node) updateBackendDrains() bool {
	starts := map[terms.BackendID]time.Time{}
	for id, a := range n.overrides.Backends {
		if a.Drain && (n.backendDrains[id] != nil || configures(n.running.config, id) || n.hasLeft(n.running, id)) {
			starts[id] = a.Since
		}
	}
	return updateDrains(n.backendDrains, starts, func(id terms.BackendID, started time.Time) *drain {
		d := n.newDrain("backend", id.String(), started)
		d.keepsSessions = n.opts.Now().Sub(d.since) < sessionTime(n.running.config, id)
		return &d
	})
}

// sessionTime returns how long a draining backend keeps getting the requests of its sticky sessions.
func sessionTime(c *config.Config, id terms.BackendID) time.Duration {
	if p := c.Pool(id.Pool); p != nil && p.Sticky != nil && configures(c, id) {
		return p.Sticky.DrainTimeout
	}
	return 0
}

// firstState returns the state for new workers, which start serving before the first reconciliation. The state must
// already say which draining backends keep their sticky sessions. Otherwise a worker could send a session's next
// request to another backend, and the session would move there.
func (n *Node) firstState(c *config.Config) state.State {
	f := plan.Observed{
		Config: c, Overrides: followAddresses(n.snapshot.Load().Overrides, c), Seed: n.flowSeed(),
		Canaries: n.canaries.State().Shares, SessionBackends: map[terms.BackendID]bool{},
	}
	f.Overrides.Backends = n.overridesIn(c)
	for id, a := range f.Overrides.Backends {
		f.SessionBackends[id] = a.Drain && max(0, n.opts.Now().Sub(a.Since)) < sessionTime(c, id)
	}
	f.Banned = n.snapshot.Load().banned.active
	return plan.WorkerState(f)
}

// endSessions ends the sticky sessions of a drained backend after sticky.drain_timeout. The result is true if this call
// ended the sessions.
func (n *Node) endSessions(d *drain) bool {
	if !d.keepsSessions || n.opts.Now().Sub(d.since) < d.sessionTime {
		return false
	}
	d.keepsSessions = false
	return true
}

func configures(c *config.Config, id terms.BackendID) bool {
	p := c.Pool(id.Pool)
	return p != nil && backend(p, id.Address) != nil || listsName(c, id)
}

func (n *Node) countBackendRequests(drains map[terms.BackendID]*drain, s stats.Stats) {
	left, flows := map[terms.BackendID]int{}, map[terms.BackendID]int{}
	for _, b := range s.Backends {
		left[b.ID] += b.Active
		flows[b.ID] += b.NATFlows
	}
	for id, d := range drains {
		if !d.overdue {
			d.flows = flows[id]
		}
		// Skip a drain that was ended while we were counting, and a backend that still serves its sticky sessions.
		if n.backendDrains[id] == d && !d.keepsSessions {
			n.setEmpty(d, left[id] == 0 && (d.overdue || !hasUncountedFlows(n.running.config, id)))
		}
	}
}

// abortedFlows returns how many NAT flows each overdue drain had at its last count before the deadline.
func (n *Node) abortedFlows() map[terms.BackendID]int {
	all := map[terms.BackendID]int{}
	for id, d := range n.backendDrains {
		if d.overdue && d.flows > 0 {
			all[id] = d.flows
		}
	}
	return all
}

// hasUncountedFlows reports whether a backend belongs to an L4 service whose backends reply directly to clients. Nodes
// do not count such flows, so the drain is complete only after drain.timeout.
func hasUncountedFlows(c *config.Config, id terms.BackendID) bool {
	return slices.ContainsFunc(c.Services, func(s *config.Service) bool {
		return s.Pool == id.Pool && !s.IsNAT()
	}) && configures(c, id)
}

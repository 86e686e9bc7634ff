package node

import (
	"maps"
	"slices"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// A backend that asks for a drain through its check gets the same override as from an operator, but only on this node
// and only for as long as it asks. Sessions, deadlines and the return to service thus need no code of their own.

// withSelfDrains adds the drains that backends have asked for. Called by the loop in Node.Run.
//
// It ignores the requests in a pool that would have no usable backend left. For example, after a release that lacks the
// check's path, all backends respond with 404, although they serve.
func (n *Node) withSelfDrains(overrides map[terms.BackendID]state.Admin) map[terms.BackendID]state.Admin {
	if n.opts.Monitor == nil {
		return overrides
	}
	asking := n.opts.Monitor.AskingToDrain()
	if len(asking) == 0 {
		return overrides
	}
	all, pools := map[terms.BackendID]state.Admin{}, map[string]bool{}
	maps.Copy(all, overrides)
	for _, id := range asking {
		a := all[id]
		if a.Drain || a.Disable {
			continue
		}
		a.Drain, a.ByCheck, a.Since = true, true, n.opts.Now()
		if before := n.overrides.Backends[id]; before.Drain {
			a.Since = before.Since
		}
		all[id], pools[id.Pool] = a, true
	}
	then := state.State{Admin: all}
	then.Health, then.Up = n.opts.Monitor.Results()
	serves := func(b state.Backend) bool { return b.HasPassed() && !b.Verdict().IsExcluded() }
	for name := range pools {
		p := n.running.config.Pool(name)
		pools[name] = p != nil && slices.ContainsFunc(then.BackendsOf(p), serves)
	}
	maps.DeleteFunc(all, func(id terms.BackendID, a state.Admin) bool { return !a.ByCheck || !pools[id.Pool] })
	for id, a := range overrides {
		if !all[id].ByCheck {
			all[id] = a
		}
	}
	return all
}

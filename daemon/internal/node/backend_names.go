package node

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// If a backend is configured by host name, its override is saved and shared under that name. Each node resolves the
// name itself, and applies the override to the resulting addresses. For example, a drain of app.example.com:80 stays in
// force when the name moves to a new address.

// overridesInForce returns the overrides of backends by address. Called by the loop in Node.Run.
func (n *Node) overridesInForce() map[terms.BackendID]state.Admin {
	saved, configs := n.backends.State().Backends, []*config.Config{n.running.config}
	if then := n.upcoming; then != nil {
		saved, _ = n.savedOverridesAfter(*then)
		configs = append(configs, then.config)
	}
	all := byAddress(saved, configs...)
	return resolveOverrides(all, n.removals.recent.named(all, n.running.config))
}

func (n *Node) overridesIn(c *config.Config) map[terms.BackendID]state.Admin {
	return byAddress(n.backends.State().Backends, c)
}

func (n *Node) overridesAfter(then running) map[terms.BackendID]state.Admin {
	saved, _ := n.savedOverridesAfter(then)
	return byAddress(saved, then.config)
}

// savedOverridesAfter returns the overrides that outlast the switch to a configuration, and reports whether any does not.
func (n *Node) savedOverridesAfter(then running) (_ map[terms.BackendID]state.Admin, anyEnds bool) {
	if then.trial != nil { // see followBackendOverrides
		return n.backends.State().Backends, false
	}
	return n.backends.State().After(then.knownBackends(), n.booted.Node.Name)
}

// byAddress returns the overrides in saved, keyed by address. An override for a host name is replaced by one override
// for each address to which the name resolves in configs. A name without addresses keeps its entry.
func byAddress(saved map[terms.BackendID]state.Admin, configs ...*config.Config) map[terms.BackendID]state.Admin {
	if len(saved) == 0 {
		return saved
	}
	names := map[terms.BackendID]terms.BackendID{}
	for _, c := range configs {
		for id, name := range namedBackends(c) {
			if _, ok := saved[name]; ok {
				names[id] = name
			}
		}
	}
	return resolveOverrides(saved, names)
}

// resolveOverrides returns a copy of saved in which the override of each host name in names has moved to its addresses.
func resolveOverrides(saved map[terms.BackendID]state.Admin, names map[terms.BackendID]terms.BackendID) map[terms.BackendID]state.Admin {
	all := maps.Clone(saved)
	for id, name := range names {
		a, byName := saved[id], saved[name]
		if byName.Drain && !a.Drain {
			a.Drain, a.Since = true, byName.Since
		}
		a.Disable, a.Weight = a.Disable || byName.Disable, cmp.Or(a.Weight, byName.Weight)
		all[id] = a
		delete(all, name)
	}
	return all
}

// namedBackends returns the host name from which each backend's address was resolved. For example, it maps the backend
// 10.0.0.1:80 to the backend app.example.com:80 of the same pool. c may be nil.
func namedBackends(c *config.Config) map[terms.BackendID]terms.BackendID {
	if c == nil {
		return nil
	}
	names := map[terms.BackendID]terms.BackendID{}
	for _, p := range c.Pools {
		if p.Names == nil {
			continue
		}
		for _, b := range p.Backends {
			if b.Name != "" {
				names[b.ID(p.Name)] = terms.BackendID{Pool: p.Name, Address: b.Name}
			}
		}
	}
	return names
}

// listsName reports whether id.Address is a host name that the backend's pool lists.
func listsName(c *config.Config, id terms.BackendID) bool {
	p := c.Pool(id.Pool)
	return p != nil && slices.Contains(p.Names, id.Address)
}

// overrideUpcoming sends the workers the overrides for a configuration in advance. Otherwise a drained backend could briefly
// get traffic at a new address of its host name, or a rollback could briefly find its only backend still drained.
// Call the returned function once the configuration has been applied or rejected.
func (n *Node) overrideUpcoming(ctx context.Context, then running) (done func()) {
	saved, anyEnds := n.savedOverridesAfter(then)
	if !anyEnds && (len(saved) == 0 || len(namedBackends(then.config)) == 0) {
		return func() {}
	}
	n.doUnlessStopped(func() { n.upcoming = &then })
	if n.Turn() == nil {
		_ = n.awaitOverrides(ctx) // ignore a timeout, because the coming update also waits for slow workers
	}
	return func() { n.doUnlessStopped(func() { n.upcoming = nil }) }
}

// checkOverriddenByName rejects a command that tries to cancel an override for a single address, when the override was
// set on a host name. For example, a drain of app.example.com:80 cannot be ended for only one of that name's addresses.
func (n *Node) checkOverriddenByName(c *config.Config, id terms.BackendID, cancels bool) error {
	if name, ok := namedBackends(c)[id]; ok && cancels && n.backends.State().Has(name) && !n.backends.State().Has(id) {
		return fail(Conflict, "repeat the command with "+name.String(), "backend %s has an override that was set on its host name", id)
	}
	return nil
}

// withNames returns the configuration with backend host names as the operator wrote them, instead of the resolved
// addresses.
func (r running) withNames() *config.Config {
	if r.config == r.listed {
		return r.config
	}
	c := *r.config
	c.Pools = slices.Clone(c.Pools)
	for i, p := range c.Pools {
		if p.Names != nil {
			named := *r.listed.Pools[i]
			found := slices.DeleteFunc(slices.Clone(p.Backends), func(b *config.Backend) bool { return !b.Found })
			named.Backends, c.Pools[i] = slices.Concat(named.Backends, found), &named
		}
	}
	return &c
}

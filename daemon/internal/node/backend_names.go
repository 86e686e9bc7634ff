package node

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
)

// An override of a backend with a host name is saved and shared under that name. Each node applies it to the addresses
// that the name has there, so it outlasts a change of the address.

// overridesInForce returns the overrides of backends by address. Called by run.
func (n *Node) overridesInForce() map[lb.BackendID]state.Admin {
	return byAddress(n.backends.State().Backends, n.running.config, n.upcoming)
}

// byAddress moves the overrides of names to their addresses in the configurations, if they have any.
func byAddress(saved map[lb.BackendID]state.Admin, configs ...*config.Config) map[lb.BackendID]state.Admin {
	if len(saved) == 0 {
		return saved
	}
	all := maps.Clone(saved)
	for _, c := range configs {
		for id, name := range namedBackends(c) {
			byName, ok := saved[name]
			if !ok {
				continue
			}
			a := saved[id]
			if byName.Drain && !a.Drain {
				a.Drain, a.Since = true, byName.Since
			}
			a.Disable, a.Weight = a.Disable || byName.Disable, cmp.Or(a.Weight, byName.Weight)
			all[id] = a
			delete(all, name)
		}
	}
	return all
}

// namedBackends returns the name of each backend that has one. c may be nil.
func namedBackends(c *config.Config) map[lb.BackendID]lb.BackendID {
	if c == nil {
		return nil
	}
	names := map[lb.BackendID]lb.BackendID{}
	for _, p := range c.Pools {
		if p.Names == nil {
			continue
		}
		for _, b := range p.Backends {
			if b.Name != "" {
				names[b.ID(p.Name)] = lb.BackendID{Pool: p.Name, Address: b.Name}
			}
		}
	}
	return names
}

// listsName reports whether the address of id is a host name in its pool.
func listsName(c *config.Config, id lb.BackendID) bool {
	p := c.Pool(id.Pool)
	return p != nil && slices.Contains(p.Names, id.Address)
}

// overrideUpcoming sends the overrides for the new addresses of names to the workers, before these get the addresses.
// Call done when the update has succeeded or failed.
func (n *Node) overrideUpcoming(ctx context.Context, c *config.Config) (done func()) {
	if len(n.backends.State().Backends) == 0 || len(namedBackends(c)) == 0 {
		return func() {}
	}
	n.doUnlessStopped(func() { n.upcoming = c })
	if n.Turn() == nil {
		_ = n.awaitOverrides(ctx) // a worker that is late also delays the update
	}
	return func() { n.doUnlessStopped(func() { n.upcoming = nil }) }
}

// checkOverriddenByName rejects a command that would cancel the override of a name for only one of its addresses.
func (n *Node) checkOverriddenByName(c *config.Config, id lb.BackendID, cancels bool) error {
	if name, ok := namedBackends(c)[id]; ok && cancels && n.backends.State().Has(name) && !n.backends.State().Has(id) {
		return fail(Conflict, "repeat the command with "+name.String(), "backend %s has the override of its name", id)
	}
	return nil
}

// withNames returns the configuration with the names of the document in place of their addresses.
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

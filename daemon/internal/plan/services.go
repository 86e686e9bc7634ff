package plan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// services returns each L4 service with its backends, in the form that the fast path needs.
func services(f Observed) []steering.SteeredService {
	var all []steering.SteeredService
	for _, s := range f.Config.Services {
		p := f.Config.Pool(s.Pool)
		if p == nil || IsLocal(s.Bind.Addr(), f.Addresses) {
			continue
		}
		all = append(all, steering.SteeredService{
			Name: s.Name, VIP: steering.VIP{Addr: s.Bind.Addr(), Port: s.Bind.Port(), Protocol: s.Transport()},
			LastPort: s.Bind.LastPort(), Forward: s.Forward, ByClient: s.Affinity == "client", AffinityTimeout: s.AffinityTimeout,
			IdleTimeout: s.Idle(), ExchangeTimeout: s.ExchangeTimeout(), Backends: reachableBackends(f, s, p),
		})
	}
	addLeavingBackends(all, f.LeavingBackends)
	return all
}

// addLeavingBackends adds the backends that only finish their flows, as far as the fast path has room for them.
func addLeavingBackends(all []steering.SteeredService, leaving map[string][]steering.SteeredBackend) {
	room := steering.MaxServiceBackends - countBackends(all)
	for i := range all {
		s := &all[i]
		for _, b := range leaving[s.Name] {
			isSame := func(o steering.SteeredBackend) bool { return o.Address == b.Address && o.Port == b.Port }
			if room > 0 && b.Address.Is4() == s.VIP.Addr.Unmap().Is4() && !slices.ContainsFunc(s.Backends, isSame) {
				s.Backends = append(s.Backends, steering.SteeredBackend{ID: b.ID, Address: b.Address, Port: b.Port, KeepsFlows: true})
				room--
			}
		}
	}
}

// serviceBackends divides a service's flows among the backends of its pool. Backups get no share while enough other
// backends take new flows.
func serviceBackends(f Observed, s *config.Service, p *config.Pool, reachable func(*config.Backend) bool) []steering.SteeredBackend {
	health, overrides := f.Health, f.backendOverrides()
	observed := state.State{Health: health, Up: f.Up, Rechecks: f.Rechecks, Admin: overrides}
	policy, facts := state.Policy{Panic: float64(p.Panic), HasCheck: p.Check != nil}, observed.BackendsOf(p)
	selection := state.Select(policy, facts)
	var main, backup []steering.SteeredBackend
	for i, b := range p.Backends {
		at, err := netip.ParseAddrPort(b.Address)
		if err != nil {
			continue // skip a discovered Unix socket, which a service cannot use
		}
		if s.IsNAT() && untranslatable(f, s, at.Addr()) != "" {
			continue
		}
		id := b.ID(p.Name)
		override := overrides[id]
		verdict, replies := selection.Verdicts[i], f.Disputes.Replying[steering.PathID(s.Name, b.Address)]
		// A backend does not yield after a refusal alone, because that would move the clients that have an affinity to it.
		yields := verdict == state.Unchecked || verdict == state.Busy && !replies
		up := selection.IgnoresHealth && !b.Backup || health[id] != terms.Down || replies
		keeps := up && reachable(b)
		// Keep open TCP flows unless the check is configured to close them. A server that fails its check or refuses
		// new connections may still serve the open ones.
		if s.Transport() == terms.TCP {
			// A disputed backend keeps its flows. It is up for all other nodes, so the fault must lie with this node.
			keeps = up || !p.Check.ClosesDown() || f.Disputes.Backends[id]
		}
		one := steering.SteeredBackend{
			ID: id, Address: at.Addr().Unmap(), Weight: override.WeightOr(b.Weight),
			TakesNew: up && reachable(b) && !verdict.IsExcluded() && !yields, KeepsFlows: keeps && !override.EndsStreams(),
			KeepsClients: up && reachable(b) && verdict == state.ZeroWeight && s.Affinity == "client",
		}
		if s.IsNAT() && !s.Bind.IsRange() {
			one.Port = at.Port()
		}
		if b.Backup {
			backup = append(backup, one)
		} else {
			main = append(main, one)
		}
	}
	if len(backup) > 0 && selection.TooFewUp && backupsJoin(f, p, policy, facts) {
		return merge(append(main, backup...))
	}
	return merge(withBackups(main, backup))
}

// withBackups returns the main backends and the backups, with the weights of the idle group set to 0. Normally the
// backups are idle. The main backends are idle instead if none of them takes new flows and some backup does.
func withBackups(main, backup []steering.SteeredBackend) []steering.SteeredBackend {
	takes := func(b steering.SteeredBackend) bool { return b.TakesNew }
	idle := backup
	if !slices.ContainsFunc(main, takes) && slices.ContainsFunc(backup, takes) {
		idle = main
	}
	for i := range idle {
		idle[i].Weight, idle[i].TakesNew = 0, false
	}
	return append(main, backup...)
}

// backupsJoin reports whether backups should serve alongside the main backends, because too few main backends are up. A
// backend that is down only for this node counts as up, because that backend still serves the other nodes.
func backupsJoin(f Observed, p *config.Pool, policy state.Policy, facts []state.Backend) bool {
	facts = slices.Clone(facts)
	for i, b := range p.Backends {
		if f.Disputes.Backends[b.ID(p.Name)] {
			facts[i].Health = terms.Up
		}
	}
	// Select lists backups last, so both groups serve if the first entry is a main backend and the last is a backup.
	selected := state.Select(policy, facts).Selected
	return len(selected) > 1 && !facts[selected[0]].Backup && facts[selected[len(selected)-1]].Backup
}

// merge combines backends with the same address and target port, and adds up their weights. For example, 10.0.0.1:80
// and 10.0.0.1:81 become one backend if packets keep the service's port.
func merge(all []steering.SteeredBackend) []steering.SteeredBackend {
	slices.SortStableFunc(all, func(a, b steering.SteeredBackend) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Port, b.Port), cmp.Compare(a.ID.Address, b.ID.Address))
	})
	out := all[:0]
	for _, b := range all {
		if n := len(out); n > 0 && out[n-1].Address == b.Address && out[n-1].Port == b.Port {
			one := &out[n-1]
			one.Weight, one.TakesNew, one.KeepsFlows = one.Weight+b.Weight, one.TakesNew || b.TakesNew, one.KeepsFlows || b.KeepsFlows
			one.KeepsClients = one.KeepsClients || b.KeepsClients
			continue
		}
		out = append(out, b)
	}
	return out
}

// onlyServices reports whether this node serves only L4 services, without workers.
func onlyServices(f Observed) bool {
	return len(f.Config.Listeners) == 0 && len(f.Config.Services) > 0 && f.forwards()
}

// forwards reports whether an interface has the XDP program, which services need.
func (f *Observed) forwards() bool {
	return f.Fastpath == "native" || f.Fastpath == "generic" || f.PartlyAttached
}

func serviceNotes(f Observed) (notes []string) {
	for _, s := range f.Config.Services {
		switch {
		case IsLocal(s.Bind.Addr(), f.Addresses):
			notes = append(notes,
				fmt.Sprintf("service %s: %s is an address of this node, not a VIP, so no packets are forwarded", s.Name, s.Bind))
		case s.IsNAT() && f.forwards():
			notes = append(notes, natNotes(f, s)...)
		}
	}
	return notes
}

// fragments returns the VIPs at which a listener or service has this value for `fragments`.
func fragments(f Observed, value config.Fragments) (vips []netip.Addr) {
	take := func(bind netip.Addr, what config.Fragments) {
		a := bind.Unmap()
		if what == value && !IsLocal(a, f.Addresses) && !slices.Contains(vips, a) {
			vips = append(vips, a)
		}
	}
	for _, l := range f.Config.Listeners {
		take(l.Bind.Addr(), l.Fragments)
	}
	for _, s := range f.Config.Services {
		take(s.Bind.Addr(), s.Fragments)
	}
	return vips
}

// protect returns the blocked and exempt networks, and the limits per source.
func protect(p config.ProtectSettings, banned, allowed []netip.Prefix) ([]steering.SteeredSource, steering.SourceLimits) {
	var sources []steering.SteeredSource
	blocks, _ := p.Blocks()
	for _, prefix := range slices.Concat(blocks, banned) {
		sources = append(sources, steering.SteeredSource{Prefix: prefix, Blocked: true})
	}
	for _, prefix := range allowed {
		sources = append(sources, steering.SteeredSource{Prefix: prefix, Exempt: true})
	}
	return sources, steering.SourceLimits{Packets: p.PacketsPerSecond, SYNs: p.SYNsPerSecond, IPv6Prefix: p.IPv6Prefix}
}

// protectedBinds returns the listening addresses to which protect applies, or nil if protect limits no source. The
// address on which other nodes connect is exempt.
func protectedBinds(f Observed) (binds []netip.AddrPort) {
	for _, b := range f.Sockets {
		if c := f.Config; (c.Protect.LimitsSources() || len(f.Banned) > 0) && (c.Cluster == nil || b.Bind != c.Cluster.CacheBind()) {
			binds = append(binds, b.Bind)
		}
	}
	return binds
}

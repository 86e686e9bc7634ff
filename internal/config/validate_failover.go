package config

import (
	"iter"
	"slices"
)

// Hashes reports whether the balancer of the pool selects by the key in Hash.
func (p *Pool) Hashes() bool { return p.Balance == "maglev" || p.Balance == "ring_hash" }

// OneAtATime reports whether only one backend of the pool may have connections.
func (p *Pool) OneAtATime() bool { return p.Balance == "first" }

// AwaitsCheck reports whether a new backend must pass its health check before it gets traffic. That matters where it
// could have the wrong role, such as a replica in a pool meant for the primary database.
func (p *Pool) AwaitsCheck() bool { return p.Check != nil && (p.OneAtATime() || p.Check.Role() != "") }

// KeepsPrimary reports whether the current backend stays in use as long as it passes the check and accepts writes,
// regardless of its position in the list.
func (p *Pool) KeepsPrimary() bool {
	return p.OneAtATime() && p.Check != nil && p.Check.IsDatabase() && p.Check.Role() != Replica
}

// IsDatabase reports whether the check uses the protocol of a database.
func (c *Check) IsDatabase() bool { return c.MySQL != nil || c.Postgres != nil || c.Redis != nil }

// Role returns the role that the check requires, or "" if it accepts any. c may be nil.
func (c *Check) Role() (role DatabaseRole) {
	switch {
	case c == nil:
	case c.MySQL != nil:
		role = c.MySQL.Role
	case c.Postgres != nil:
		role = c.Postgres.Role
	case c.Redis != nil:
		role = c.Redis.Role
	}
	if role != Primary && role != Replica {
		return ""
	}
	return role
}

// ClosesDown reports whether a backend that is down loses its connections. c may be nil.
func (c *Check) ClosesDown() bool { return c != nil && c.Down == "close" }

// singleWriter rejects the settings that would send some requests to a second backend of a pool with balance: first, or
// to a backend with the wrong role.
func (v *validator) singleWriter(p *Pool) {
	if !p.OneAtATime() {
		if p.Panic > 0 && p.AwaitsCheck() {
			v.errorf(&p.Panic, CodeFailover, "leave panic out; a pool of replicas can have the primary as its fallback",
				"the check of pool %q requires a role, but panic sends requests to backends with the wrong role", p.Name)
		}
		return
	}
	reject := func(isSet bool, at any, hint, why string) {
		if isSet {
			v.errorf(at, CodeFailover, hint, "balance: first uses one backend at a time, but %s", why)
		}
	}
	reject(p.Outlier.MaxEjected == 1, &p.Outlier, "use a check instead", "each worker process would eject backends on its own")
	reject(p.Panic > 0, &p.Panic, "leave panic out", "panic sends requests to several backends")
	reject(p.SlowStart > 0, &p.SlowStart, "leave slow_start out", "slow_start shares the requests between several backends")
	reject(p.Sticky != nil, &p.Sticky, "leave sticky out", "sticky keeps clients on the previous backend")
	reject(p.Register != nil, &p.Register, "list the backends, in the order of failover", "registered backends have no order")
	reject(p.Fallback != "", &p.Fallback, "list its backends here, as backups", "a fallback keeps its connections when this pool recovers")
}

// maxFallbacks is the maximum length of a pool's chain of fallbacks. The pool itself does not count.
const maxFallbacks = 8

// withFallbacks iterates over a pool, if it exists, and the chain of its fallbacks. It terminates even if the chain is
// a cycle.
func (v *validator) withFallbacks(name string) iter.Seq[*Pool] {
	return func(yield func(*Pool) bool) {
		for p, depth := v.poolOf[name], 0; p != nil && depth <= maxFallbacks && yield(p); depth++ {
			p = v.poolOf[p.Fallback]
		}
	}
}

// fallbacks checks that each chain of fallbacks ends.
func (v *validator) fallbacks() {
	for _, p := range v.config.Pools {
		if p.Fallback != "" && v.poolOf[p.Fallback] == nil {
			v.errorf(&p.Fallback, CodeFailover, hintForValue("routes.*.pool", p.Fallback, nearest(p.Fallback, keys(v.poolOf))),
				"the fallback of pool %q is %q, which does not exist", p.Name, p.Fallback)
		}
		chain := []*Pool{p}
		for next := p; next.Fallback != "" && v.poolOf[next.Fallback] != nil; {
			next = v.poolOf[next.Fallback]
			if slices.Contains(chain, next) || len(chain) > maxFallbacks {
				v.errorf(&p.Fallback, CodeFailover, "remove the fallback of the last pool",
					"the fallbacks of pool %q form a cycle, or a chain of more than %d", p.Name, maxFallbacks)
				break
			}
			chain = append(chain, next)
		}
	}
}

// serviceFailover rejects `balance: first` and `fallback` in an L4 service's pool. Only the proxy supports them.
func (v *validator) serviceFailover(s *Service, p *Pool) {
	if p.OneAtATime() {
		v.errorf(&s.Pool, CodeServicePool, "use a listener with protocol: tcp",
			"service %q cannot close the connections to a previous backend, as balance: first%s requires", s.Name, inPool(p.Name))
	}
	if p.Fallback != "" {
		v.errorf(&s.Pool, CodeServicePool, "list its backends in the pool, as backups",
			"service %q cannot use the fallback of pool %q", s.Name, p.Name)
	}
}

// noteFailover warns about settings that will not fail over in the way that the operator probably expects.
func (v *validator) noteFailover(p *Pool) {
	backups := 0
	for _, b := range p.Backends {
		backups += count(b.Backup)
	}
	switch {
	case p.OneAtATime() && p.Check == nil:
		v.note(&p.Balance, "add a check", "without a check, pool %q keeps using its first backend when that fails", p.Name)
	case p.Fallback != "" && p.Check == nil && p.Outlier.MaxEjected < 1 && p.ListsAllBackends() && len(p.Backends) > 0:
		v.note(&p.Fallback, "add a check",
			"without a check, pool %q uses its fallback if its backends refuse connections, but not if they hang or send errors", p.Name)
	case backups > 0 && len(p.Backends) == backups+1 && v.has(&p.Outlier) && p.Outlier.MaxEjected > 0 &&
		p.Outlier.MaxEjected < 1 && !p.OneAtATime():
		v.note(&p.Outlier, "add max_ejected: 100%",
			"pool %q has no other backend to compare with, so errors do not move its requests to a backup", p.Name)
	case backups > 1 && len(p.Backends) == backups+1 && !v.has(&p.Balance):
		v.note(&p.Backends, "write balance: first to use one at a time, or balance: ewma",
			"the %d backups of pool %q all get requests when its backend fails", backups, p.Name)
	}
}

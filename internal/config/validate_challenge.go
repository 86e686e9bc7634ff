package config

import "slices"

// HasChallenge reports whether a listener or a route has the filter `challenge`. It is false if Options.Filters was nil.
func (c *Config) HasChallenge() bool {
	for f := range c.allFilters {
		if f.role.Has(Challenges) {
			return true
		}
	}
	return false
}

// HasQueue reports whether an overload makes requests wait in lbd, instead of inside the backends.
func (p *Pool) HasQueue() bool {
	c := &p.Connections
	return (c.Adaptive || c.Requests > 0 || !c.DefaultPerBackend) && c.Wait > 0
}

// challenges checks that each challenge has a queue to act on, or else an exemption.
func (v *validator) challenges() {
	if !v.config.HasChallenge() {
		return
	}
	const addLimit = "set `connections: { adaptive: true }` or a fixed limit in the pool, with a wait above 0"
	for f := range v.config.allFilters {
		if f.role.Has(AlwaysChallenges) && f.Unless == nil {
			v.errorNode(f.place, CodeFilter, "add `unless: { client: { file: search-engines.txt } }` beside it, or `unless: []` to exempt nobody",
				"with always, %s would lock search engines out", f.Name)
		}
	}
	needsQueue := func(f FilterSpec) bool { return f.role.Has(Challenges) && !f.role.Has(AlwaysChallenges) }
	for _, l := range v.config.Listeners {
		if at := slices.IndexFunc(l.Filters, needsQueue); at >= 0 && !slices.ContainsFunc(v.config.Pools, (*Pool).HasQueue) {
			v.errorNode(l.Filters[at].place, CodeFilter, addLimit, "no pool has a queue, so %s would see no overload", l.Filters[at].Name)
		}
	}
	hasQueue := map[string]bool{}
	for _, p := range v.config.Pools {
		hasQueue[p.Name] = p.HasQueue()
	}
	for _, r := range v.config.Routes {
		at := slices.IndexFunc(r.Filters, func(f FilterSpec) bool { return f.role.Has(Challenges) })
		if at < 0 {
			continue
		}
		f, pools := r.Filters[at], []string{r.Pool}
		for _, ref := range r.Split {
			pools = append(pools, ref.Pool)
		}
		if !r.HasPool() {
			v.errorNode(f.place, CodeFilter, "remove it", "%s protects a pool, and this route names none", f.Name)
		}
		for _, name := range pools {
			if has, exists := hasQueue[name]; exists && !has && needsQueue(f) {
				v.errorNode(f.place, CodeFilter, addLimit, "pool %s has no queue, so %s would see no overload", name, f.Name)
			}
		}
	}
}

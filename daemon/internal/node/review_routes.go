package node

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// lostRoutes returns a fatal note if a change keeps an HTTP listener but removes all routes, as a truncated file would.
func lostRoutes(before, after *config.Config) config.Errors {
	if before == nil || len(before.Routes) == 0 || len(after.Routes) > 0 {
		return nil
	}
	for _, l := range after.Listeners {
		if l.Protocol.HasRoutes() {
			return config.Errors{config.FatalNote("", "check that the file is complete", "no route is left for listener %s", l.Name)}
		}
	}
	return nil
}

// deadEnds detects an edit that redirects working traffic to pools without a usable backend, and returns those pools. A
// new route has no traffic yet, so it may start with an empty pool. The argument `listed` is the new configuration
// without discovered backends.
func deadEnds(before, after poolView, listed *config.Config) (names []string) {
	dead := map[string]bool{}
	for pools := range after.config.Destinations {
		// Skip pools that had a usable backend before the edit. If they have lost it, lostPools reports them.
		if slices.ContainsFunc(pools, after.serves) || slices.ContainsFunc(pools, before.serves) {
			continue
		}
		for _, name := range pools {
			// A pool that uses discovery does not count as dead, because a new source may not have responded yet.
			dead[name] = len(listed.Pool(name).Sources()) == 0
		}
	}
	if len(dead) == 0 {
		return nil
	}
	previous := poolsBySender(before.config)
	for from, pools := range poolsBySender(after.config) {
		if slices.ContainsFunc(previous[from], before.serves) &&
			!slices.ContainsFunc(pools, func(name string) bool { return !dead[name] }) {
			names = append(names, pools...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// A sender identifies a route, a listener or a service across an edit.
type sender struct{ kind, name string }

// poolsBySender returns the pools to which each route, listener and service sends traffic. A route appears under both
// its name and its match conditions, because an edit may change either.
func poolsBySender(c *config.Config) map[sender][]string {
	all := map[sender][]string{}
	// Go backwards, so that the first of two equal routes overwrites the second. The first one gets the requests.
	for _, r := range slices.Backward(c.Routes) {
		var pools []string
		if r.Pool != "" {
			pools = append(pools, r.Pool)
		}
		for _, s := range r.Split {
			if s.Weight > 0 {
				pools = append(pools, s.Pool)
			}
		}
		all[sender{"match", config.MatchKey(r.Match)}] = pools
		if r.Name != "" {
			all[sender{"route", r.Name}] = pools
		}
	}
	for _, l := range c.Listeners {
		all[sender{"listener", l.Name}] = []string{l.Pool}
		for _, pools := range []map[string]string{l.ServerNames, l.Passthrough} {
			for name, pool := range pools {
				all[sender{"listener", l.Name + " " + name}] = []string{pool}
			}
		}
	}
	for _, s := range c.Services {
		all[sender{"service", s.Name}] = []string{s.Pool}
	}
	return all
}

package bypass

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/l7"
)

// index finds the routes that are relevant to a guard. Without it, comparing 10 000 routes with each other would take
// 50 million steps.
type index struct {
	listeners  []*config.Listener // the listeners that have routes
	forwarding map[place][]*route.Rule
	rewriting  map[place][]*route.Rule // routes that have a rewrite filter, by pool and host
	hosts      map[string][]string     // up to maxHosts hosts for each pool
	hasFolders bool

	indexed    map[*config.Listener]bool // listeners whose route table has been built
	rewriters  map[*config.FilterSpec]l7.Filter
	checks     map[*config.FilterSpec]check
	conditions map[*config.FilterSpec]*route.Condition
	sampled    map[string][]string // cached sample paths, by path condition
}

// place is the key under which routes are indexed: a pool, a host and the first segment of a path.
type place struct{ pool, host, segment string }

// These special values can appear in the fields of a place.
const (
	several = "*" // the key for routes that are not tied to one value, such as a route with a host pattern
	every   = ""  // all routes
)

func (s *search) indexRoutes() {
	s.index = index{forwarding: map[place][]*route.Rule{}, rewriting: map[place][]*route.Rule{}, hosts: map[string][]string{},
		indexed: map[*config.Listener]bool{}, rewriters: map[*config.FilterSpec]l7.Filter{}, sampled: map[string][]string{},
		checks: map[*config.FilterSpec]check{}, conditions: map[*config.FilterSpec]*route.Condition{}}
	for _, l := range s.config.Listeners {
		if l.Protocol.HasRoutes() {
			s.listeners = append(s.listeners, l)
		}
	}
	for _, r := range s.router.Rules {
		pools, m := poolsOf(r.Config), &r.Config.Match
		if len(pools) == 0 {
			continue
		}
		s.hasFolders = s.hasFolders || r.Config.Files != nil
		for _, pool := range append(pools, every) {
			for _, host := range append(hostKeys(m), every) {
				for _, segment := range append(segmentKeys(m), every) {
					at := place{pool, host, segment}
					s.forwarding[at] = append(s.forwarding[at], r)
				}
				if at := (place{pool: pool, host: host}); slices.ContainsFunc(r.Config.Filters, isRewrite) {
					s.rewriting[at] = append(s.rewriting[at], r)
				}
			}
			if known := s.hosts[pool]; len(m.Host) > 0 && len(known) < maxHosts && !slices.Contains(known, m.Host[0]) {
				s.hosts[pool] = append(known, m.Host[0])
			}
		}
	}
}

func hostKeys(m *config.Match) []string {
	if len(m.Host) == 0 || slices.ContainsFunc(m.Host, isHostPattern) {
		return []string{several}
	}
	return slices.Clip(m.Host)
}

// firstSegment extracts the first path segment from a prefix, an exact path, or a pattern that begins with a literal
// segment.
var firstSegment = regexp.MustCompile(`^(?:=?/([^/%]+)(?:/.*)?|~\^/([\w-]+)(?:\(/\|\$\)|/(?:[^|?*{][^|]*)?))$`)

func segmentKeys(m *config.Match) (keys []string) {
	for _, path := range m.Paths() {
		found := firstSegment.FindStringSubmatch(path)
		if found == nil {
			return []string{several}
		}
		keys = append(keys, found[1]+found[2])
	}
	return slices.Compact(keys)
}

// overlapping returns the routes that come before g and may forward requests that g is meant to stop.
func (s *search) overlapping(g *guard) (all []*route.Rule) {
	widen := func(keys []string) []string {
		if keys[0] == several {
			return []string{every}
		}
		return append(keys, several)
	}
	segments := widen(segmentKeys(g.match))
	for _, pool := range g.poolKeys() {
		for _, host := range widen(hostKeys(g.match)) {
			for _, segment := range segments {
				rules := s.forwarding[place{pool, host, segment}]
				before, _ := slices.BinarySearchFunc(rules, g.position, func(r *route.Rule, at int) int { return r.Position - at })
				all = append(all, rules[:before]...)
			}
		}
	}
	s.steps -= len(all)
	slices.SortFunc(all, func(a, b *route.Rule) int { return a.Position - b.Position })
	return slices.Compact(all)
}

// rewritingFor returns the routes with a rewrite that may lead to the backends of a guard.
func (s *search) rewritingFor(g *guard, host string) (all []*route.Rule) {
	hosts := []string{every}
	if g.kind == refuses { // a rejecting route has no pool, so search by host instead
		hosts = []string{host, several}
	}
	for _, pool := range g.poolKeys() {
		for _, host := range hosts {
			all = append(all, s.rewriting[place{pool: pool, host: host}]...)
		}
	}
	s.steps -= len(all)
	return all
}

func (g *guard) poolKeys() []string {
	if g.kind == refuses || g.route == nil || g.route.Files != nil {
		return []string{every}
	}
	return slices.Clip(g.pools)
}

// servesAnyHost reports whether one of r's pools is also used by a route that is not limited to specific hosts.
func (s *search) servesAnyHost(r *config.Route) bool {
	return slices.ContainsFunc(poolsOf(r), func(pool string) bool { return len(s.forwarding[place{pool, several, every}]) > 0 })
}

// hostsFor returns the host names with which to test a guard. If the guard lists hosts, hostsFor uses those. Otherwise
// it uses unknownHost, and the hosts of the routes that lead to the guard's backends.
func (s *search) hostsFor(g *guard) (names []string) {
	hosts := g.match.Host
	if len(hosts) == 0 {
		hosts = append([]string{unknownHost}, s.hosts[g.poolKeys()[0]]...)
	}
	for _, host := range hosts[:min(len(hosts), maxHosts)] {
		names = append(names, sampleHost(host))
	}
	return names
}

func isHostPattern(host string) bool { return strings.ContainsAny(host, "*~") }

package l7

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/h1"
)

// Route is a route of a configuration, with its filters and pools.
type Route struct {
	Config *config.Route
	Name   string // "route:LINE" or "route:FILE:LINE" in logs and metrics

	match          matcher
	appliedFilters []appliedFilter // as in the configuration
	rewritesPath   bool            // a rewrite filter changes the path
	chain          chain
	filterKeys     []filterKey // of the filters in chain that another configuration can reuse
	cache          *routeCache // nil: none
	splits         []split     // pools that get the requests; empty: the route responds itself
	retry          retryOn

	identity []string // fields that the proxy removes from the requests of clients, see protectIdentities
}

// newRoute builds the parts that select a route. buildRoute adds its pools and filters.
func newRoute(c *config.Route) (*Route, error) {
	r := &Route{Config: c, Name: "route:" + config.LineIn(c.File, c.Line), appliedFilters: appliedFilters(c), retry: newRetryOn(&c.Retry)}
	r.rewritesPath = slices.ContainsFunc(c.Filters, func(f config.FilterSpec) bool { return f.Name == "rewrite" })
	var err error
	r.match, err = newMatcher(&c.Match)
	return r, err
}

// split is a pool of a route and its weight.
type split struct {
	pool   *Pool
	weight int
}

// selectPool returns the pool for a request, by weight. If a pool has no healthy backend,
// the other pools of the split get its requests. nil: all weights are 0.
func (v *view) selectPool(r *Route, random uint64) *Pool {
	if len(r.splits) == 1 {
		return r.splits[0].pool
	}
	splits, best, total := v.splitsOf(r), unavailable, 0
	for _, s := range splits {
		switch f := v.poolViews[s.pool.index].availability; {
		case s.weight == 0 || f < best:
		case f > best:
			best, total = f, s.weight
		default:
			total += s.weight
		}
	}
	if total == 0 {
		return nil
	}
	at := int(random % uint64(total))
	for _, s := range splits {
		if v.poolViews[s.pool.index].availability != best {
			continue
		}
		if at -= s.weight; at < 0 {
			return s.pool
		}
	}
	return nil
}

// matcher is a config.Match in the form that requests are compared with.
type matcher struct {
	hosts   []string // canonical; ".suffix" for the wildcard "*.suffix"
	methods []string
	path    string // canonical
	exact   bool
	pattern *regexp.Regexp // for canonical paths
	clients []netip.Prefix
	fields  []Field
	query   []Field
	not     *matcher // the request must not match it; nil: none
}

func newMatcher(m *config.Match) (matcher, error) {
	out, err := newConditions(&m.Conditions)
	if err != nil || m.Not == nil {
		return out, err
	}
	not, err := newConditions(m.Not)
	out.not = &not
	return out, err
}

func newConditions(m *config.Conditions) (matcher, error) {
	out := matcher{methods: m.Method, clients: m.Client}
	for _, h := range m.Host {
		out.hosts = append(out.hosts, canonicalHost(h))
	}
	switch {
	case strings.HasPrefix(m.Path, "="):
		out.path, out.exact = CanonicalPath(m.Path[1:]), true
	case strings.HasPrefix(m.Path, "~"):
		pattern, err := regexp.Compile(m.Path[1:])
		if err != nil {
			return out, fmt.Errorf("path %q: %w", m.Path, err)
		}
		out.pattern = pattern
	default:
		out.path = CanonicalPath(m.Path)
	}
	out.fields = sortedFields(m.Header)
	out.query = sortedFields(m.Query)
	return out, nil
}

func sortedFields(m map[string]string) []Field {
	var fields []Field
	for name, value := range m {
		fields = append(fields, Field{Name: name, Value: value})
	}
	slices.SortFunc(fields, func(a, b Field) int { return strings.Compare(a.Name, b.Name) })
	return fields
}

// canonicalHost returns a host of the configuration in the form of h1.Authority.Name, and
// ".suffix" for "*.suffix".
func canonicalHost(h string) string {
	name, wildcard := strings.CutPrefix(h, "*.")
	if a, ok := h1.ParseAuthority(name); ok {
		name = a.Name
	}
	if wildcard {
		return "." + name
	}
	return name
}

// matchOthers reports whether a request meets the conditions besides host and path.
func (m *matcher) matchOthers(k *lookup) bool {
	return m.matchMethod(k.session.Request.Method) && m.matchClient(k.session) && m.matchFields(k) && m.matchQuery(k) && !m.excludes(k)
}

// excludes reports whether a request meets all conditions of `not`.
func (m *matcher) excludes(k *lookup) bool {
	return m.not != nil && m.not.matchHost(k.host) && m.not.matchPath(k.path) && m.not.matchOthers(k)
}

// matchesAll reports whether there is no condition.
func (m *matcher) matchesAll() bool {
	anyPath := m.pattern == nil && !m.exact && (m.path == "" || m.path == "/")
	return anyPath && m.not == nil && len(m.hosts)+len(m.methods)+len(m.clients)+len(m.fields)+len(m.query) == 0
}

// matchClient reports whether one of the networks contains the client's address.
func (m *matcher) matchClient(s *Session) bool {
	if len(m.clients) == 0 {
		return true
	}
	client := s.Client()
	return slices.ContainsFunc(m.clients, func(p netip.Prefix) bool { return p.Contains(client) })
}

func (m *matcher) matchHost(host string) bool {
	if len(m.hosts) == 0 {
		return true
	}
	for _, h := range m.hosts {
		if h == host || h[0] == '.' && len(host) > len(h) && strings.HasSuffix(host, h) {
			return true
		}
	}
	return false
}

func (m *matcher) matchPath(path string) bool {
	switch {
	case m.pattern != nil:
		return m.pattern.MatchString(path)
	case m.exact:
		return path == m.path
	case m.path == "" || m.path == "/":
		return true
	}
	return underPrefix(path, m.path)
}

// underPrefix reports whether path equals prefix or is below it: /api matches /api and
// /api/x, but not /apix.
func underPrefix(path, prefix string) bool {
	if !strings.HasPrefix(path, prefix) {
		return false
	}
	return len(path) == len(prefix) || prefix[len(prefix)-1] == '/' || path[len(prefix)] == '/'
}

// matchMethod ignores the case, because some backends do: Django handles "post" as POST.
func (m *matcher) matchMethod(method string) bool {
	return len(m.methods) == 0 || slices.ContainsFunc(m.methods, func(own string) bool { return equalFold(own, method) })
}

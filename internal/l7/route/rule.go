package route

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/patterns"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/l7"
)

// Rule is the part of a route that decides whether a request matches the route. A Rule never changes.
type Rule struct {
	Config *config.Route

	Position       int // index among the configured routes
	match          matcher
	appliedFilters []appliedFilter // in configuration order
	Role           config.Role     // the combined roles of all the route's filters
	logins         []*Condition    // see loginsOf
	// groups holds the route's path patterns, so that a redirect can insert their capture groups into its path. It is
	// nil unless the redirect's path has placeholders.
	groups *stock.Route
	// leftOut has the paths of each entry under `not`, if they cover their variants.
	leftOut []*coveringPaths
	// Borrowed is set only in a copy that Table.Select has made for one request, which must pass these filters first.
	Borrowed []BorrowedFilter
}

// NewRule compiles the route at a position in the configuration. roles holds each filter's role, and files holds the
// files that the route's conditions name. It fails if a pattern or a file is invalid.
func NewRule(c *config.Route, position int, roles []config.Role, files *Files) (r *Rule, err error) {
	r = &Rule{Config: c, Position: position}
	for i, role := range roles {
		testsUser := false
		for name := range c.Filters[i].TestedHeaders {
			testsUser = testsUser || config.Verifies(c.Filters[:i], name)
		}
		r.appliedFilters = append(r.appliedFilters, appliedFilter{c.Filters[i].Name, c.Filters[i].String(), role, testsUser})
		r.Role |= role
	}
	if r.logins, err = loginsOf(c.Filters, roles, files); err != nil {
		return nil, err
	}
	if r.match, err = newMatcher(&c.Match.Conditions, c.Match.Not, position, files); err != nil {
		return nil, err
	}
	match, not := c.Effects(c.Stance(), r.Role)
	r.match.markSecrets(match, not)
	if not.Path == config.Restricts && r.ExcludesPaths() {
		for _, excluded := range r.match.not {
			r.leftOut = append(r.leftOut, newCoveringPaths(excluded.paths))
		}
	}
	if c.Redirect != nil && c.Redirect.PathTemplate.Varies() {
		r.groups = &stock.Route{Patterns: r.Patterns()}
	}
	return r, nil
}

// Patterns returns the regular expressions among the route's paths.
func (r *Rule) Patterns() (all []*regexp.Regexp) {
	for _, p := range r.match.paths {
		if p.pattern != nil {
			all = append(all, p.pattern.Regexp)
		}
	}
	return all
}

// IsOn reports whether the route applies to a listener.
func (r *Rule) IsOn(listener string) bool {
	return len(r.Config.Match.Listener) == 0 || slices.Contains(r.Config.Match.Listener, listener)
}

// matcher is the compiled form of a config.Match.
type matcher struct {
	hosts []string    // canonical names; the wildcard "*.suffix" is stored as ".suffix", and "prefix.*" as "prefix."
	paths []pathMatch // nil matches every path
	*rareConditions
}

// pathMatch is a prefix, an exact path or a pattern.
type pathMatch struct {
	path    string // canonical
	exact   bool
	pattern *patterns.Matcher // matched against the canonical path
}

// rareConditions holds the conditions that most routes do not use. All routes without such conditions share the value
// noConditions.
type rareConditions struct {
	hostPatterns []*patterns.Matcher // alternatives to hosts
	serverName   *matcher            // its hosts are compared with the TLS server name; may be nil

	methods  []string
	clients  []netlist.List
	lastGood []netlist.List // the last good contents of those files in clients that are bad now
	origin   *origin        // nil without `country` and `as`
	values   []valueMatch
	not      []matcher // the request must match none of these

	covering *coveringPaths // the paths, if they are in a filter's condition and cover their variants
}

var noConditions rareConditions

// newMatcher compiles the conditions of the route at a position.
func newMatcher(m *config.Conditions, not []config.Conditions, position int, files *Files) (out matcher, err error) {
	out.rareConditions = &noConditions
	if not != nil || m.TestsAddress() || m.TestsFields() || len(m.Method)+len(m.Query) > 0 {
		out.rareConditions = &rareConditions{methods: m.Method, origin: newOrigin(m, files)}
		out.values, err = newValueMatches(m, position, files)
		if err != nil {
			return out, err
		}
		out.clients, out.lastGood, err = newClients(m.Client, files)
		if err != nil {
			return out, err
		}
	}
	for i := range not {
		excluded, err := newMatcher(&not[i], nil, position, files)
		if err != nil {
			return out, err
		}
		out.not = append(out.not, excluded)
	}
	if err = out.setHosts(m.Host, position); err != nil {
		return out, err
	}
	if len(m.SNI) > 0 {
		out.ownRare().serverName = &matcher{rareConditions: &noConditions}
		if err = out.serverName.setHosts(m.SNI, position); err != nil {
			return out, err
		}
	}
	out.paths, err = newPaths(m.Path, position)
	return out, err
}

// ownRare returns m's rareConditions for modification. If m still shares noConditions, it first allocates a new value.
func (m *matcher) ownRare() *rareConditions {
	if m.rareConditions == &noConditions {
		m.rareConditions = new(rareConditions)
	}
	return m.rareConditions
}

func (m *matcher) setHosts(texts []string, position int) error {
	for _, text := range texts {
		pattern, ok := strings.CutPrefix(text, "~")
		if !ok {
			m.hosts = append(m.hosts, canonicalHost(text))
			continue
		}
		re, err := patterns.Compile(pattern, position+len(m.hostPatterns))
		if err != nil {
			return fmt.Errorf("host %q: %w", text, err)
		}
		rare := m.ownRare()
		rare.hostPatterns = append(rare.hostPatterns, re)
	}
	if slices.Equal(m.hosts, texts) {
		m.hosts = texts // share the configuration's slice to save memory
	}
	return nil
}

func newPaths(texts []string, position int) (paths []pathMatch, err error) {
	for _, text := range texts {
		var p pathMatch
		if pattern, ok := strings.CutPrefix(text, "~"); ok {
			p.pattern, err = patterns.Compile(pattern, position+len(paths))
			if err != nil {
				return nil, fmt.Errorf("path %q: %w", text, err)
			}
		} else {
			text, p.exact = strings.CutPrefix(text, "=")
			p.path = urlpath.Canonical(text)
			if !p.exact && (p.path == "" || p.path == "/") {
				return nil, nil
			}
		}
		paths = append(paths, p)
	}
	return paths, nil
}

// canonicalHost converts a configured host to the form of h1.Authority.Name, and strips the "*" from a wildcard.
func canonicalHost(h string) string {
	if strings.HasSuffix(h, ".*") {
		return strings.ToLower(h[:len(h)-1])
	}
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
	return m.matchMethod(k.session.Request.Method) &&
		m.matchClient(k) &&
		m.matchServerName(k.session.Request) &&
		m.unmetValue(k) == nil &&
		!m.excludes(k)
}

// excludes reports whether a request meets all the conditions of any entry under `not`.
func (m *matcher) excludes(k *lookup) bool {
	for i := range m.not {
		if m.not[i].matches(k) {
			return true
		}
	}
	return false
}

func (m *matcher) matches(k *lookup) bool {
	return (m.matchPath(k.path) || m.coversVariant(k)) && m.matchesApartFromPath(k)
}

func (m *matcher) matchesApartFromPath(k *lookup) bool {
	if k.unknownMethod && len(m.methods) > 0 {
		return false
	}
	return m.matchHost(k.host) && m.matchOthers(k)
}

// matchesAll reports whether there is no condition.
func (m *matcher) matchesAll() bool {
	return m.not == nil && m.serverName == nil && m.origin == nil && len(m.hosts)+len(m.hostPatterns)+len(m.paths)+len(m.methods)+
		len(m.clients)+len(m.values) == 0
}

func (m *matcher) matchHost(host string) bool {
	for _, h := range m.hosts {
		if h == host || matchesWildcard(host, h) {
			return true
		}
	}
	return m.anyHost() || slices.ContainsFunc(m.hostPatterns, func(re *patterns.Matcher) bool { return re.MatchString(host) })
}

// matchesWildcard reports whether pattern is a wildcard, ".suffix" or "prefix.", that covers the host.
func matchesWildcard(host, pattern string) bool {
	bySuffix := pattern[0] == '.' && strings.HasSuffix(host, pattern)
	byPrefix := pattern[len(pattern)-1] == '.' && strings.HasPrefix(host, pattern)
	return bySuffix || byPrefix
}

// anyHost reports whether there is no condition on the host.
func (m *matcher) anyHost() bool { return len(m.hosts)+len(m.hostPatterns) == 0 }

// matchServerName compares the TLS server name case-insensitively (RFC 6066, section 3).
func (m *matcher) matchServerName(r *l7.Request) bool {
	return m.serverName == nil || r.ServerName != "" && m.serverName.matchHost(strings.ToLower(r.ServerName))
}

func (m *matcher) matchPath(path string) bool {
	return m.paths == nil || slices.ContainsFunc(m.paths, func(p pathMatch) bool { return p.matches(path) })
}

func (p pathMatch) matches(path string) bool {
	switch {
	case p.pattern != nil:
		return p.pattern.MatchString(path)
	case p.exact:
		return path == p.path
	}
	return urlpath.UnderPrefix(path, p.path)
}

// matchMethod compares case-insensitively, because some backends do. For example, Django treats "post" as POST.
func (m *matcher) matchMethod(method string) bool {
	return len(m.methods) == 0 || slices.ContainsFunc(m.methods, func(own string) bool { return httpfield.EqualFold(own, method) })
}

// Mismatch returns the name of the route's first condition that a request does not meet, or "".
func (r *Rule) Mismatch(s *l7.Session, host h1.Authority) string {
	m, req := &r.match, s.Request
	k := &lookup{session: s, host: host.Name, port: host.Port, path: urlpath.Canonical(req.Target)}
	switch {
	case !m.matchHost(k.host):
		return "host"
	case !m.matchServerName(req):
		return "sni"
	case !m.matchPath(k.path):
		return "path"
	case !m.matchMethod(req.Method):
		return "method"
	case m.origin != nil && !m.origin.matches(k):
		return m.origin.String()
	case !m.matchClient(k):
		return "client"
	case m.unmetValue(k) != nil:
		return m.unmetValue(k).String()
	case m.excludes(k):
		return "not"
	case r.redirectsToItself(k):
		return "redirect"
	}
	return ""
}

// LeavesOutVariant reports whether the route's `not` excludes a variant of the request's path.
func (r *Rule) LeavesOutVariant(s *l7.Session, host h1.Authority) bool {
	return r.leftOutVariants(&lookup{session: s, host: host.Name, port: host.Port, path: urlpath.Canonical(s.Request.Target)}) != nil
}

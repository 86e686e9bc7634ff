package route

import (
	"fmt"
	"net/netip"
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

// Rule is the part of a route that decides whether a request gets it. It never changes.
type Rule struct {
	Config *config.Route

	Position       int // among the routes of the configuration
	match          matcher
	appliedFilters []appliedFilter // as in the configuration
	Role           config.Role     // of all its filters
	groups         *stock.Route    // has the patterns for the placeholders of a redirect; nil without them
}

// NewRule compiles the route at a position of the configuration. roles has those of each of its filters, and
// files those that its conditions name. It fails if a pattern or a file is invalid.
func NewRule(c *config.Route, position int, roles []config.Role, files *netlist.Files) (r *Rule, err error) {
	r = &Rule{Config: c, Position: position}
	for i, role := range roles {
		r.appliedFilters = append(r.appliedFilters, appliedFilter{c.Filters[i].Name, c.Filters[i].String(), role})
		r.Role |= role
	}
	r.match, err = newMatcher(&c.Match.Conditions, c.Match.Not, position, files)
	if c.Redirect != nil && c.Redirect.PathTemplate.Varies() {
		r.groups = &stock.Route{Patterns: r.Patterns()}
	}
	return r, err
}

// Patterns returns the regular expressions among the paths of the route.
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

// matcher is a config.Match in the form that requests are compared with.
type matcher struct {
	hosts []string    // canonical; ".suffix" for the wildcard "*.suffix", and "prefix." for "prefix.*"
	paths []pathMatch // nil: all match
	*rareConditions
}

// pathMatch is a prefix, an exact path or a pattern.
type pathMatch struct {
	path    string // canonical
	exact   bool
	pattern *patterns.Matcher // for canonical paths
}

// rareConditions are those that most routes lack. These routes share noConditions.
type rareConditions struct {
	hostPatterns []*patterns.Matcher // alternatives to hosts
	serverName   *matcher            // has only hosts; may be nil

	methods []string
	clients []netlist.List
	values  []valueMatch
	not     []matcher // the request must match none
}

var noConditions rareConditions

// newMatcher compiles the conditions of the route at a position.
func newMatcher(m *config.Conditions, not []config.Conditions, position int, files *netlist.Files) (out matcher, err error) {
	out.rareConditions = &noConditions
	if not != nil || len(m.Method)+len(m.Client)+len(m.Header)+len(m.Query)+len(m.Cookie) > 0 {
		out.rareConditions = &rareConditions{methods: m.Method}
		if out.values, err = newValueMatches(m, position); err != nil {
			return out, err
		}
		if out.clients, err = newClients(m.Client, files); err != nil {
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

// ownRare returns rare conditions that no other matcher shares.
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
		m.hosts = texts // one list less in memory
	}
	return nil
}

func newPaths(texts []string, position int) (paths []pathMatch, err error) {
	for _, text := range texts {
		var p pathMatch
		if pattern, ok := strings.CutPrefix(text, "~"); ok {
			if p.pattern, err = patterns.Compile(pattern, position+len(paths)); err != nil {
				return nil, fmt.Errorf("path %q: %w", text, err)
			}
		} else {
			text, p.exact = strings.CutPrefix(text, "=")
			if p.path = l7.CanonicalPath(text); !p.exact && (p.path == "" || p.path == "/") {
				return nil, nil
			}
		}
		paths = append(paths, p)
	}
	return paths, nil
}

// newClients returns a list for each file, and one for the other networks.
func newClients(networks []config.Network, files *netlist.Files) (lists []netlist.List, err error) {
	var listed []netip.Prefix
	for _, n := range networks {
		if n.File == "" {
			listed = append(listed, n.Prefix)
			continue
		}
		l, err := files.List(n.File)
		if err != nil {
			return nil, err
		}
		lists = append(lists, l)
	}
	if listed != nil {
		lists = append(lists, netlist.Of(listed))
	}
	return lists, nil
}

// canonicalHost returns a host of the configuration in the form of h1.Authority.Name, and
// wildcards without their "*".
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
	return m.matchMethod(k.session.Request.Method) && m.matchClient(k.session) && m.matchServerName(k.session.Request) &&
		m.unmetValue(k) == nil && !m.excludes(k)
}

// excludes reports whether a request meets all conditions of an entry of `not`.
func (m *matcher) excludes(k *lookup) bool {
	for i := range m.not {
		if m.not[i].matches(k) {
			return true
		}
	}
	return false
}

func (m *matcher) matches(k *lookup) bool {
	return m.matchHost(k.host) && m.matchPath(k.path) && m.matchOthers(k) && !(k.unknownMethod && len(m.methods) > 0)
}

// matchesAll reports whether there is no condition.
func (m *matcher) matchesAll() bool {
	return m.not == nil && m.serverName == nil && len(m.hosts)+len(m.hostPatterns)+len(m.paths)+len(m.methods)+len(m.clients)+len(m.values) == 0
}

// matchClient reports whether one of the networks contains the client's address.
func (m *matcher) matchClient(s *l7.Session) bool {
	if len(m.clients) == 0 {
		return true
	}
	client := s.Client()
	return slices.ContainsFunc(m.clients, func(l netlist.List) bool { return l.Contains(client) })
}

func (m *matcher) matchHost(host string) bool {
	for _, h := range m.hosts {
		if h == host || len(host) > len(h) && (h[0] == '.' && strings.HasSuffix(host, h) || h[len(h)-1] == '.' && strings.HasPrefix(host, h)) {
			return true
		}
	}
	return m.anyHost() || slices.ContainsFunc(m.hostPatterns, func(re *patterns.Matcher) bool { return re.MatchString(host) })
}

// anyHost reports whether there is no condition on the host.
func (m *matcher) anyHost() bool { return len(m.hosts)+len(m.hostPatterns) == 0 }

// matchServerName ignores the case (RFC 6066, section 3).
func (m *matcher) matchServerName(r *l7.Request) bool {
	return m.serverName == nil || r.ServerName != "" && m.serverName.matchHost(strings.ToLower(r.ServerName))
}

func (m *matcher) matchPath(path string) bool {
	return m.paths == nil || slices.ContainsFunc(m.paths, func(p pathMatch) bool {
		switch {
		case p.pattern != nil:
			return p.pattern.MatchString(path)
		case p.exact:
			return path == p.path
		}
		return urlpath.UnderPrefix(path, p.path)
	})
}

// matchMethod ignores the case, because some backends do: Django handles "post" as POST.
func (m *matcher) matchMethod(method string) bool {
	return len(m.methods) == 0 || slices.ContainsFunc(m.methods, func(own string) bool { return httpfield.EqualFold(own, method) })
}

// Mismatch returns the first condition of a route that a request does not meet, or "".
func (r *Rule) Mismatch(s *l7.Session, host h1.Authority) string {
	m, req := &r.match, s.Request
	k := &lookup{session: s, host: host.Name, port: host.Port, path: l7.CanonicalPath(req.Target)}
	switch {
	case !m.matchHost(k.host):
		return "host"
	case !m.matchServerName(req):
		return "sni"
	case !m.matchPath(k.path):
		return "path"
	case !m.matchMethod(req.Method):
		return "method"
	case !m.matchClient(k.session):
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

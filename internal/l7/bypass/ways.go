package bypass

import (
	"fmt"
	"reflect"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// Each method of this file tries one way around a guard, and reports at most one request for it.

var writes = []string{"DELETE", "POST", "PUT", "PATCH"}

// otherMethods tries to get around a guard with a method that the guard does not list. If the guard lists GET,
// otherMethods tries HEAD.
//
// If the guard checks clients, for example by password, the write methods are tried too. Other read methods are not,
// because reading may be public on purpose.
func (s *search) otherMethods(g *guard) {
	if g.kind == selects || len(g.match.Method) == 0 {
		return
	}
	var methods []string
	if g.kind == authorizes {
		methods = slices.Clone(writes)
	}
	if slices.Contains(g.match.Method, "GET") {
		methods = append(methods, "HEAD")
	}
	for _, r := range s.stopped(g, g.match.Paths()) {
		for _, r.method = range methods {
			if o := s.send(r); s.missedBy(g, o) != "" && len(o.rule.Config.Match.Method) == 0 {
				s.report(g, o, "", fmt.Sprintf("add %s to method; or list the public methods in that route", r.method))
				return
			}
		}
	}
}

// otherHost tries a host name that appears in no route. Most backends serve the same site whatever the Host header
// says.
func (s *search) otherHost(g *guard) {
	hosts := either(g.match.Host, g.match.SNI)
	if g.kind == selects || len(hosts) == 0 || g.isNotFound() || g.isAbsolute() && len(g.match.Path) == 0 {
		return
	}
	for _, r := range s.stopped(g, g.match.Paths()) {
		r.host, r.serverName = unknownHost, ""
		if o := s.send(r); s.missedBy(g, o) != "" && !namesHosts(&o.rule.Config.Match) {
			s.report(g, o, "", fmt.Sprintf("give that route its hosts; or not: { host: %q } if the backends separate the hosts", hosts[0]))
			return
		}
	}
}

func namesHosts(m *config.Match) bool {
	named := func(c config.Conditions) bool { return len(c.Host)+len(c.SNI) > 0 }
	return named(m.Conditions) || slices.ContainsFunc(m.Not, named)
}

// otherPaths looks for hosts whose routes cover only some paths, and tries another path on them. An nginx server block
// would respond with 404, whereas here the request falls through to the default route for all hosts.
func (s *search) otherPaths() {
	tried := map[string]bool{}
	for _, own := range s.config.Routes {
		if len(own.Match.Path) == 0 || !own.HasPool() {
			continue
		}
		r, ok := s.requestFor(&config.Match{Listener: own.Match.Listener})
		for _, host := range own.Match.Host {
			if !ok || tried[host] || len(s.notes) >= maxNotes {
				continue
			}
			tried[host], r.host, r.path = true, sampleHost(host), "/other"
			o := s.send(r)
			if o.rule == nil || namesHosts(&o.rule.Config.Match) {
				continue
			}
			by := o.rule.Config
			known := func(pool string) bool {
				return slices.Contains(poolsOf(own), pool) || len(s.forwarding[place{pool, host, every}]) > 0
			}
			if pools := poolsOf(by); by.HasPool() && !slices.ContainsFunc(pools, known) {
				s.notes = append(s.notes, s.config.NoteAt(own,
					fmt.Sprintf("%s reaches pool %q by the route on line %s, because this host has no route for its other paths",
						r, pools[0], config.LineIn(by.File, by.Line)),
					fmt.Sprintf("add a last route for host %q with respond: { status: 404 }; or with that pool", host)))
				break
			}
		}
	}
}

// otherListeners tries the listeners that a guard omits.
func (s *search) otherListeners(g *guard) {
	if g.kind != authorizes || g.route == nil || len(g.route.Match.Listener) == 0 {
		return
	}
	for _, r := range s.stopped(g, g.match.Paths()) {
		for _, r.listener = range s.listeners {
			if o := s.send(r); s.missedBy(g, o) != "" && len(o.rule.Config.Match.Listener) == 0 &&
				!slices.ContainsFunc(r.listener.Filters, isCheck) {
				s.report(g, o, "", "remove listener here; or give that route its listeners")
				return
			}
		}
	}
}

// futileCondition reports a route whose restriction to certain methods or clients has no effect, because a later route
// handles the remaining requests in the same way.
func (s *search) futileCondition(g *guard) {
	if g.kind != selects {
		return
	}
	for _, r := range s.stopped(g, g.match.Path) {
		others := []request{r}
		others[0].client = stranger
		for _, r.method = range writes {
			others = append(others, r)
		}
		for _, other := range others {
			if o := s.send(other); s.missedBy(g, o) != "" && o.rule.Position > g.position && treatAlike(g.route, o.rule.Config) {
				s.report(g, o, "", "add a route for this path with respond: { status: 403 } after this one; or remove this one")
				return
			}
		}
	}
}

func treatAlike(a, b *config.Route) bool {
	same := func(x, y config.FilterSpec) bool { return x.String() == y.String() }
	return len(b.Match.Method) == 0 && !b.Match.TestsAddress() && a.Name == b.Name && a.Timeout == b.Timeout &&
		reflect.DeepEqual(a.Retry, b.Retry) &&
		slices.Equal(a.Split, b.Split) && config.Equal(a.Prefer, b.Prefer) && slices.EqualFunc(a.Filters, b.Filters, same)
}

// earlierRoutes tries requests that match both the guard and a route before it.
func (s *search) earlierRoutes(g *guard) {
	if g.kind == selects || g.route == nil {
		return
	}
	var scope *route.Rule
	for _, earlier := range s.overlapping(g) {
		if s.steps < 0 {
			return
		}
		// A guard without a host often belongs to a default site, and is not meant to protect the sites that have their
		// own hosts and pools.
		if g.isAbsolute() && len(g.match.Host) == 0 && len(earlier.Config.Match.Host) > 0 && !s.servesAnyHost(earlier.Config) {
			continue
		}
		if scope == nil {
			scope, s.err = route.NewRule(&config.Route{Match: config.Match{Conditions: g.match.Conditions}}, 0, nil, s.router.Files)
			if s.err != nil {
				return
			}
		}
		if o, found := s.crossing(g, scope, earlier); found {
			s.report(g, o, "", "write this route before that one; or exclude such requests here with not")
			return
		}
	}
}

// crossing looks for a request that the guard should stop, but that an earlier route takes first.
//
// An earlier route for a subset of the guard's requests, such as /admin/login before /admin, is the usual way to write
// an exception. crossing ignores such a route.
func (s *search) crossing(g *guard, scope, earlier *route.Rule) (_ outcome, found bool) {
	m := &earlier.Config.Match
	both, ok := s.requestFor(g.match, m)
	if !ok || m.TestsAddress() {
		return outcome{}, false
	}
	own, _ := s.requestFor(m)
	if len(m.Host) == 0 && len(m.Path) > 0 {
		own.host = both.host
	}
	theirs := s.samples(m.Paths())
	for _, own.path = range theirs {
		if s.receive(own).matches(scope) {
			return outcome{}, false
		}
	}
	for _, a := range s.samples(g.match.Paths()) {
		for _, b := range theirs {
			for _, both.path = range combinations(a, b) {
				if o := s.send(both); o.rule == earlier && s.missedBy(g, o) != "" && s.covers(g, o) {
					return o, true
				}
			}
		}
	}
	return outcome{}, false
}

// rewrites looks for requests that another route rewrites into guarded ones. It skips guards that respond with 404.
// Their paths are often meant to be reached only through a rewrite, like an internal location in nginx.
func (s *search) rewrites(g *guard) {
	if g.kind == selects || g.isNotFound() || len(s.rewriting) == 0 {
		return
	}
	for _, target := range s.stopped(g, g.match.Paths()) {
		if o, found := s.withoutRewrite(g, target); found {
			s.report(g, o, "", "guard that path too, because this route rewrites "+target.path+" to it")
			return
		}
		for _, rule := range s.rewritingFor(g, target.host) {
			if s.steps < 0 {
				return
			}
			if o, as := s.rewriteInto(g, target, rule); as != "" {
				s.report(g, o, as, "guard that request too; or exclude its target here with not")
				return
			}
		}
	}
}

// withoutRewrite tests a guard whose own route rewrites the path. It requests the rewritten path directly, and reports
// whether that reaches the backends unguarded. For example, a guard at /app/admin that strips /app is of no use if
// another route forwards /admin.
func (s *search) withoutRewrite(g *guard, target request) (_ outcome, found bool) {
	if g.kind != authorizes || g.route == nil || !slices.ContainsFunc(g.route.Filters, isRewrite) {
		return outcome{}, false
	}
	guarded, ok := s.upstream(s.send(target))
	if !ok || guarded.path == target.path {
		return outcome{}, false
	}
	target.path = guarded.path
	o := s.send(target)
	if !s.reachesPool(g, o) {
		return outcome{}, false
	}
	open, ok := s.upstream(o)
	return o, ok && open.host == guarded.host && open.path == guarded.path
}

// rewriteInto looks for a request that the given rule would rewrite into a guarded request such as target. The second
// result is the rewritten path, including the host if that changes too. It is "" if no such request was found.
func (s *search) rewriteInto(g *guard, target request, rule *route.Rule) (_ outcome, as string) {
	r, ok := s.requestFor(&rule.Config.Match)
	if !ok || rule.Config.Match.TestsAddress() {
		return outcome{}, ""
	}
	r.method, r.client = target.method, target.client
	if len(rule.Config.Match.Host) == 0 {
		r.host = target.host
	}
	for _, source := range s.samples(slices.Concat(rule.Config.Match.Paths(), rewrittenPaths(rule.Config))) {
		for _, r.path = range withTails(source, target.path) {
			o := s.send(r)
			if o.rule != rule || !s.reachesPool(g, o) {
				continue
			}
			direct, ok := s.upstream(o)
			if !ok {
				continue
			}
			if guarded := s.send(direct); !g.stops(guarded) || s.isElsewhere(guarded, rule) {
				continue
			}
			// The route rewrites this request into a guarded one. If it changes the host, that is always a bypass. If
			// it changes only the path, that is a bypass of a guard for specific paths. But if the guard covers the
			// whole host, assume that the route is a deliberate exception.
			if direct.host != r.host {
				return o, direct.host + direct.path
			} else if len(g.match.Path) > 0 && !s.covers(g, o) {
				return o, direct.path
			}
		}
	}
	return outcome{}, ""
}

// isElsewhere rules out false alarms. The unguarded route `open` sends its backend a path that looks guarded, but the
// guard may protect a different resource. isElsewhere reports true in two such cases:
//   - The two routes have no pool in common.
//   - The guard's route shortens the path. For example, a guard for /app/admin that strips /app protects the backend's
//     /admin, not its /app/admin.
//
// If the guard's route has no pool, the next matching route with a pool stands in for it.
func (s *search) isElsewhere(guarded outcome, open *route.Rule) bool {
	for _, r := range s.router.Rules[guarded.rule.Position:] {
		s.steps--
		if pools := poolsOf(r.Config); len(pools) > 0 && guarded.matches(r) {
			guarded.rule = r
			sent, ok := s.upstream(guarded)
			shared := slices.ContainsFunc(poolsOf(open.Config), func(p string) bool { return slices.Contains(pools, p) })
			return !shared || ok && len(sent.path) < len(guarded.path)
		}
	}
	return false
}

// upstream runs the filters of a route that change paths, and returns the request as the backend receives it.
func (s *search) upstream(o outcome) (_ request, ok bool) {
	stock.Of(o.session).Route = &stock.Route{Patterns: o.rule.Patterns()}
	sent := *o.session.Request
	for i := range o.rule.Config.Filters {
		spec := &o.rule.Config.Filters[i]
		if f := s.rewriter(spec); f.Upstream != nil && s.applies(spec, o) && f.Upstream(o.session, &sent) != nil {
			return request{}, false
		}
	}
	o.host, o.path = sent.Host, urlpath.Raw(sent.Target)
	return o.request, true
}

// rewriter returns the filter for spec if spec is the built-in rewrite filter, and otherwise nil. Other filters are not
// built here, because they may need a running proxy.
func (s *search) rewriter(spec *config.FilterSpec) l7.Filter {
	f, built := s.rewriters[spec]
	if !built && isRewrite(*spec) {
		f, _ = s.builders[spec.Name](spec.Node) // ignore errors; the config parser has reported them
		s.rewriters[spec] = f
	}
	return f
}

func isRewrite(f config.FilterSpec) bool {
	return f.Name == "rewrite" && f.Role().Has(config.RewritesPath)
}

// rewrittenPaths returns the paths that the filters of a route replace, in the syntax of match.path.
func rewrittenPaths(r *config.Route) (paths []string) {
	for _, f := range r.Filters {
		for _, key := range [][2]string{{"prefix", ""}, {"regex", "~"}} {
			var text string
			if isRewrite(f) && f.Node.Key(key[0]).Decode(&text) == nil && text != "" {
				paths = append(paths, key[1]+text)
			}
		}
	}
	return paths
}

// stopped builds sample requests for the given paths, and returns those that the guard intercepts.
func (s *search) stopped(g *guard, paths []string) (all []request) {
	r, ok := s.requestFor(g.match)
	if !ok || s.steps < 0 {
		return nil
	}
	for _, r.host = range s.hostsFor(g) {
		for _, r.path = range s.samples(paths) {
			if o := s.send(r); g.stops(o) {
				all = append(all, r)
				if g.route == nil {
					g.pools = append(g.pools, poolsOf(o.rule.Config)...)
				}
			}
		}
	}
	return all
}

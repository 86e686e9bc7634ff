package bypass

import (
	"iter"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// guard is a route or filter that stops some requests from reaching backends, for example a password check on /admin.
type guard struct {
	kind     kind
	route    *config.Route // nil if the guard is a listener's filter
	position int           // index of route among the routes
	match    *config.Match // the requests that the guard applies to
	pools    []string      // the protected pools; for a listener's filter, search.stopped finds them
	checks   []check       // the checks that a request must pass; for kind == authorizes

	// A check with `when` or `unless` conditions gets guards of its own. filter is that check, or nil in other guards.
	filter *config.FilterSpec
	// exceptions is a copy of filter without `when`. It is used to recognise the requests that `unless` exempts.
	exceptions *config.FilterSpec
}

type kind int

const (
	authorizes kind = iota // filters that reject clients
	refuses                // a route with the stance config.Refuses
	selects                // a route that forwards a path only for certain methods or clients
)

func guardsOf(c *config.Config) (all []*guard) {
	for l := range writtenListeners(c) {
		for _, g := range conditionalGuards(guard{match: &config.Match{Listener: []string{l.Name}}}, l.Filters) {
			// Skip filters without `when`. They apply to all of the listener's routes, so no route gets around them.
			if len(g.filter.When) > 0 {
				all = append(all, g)
			}
		}
	}
	for i, stance := range config.Stances(c.Routes) {
		r := c.Routes[i]
		g := guard{route: r, position: i, match: &r.Match, pools: poolsOf(r)}
		if len(g.pools) > 0 {
			all = append(all, conditionalGuards(g, r.Filters)...)
		}
		for j := range r.Filters {
			if f := &r.Filters[j]; isCheck(*f) && !f.IsConditional() {
				g.checks = append(g.checks, checkOf(f))
			}
		}
		switch {
		case stance == config.Refuses:
			g.kind, g.checks = refuses, nil
		case len(g.pools) == 0:
			continue
		case len(g.checks) > 0:
			g.kind = authorizes
		case len(r.Match.Path) > 0 && (len(r.Match.Method) > 0 || r.Match.TestsAddress()):
			g.kind = selects
		default:
			continue
		}
		all = append(all, &g)
	}
	return all
}

// writtenListeners yields each listener once, as the configuration file lists it. It skips the listeners, such as
// web:8080, that the parser generates for additional bind addresses.
func writtenListeners(c *config.Config) iter.Seq[*config.Listener] {
	return func(yield func(*config.Listener) bool) {
		for i, l := range c.Listeners {
			if (i == 0 || l.WrittenName() != c.Listeners[i-1].WrittenName()) && !yield(l) {
				return
			}
		}
	}
}

// conditionalGuards returns the guards for the checks that have conditions: one for each entry in a check's `when`
// list.
func conditionalGuards(owner guard, filters []config.FilterSpec) (all []*guard) {
	for i := range filters {
		f := &filters[i]
		if !isCheck(*f) || !f.IsConditional() {
			continue
		}
		exceptions, entries := *f, f.When
		exceptions.When = nil
		if len(entries) == 0 {
			entries = []config.Match{{}}
		}
		for _, when := range entries {
			g := owner
			g.match, g.checks, g.filter, g.exceptions = narrowed(*owner.match, when), []check{checkOf(f)}, f, &exceptions
			all = append(all, &g)
		}
	}
	return all
}

// narrowed adds the conditions from one entry of a filter's `when` list to m. If both restrict the same thing, such as
// the path, only one of the two conditions is kept. That is good enough for guessing requests.
func narrowed(m, when config.Match) *config.Match {
	m.Listener, m.Host, m.SNI = either(m.Listener, when.Listener), either(when.Host, m.Host), either(when.SNI, m.SNI)
	m.Path, m.Method, m.Client = either(when.Path, m.Path), either(when.Method, m.Method), either(when.Client, m.Client)
	if len(when.Header)+len(when.Query)+len(when.Cookie) > 0 {
		m.Header, m.Query, m.Cookie = when.Header, when.Query, when.Cookie
	}
	return &m
}

func either[T any](first, second []T) []T {
	if len(first) > 0 {
		return first
	}
	return second
}

// isAbsolute reports whether the guard refuses every request for its hosts and paths.
func (g *guard) isAbsolute() bool {
	m := g.match
	return g.kind == refuses && !m.TestsAddress() && !m.TestsFields() && len(m.Not)+len(m.Method)+len(m.Query) == 0
}

// isNotFound reports whether the guard always responds with 404 or 410. Such a route may not be meant to protect
// anything.
func (g *guard) isNotFound() bool {
	return g.isAbsolute() && g.route.Respond != nil && (g.route.Respond.Status == 404 || g.route.Respond.Status == 410)
}

// stops reports whether the request reaches the guard's route and goes through all of the guard's checks.
func (g *guard) stops(o outcome) bool {
	skipped := func(c check) bool { return !slices.Contains(o.checks, c) }
	return o.rule != nil && (g.route == nil || o.rule.Config == g.route) && !slices.ContainsFunc(g.checks, skipped)
}

// lacking returns the names of the guard's checks that a request does not go through. It returns none if the request's
// route uses another kind of authentication, for example single sign-on for the pages and a token for the API.
func (g *guard) lacking(o outcome) (names []string) {
	for _, c := range o.checks {
		if !c.byAddress && !slices.ContainsFunc(g.checks, func(own check) bool { return own.name == c.name }) {
			return nil
		}
	}
	for _, c := range g.checks {
		if !slices.Contains(o.checks, c) {
			names = append(names, c.name)
		}
	}
	return names
}

// check is a filter that rejects clients.
type check struct {
	name, settings string
	byAddress      bool
}

func isCheck(f config.FilterSpec) bool { return f.Role().Has(config.Authorizes) }

func checkOf(f *config.FilterSpec) check {
	c := check{name: f.Name, byAddress: f.Role().Has(config.Connects)}
	if !f.Node.IsEmpty() {
		c.settings = f.Node.String()
	}
	return c
}

// poolsOf returns the destinations of a route: its pools, and then its folder.
func poolsOf(r *config.Route) (names []string) {
	if r.Pool != "" {
		names = append(names, r.Pool)
	}
	for _, w := range r.Split {
		names = append(names, w.Pool)
	}
	if r.Files != nil {
		names = append(names, r.Files.Folder)
	}
	return names
}

package route

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// lookup holds the parts of a request that routes are compared with.
type lookup struct {
	session   *l7.Session
	host      string // canonical, as in h1.Authority.Name
	port      uint16 // 0 if the client sent none
	path      string // canonical, or as some backend reads it
	sought    string // see Table.firstMatchAt
	from      int    // index of the first route that may match
	values    valueReading
	repeats   bool      // a header, parameter or cookie that a condition tests occurs more than once
	spellings spellings // how tested names are spelt if only some backends accept them, such as X.Role for X-Role
	namedHost Host      // set by firstMatch

	// unknownMethod is set for the reading in which a backend treats a method such as "get" as unknown, rather than as
	// GET.
	unknownMethod bool

	asWritten     bool // conditions cover no variants
	skipsPatterns bool // see restrictionIndex.next
	isLeftOut     bool // path is a variant that a route's `not` excludes; see Table.withLeftOutPaths
	isVariant     bool // the request is refused because of a variant of its path

	forms Forms // nil unless the condition is tested after filters have run

	isStranger bool // the request counts as lacking the secret headers and cookies; see matcher.markSecrets
	hasSecret  bool // it has one; set by valueMatch.isMet

	isListed     bool // a list of networks has the client; set by matchClient
	wasListed    bool // a bad list lacks the client, but its last good content has it; set by matchClient and isListed
	usesLastGood bool // such a client counts as listed
}

// Host says which configured host a request has matched, such as *.example.com for a request to www.example.com. The
// candidates are the hosts in the listener's routes, and the most specific match wins. Host is zero if none matches.
// Because only configured hosts occur, a client cannot invent new values.
type Host struct {
	ID *HostID
	// Name is the host that matched. It is a plain host name, ".suffix" or "prefix." for a wildcard, or "~pattern" for
	// a pattern. For a wildcard, the string points into the request's memory.
	Name string
}

// HostID is an opaque identity for one host in a Table. Two *HostID pointers are equal if they stand for the same host.
type HostID hostRoutes

// Requests with these errors get 400.
var (
	errUnclearPath   = errors.New("backends read this path in different ways, which lead to routes with different filters")
	errUnclearValues = errors.New("backends read repeated or differently spelt fields or parameters in different ways, " +
		"which lead to routes with different filters")
	errUnclearDots = errors.New("some backends resolve the dot segments of this path, " +
		"and would then serve a path outside the one that a filter sets")
)

// Select returns a request's route, or nil if none matches.
//
// The canonical path selects the route. But a backend may read the path or the query differently, and serve a resource
// that another route protects with its filters. For example, some backends read /public/..;/admin as /admin. So Select
// also looks up the route for each other reading. If the readings lead to different routes, Select returns the one
// whose filters include those of all the others. It returns an error if there is no such route. It also returns an
// error if a reading matches no route, or matches a route with redirect or respond.
//
// If the path is a variant of one that restricts, the result may be a copy of the route, with Rule.Borrowed.
//
// host is the request's parsed Host field, and normalize is the listener's normalize setting. Select stores the
// matching host in named, even if no route matches.
func (x *Table) Select(s *l7.Session, host h1.Authority, normalize bool, named *Host) (*Rule, error) {
	return x.selectFrom(0, s, host, normalize, named)
}

// SelectAfter is like Select, but ignores all routes up to and including last, which may be nil.
func (x *Table) SelectAfter(last *Rule, s *l7.Session, host h1.Authority, normalize bool) (*Rule, error) {
	from := 0
	if last != nil {
		from = sort.Search(len(x.Routes), func(i int) bool { return x.Routes[i].Position > last.Position })
	}
	return x.selectFrom(from, s, host, normalize, new(Host))
}

func (x *Table) selectFrom(from int, s *l7.Session, host h1.Authority, normalize bool, named *Host) (*Rule, error) {
	path, unambiguous := urlpath.OfTarget(s.Request.Target)
	k := lookup{session: s, host: host.Name, port: host.Port, path: path, from: from}
	unambiguous = unambiguous || !strings.HasPrefix(path, "/") // OPTIONS *
	if !unambiguous {
		k.path = urlpath.Canonical(path)
	}
	route := x.ruleOf(&k)
	*named = k.namedHost
	if route == nil || route.respondsItself() {
		return route, nil
	}
	if !x.sameFilters {
		var err error
		if route, err = x.strictest(route, k, unambiguous, normalize); err != nil {
			return route, err
		}
	}
	rewritesPath := x.RewritesPath || route.Role.Has(config.RewritesPath)
	if !unambiguous && rewritesPath && urlpath.HasDotSegments(urlpath.Normal(path)) {
		return route, errUnclearDots
	}
	return route, nil
}

// strictest compares the routes for all readings of a request, and returns the route whose filters include those of all
// the other routes. first is the route for the canonical reading. unambiguous is set if all backends read the path
// alike.
func (x *Table) strictest(first *Rule, k lookup, unambiguous, normalize bool) (route *Rule, err error) {
	route = x.withValueReadings(first, &k)
	if route == nil {
		return first, errUnclearValues
	}
	if unambiguous {
		return route, nil
	}
	path := urlpath.Raw(k.session.Request.Target)
	if normalize {
		path = urlpath.Normal(path)
	}
	all, err := urlpath.Readings(path)
	if err != nil {
		return first, err
	}
	for _, reading := range all {
		k.path = urlpath.DecodeEscapes(reading, urlpath.Visible)
		route = route.stricterOf(x.ruleOf(&k))
		if route == nil {
			return first, fmt.Errorf("%w: one is %s", errUnclearPath, k.path)
		}
		route = x.withValueReadings(route, &k)
		if route == nil {
			return first, errUnclearValues
		}
	}
	return route, nil
}

// withValueReadings handles repeated values, as in ?a=1&a=2. Some backends use the first value and others the last, so
// it looks up the route for each such reading. Among those routes and the given one, it returns the strictest. It
// returns nil if there is no strictest route; see stricterOf.
//
// The caller must already have done a route search with k, because that search records in k whether any values repeat.
func (x *Table) withValueReadings(route *Rule, k *lookup) *Rule {
	semicolons := strings.Contains(k.session.Request.Query(), ";")
	if !x.matchesValues || k.hasOneReading(semicolons) {
		return route
	}
	for _, k.values = range otherReadings {
		if k.isRedundant(semicolons) {
			continue
		}
		route = route.stricterOf(x.ruleOf(k))
		if route == nil {
			break
		}
	}
	k.values = valueReading{}
	if k.spellings.areMixed() {
		return nil
	}
	return route
}

// stricterOf returns the stricter of two routes. If r is at least as strict as the other route (see Rule.covers), it
// returns r. If the other route is stricter and both name the same pool, it returns the other route. So switching
// routes never changes the request's pool. In all remaining cases, including a nil argument, it returns nil.
func (r *Rule) stricterOf(other *Rule) *Rule {
	if other == nil {
		return nil
	}
	if other == r || r.covers(other) {
		return r
	}
	samePool := other.Config == r.Config || r.Config.Pool != "" && other.Config.Pool == r.Config.Pool
	if samePool && other.covers(r) {
		return other
	}
	return nil
}

// covers reports whether r is at least as strict as other. For that, r must have all of other's filters, and its extra
// filters must grant no rights. An extra filter is not always safer: a headers filter, for example, may add a password
// to the request.
func (r *Rule) covers(other *Rule) bool {
	if r.respondsItself() || other.respondsItself() {
		return false
	}
	return r.hasFiltersOf(other, config.AddsNoRights)
}

// hasFiltersOf reports whether r has all of other's filters, and further ones only with one of the given roles.
func (r *Rule) hasFiltersOf(other *Rule, further config.Role) bool {
	for _, f := range other.appliedFilters {
		if !slices.Contains(r.appliedFilters, f) {
			return false
		}
	}
	for _, f := range r.appliedFilters {
		if !f.role.Has(further) && !slices.Contains(other.appliedFilters, f) {
			return false
		}
	}
	return true
}

// includes reports whether r has all those filters of another route that have one of the roles.
func (r *Rule) includes(other *Rule, roles config.Role) bool {
	for _, f := range other.appliedFilters {
		if f.role.Has(roles) && !slices.Contains(r.appliedFilters, f) {
			return false
		}
	}
	return true
}

// firstUsable returns the first route that matches, skipping any that would redirect the request to the request's own
// URL. It also applies the routes that restrict a variant of the path.
func (x *Table) firstUsable(k *lookup) *Rule {
	for i := x.firstMatch(k, k.from); i < len(x.Routes); i = x.firstMatch(k, i+1) {
		if route := x.Routes[i]; !route.redirectsToItself(k) {
			return x.withVariants(route, k)
		}
	}
	return nil
}

// respondsItself reports whether the route has a redirect or a fixed response.
func (r *Rule) respondsItself() bool { return r.Config.Redirect != nil || r.Config.Respond != nil }

// follows reports whether r gets only what the route `serving` has left over without excluding it.
func (r *Rule) follows(serving *Rule) bool {
	return r.Position > serving.Position && !serving.ExcludesPaths()
}

// TakesTheRest reports whether r is a later route for all paths, to which the route `serving` is an exception. For
// example, `=/` may serve index.html although all other paths need a password.
func (r *Rule) TakesTheRest(serving *Rule) bool {
	paths := r.Config.Match.Path
	return r.follows(serving) && (len(paths) == 0 || slices.Contains(paths, "/"))
}

// IsNeutral reports whether r, which matches a file's own path but does not send that file, leaves it to the next
// matching route whether the route `serving` may send it. The session's request must have the file's path.
func (r *Rule) IsNeutral(s *l7.Session, serving *Rule) bool {
	if r.TakesTheRest(serving) {
		return true
	}
	if r.respondsItself() {
		return r.shortensURL(s, serving.Config.Files)
	}
	namesItsPages := !slices.ContainsFunc(serving.Config.Match.Paths(), func(p string) bool { return !strings.HasPrefix(p, "=") })
	return r.follows(serving) && namesItsPages
}

// ExcludesPaths reports whether the route's `not` names a path.
func (r *Rule) ExcludesPaths() bool {
	return slices.ContainsFunc(r.Config.Match.Not, func(c config.Conditions) bool { return len(c.Path) > 0 })
}

// shortensURL reports whether the route merely redirects to a file's preferred URL, such as /a/ for /a/index.html, or
// /b for /b.html.
func (r *Rule) shortensURL(s *l7.Session, f *config.Folder) bool {
	m := &r.Config.Match
	selectsClients := m.TestsFields() || len(m.Not)+len(m.Client)+len(m.Query) > 0
	if r.Config.Redirect == nil || selectsClients {
		return false
	}
	host, target, err := r.RedirectOf(s)
	if err != nil || host != "" && !strings.EqualFold(host, s.Request.Host) {
		return false
	}
	dropped, isShorter := strings.CutPrefix(urlpath.Raw(s.Request.Target), strings.TrimSuffix(urlpath.Canonical(target), "/"))
	isExtension := strings.HasPrefix(dropped, ".") && !strings.Contains(dropped, "/")
	return isShorter && (isExtension || dropped == "/"+f.Index || dropped == "/"+f.Fallback)
}

// appliedFilter is one of a route's filters, with the filter's settings as text. Routes with equal lists of applied
// filters protect their pools in the same way.
type appliedFilter struct {
	name, text string
	role       config.Role
	testsUser  bool // its conditions test a header that an earlier filter of the route verifies
}

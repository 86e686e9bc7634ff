package route

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
)

// Frameworks serve one page under several spellings of its path. Express and ASP.NET ignore case, Rails accepts a format
// suffix, and most ignore a final slash. So a guard on /admin or /admin/ also covers /ADMIN/x, /admin.json and /admin.
// A rate limit does too, where that changes nothing else for the request.
// Nothing else is widened: neither a route that opens a path, nor `not` or `unless`. A pattern means what it says.

// foldedPaths holds the prefixes and exact paths of guards, each without its final slash and in lower case.
type foldedPaths struct {
	initials [256]bool // the bytes that follow their first slashes
	longest  int
}

// add returns the folded forms of paths.
func (f *foldedPaths) add(paths []pathMatch) (folded []pathMatch) {
	for _, p := range paths {
		p.path = fold(p.path)
		if p.pattern == nil && len(p.path) > 1 {
			f.initials[p.path[1]], f.longest = true, max(f.longest, len(p.path))
			folded = append(folded, p)
		}
	}
	return folded
}

// spellingsOf yields the folded paths that a framework may serve for a canonical path: the path itself, and the path
// without each possible format suffix. It yields nothing if no guard's path begins alike.
func (f *foldedPaths) spellingsOf(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if len(path) < 2 || path[1] != '%' && path[1] < utf8.RuneSelf && !f.initials[httpfield.LowerByte(path[1])] {
			return
		}
		path := fold(path)
		if !yield(path) {
			return
		}
		for i := strings.LastIndexByte(path, '/') + 2; i < len(path) && i <= f.longest; i++ {
			if path[i] == '.' && !yield(path[:i]) {
				return
			}
		}
	}
}

// fold removes a path's final slash and its capitals, including those outside ASCII.
func fold(path string) string {
	path = urlpath.DecodeEscapes(strings.TrimSuffix(path, "/"), func(c byte) bool { return c >= utf8.RuneSelf })
	return strings.ToLower(path)
}

// guardIndex finds the guards among a table's routes by the other spellings of their paths.
type guardIndex struct {
	foldedPaths
	table     *Table  // copies of the guards, with folded paths
	originals []*Rule // in the same order
}

// newGuardIndex returns nil if no guard has a prefix or an exact path.
func newGuardIndex(routes []*Rule) (_ *guardIndex, err error) {
	g := new(guardIndex)
	var copies []*Rule
	for _, r := range routes {
		if !r.refuses() && !r.Role.Has(config.Authorizes|config.LimitsRate) {
			continue
		}
		if paths := g.add(r.match.paths); paths != nil {
			folded := &Rule{match: r.match}
			folded.match.paths = paths
			copies, g.originals = append(copies, folded), append(g.originals, r)
		}
	}
	if copies == nil {
		return nil, nil
	}
	g.table, err = indexRoutes(copies)
	return g, err
}

func (r *Rule) refuses() bool { return r.Config.Respond != nil && r.Config.Respond.Status/100 == 4 }

// next returns the index of the first guard that covers a spelling of the request's path, beginning at an index. It
// returns len(g.originals) if there is none.
func (g *guardIndex) next(k *lookup, from int) int {
	first, named := len(g.originals), k.namedHost
	for path := range g.spellingsOf(k.path) {
		first = min(first, g.table.firstMatchAt(k, path, from))
	}
	k.namedHost = named
	return first
}

var errUnclearSpelling = errors.New("frameworks serve this path as a guarded one")

// withSpellings returns the earlier guard that a request avoids only by the spelling of its path, or else the route
// that matches the path as it is. If that guard's route cannot stand in for the matching one, withSpellings sets
// k.unclear and returns nil.
func (x *Table) withSpellings(route *Rule, k *lookup) *Rule {
	g := x.guards
	if g == nil || route.Position <= g.originals[0].Position || route.respondsItself() {
		return route
	}
	from := 0
	if k.from > 0 {
		from = sort.Search(len(g.originals), func(i int) bool { return g.originals[i].Position >= x.Routes[k.from].Position })
	}
	unguarded := route
	for i := g.next(k, from); i < len(g.originals) && g.originals[i].Position < route.Position; i = g.next(k, i+1) {
		guard := g.originals[i]
		if unguarded == route && guard.onlyAddsLimitsTo(route) {
			unguarded = guard // a later guard still goes first
		}
		switch {
		case guard.refuses():
			return guard
		case route.includes(guard, config.Authorizes), !x.Pools.overlap(guard, route):
		case guard.hasDestinationOf(route) && guard.includes(route, keptRoles):
			return guard
		default:
			k.unclear = fmt.Errorf("%w, but the route on line %s differs in its pool or lacks a filter; add this spelling to its paths, "+
				"or give it an earlier route", errUnclearSpelling, config.LineIn(guard.Config.File, guard.Config.Line))
			return nil
		}
	}
	return unguarded
}

func (r *Rule) onlyAddsLimitsTo(other *Rule) bool {
	return len(r.appliedFilters) > len(other.appliedFilters) && r.hasDestinationOf(other) && r.hasFiltersOf(other, config.LimitsRate)
}

// keptRoles are the roles of the filters that a request must not lose by moving to a guard's route.
const keptRoles = config.Authorizes | config.Identifies | config.MayGuard | config.RewritesPath

// includes reports whether r has all those filters of another route that have one of the roles.
func (r *Rule) includes(other *Rule, roles config.Role) bool {
	for _, f := range other.appliedFilters {
		if f.role.Has(roles) && !slices.Contains(r.appliedFilters, f) {
			return false
		}
	}
	return true
}

// matchesSpelling reports whether a request meets the conditions of a guard's `when` by another spelling of its path.
func (m *listenerMatcher) matchesSpelling(k *lookup, all *foldedPaths) bool {
	if m.folded.paths == nil || k.asSpelt {
		return false
	}
	for path := range all.spellingsOf(k.path) {
		if m.folded.matchPath(path) {
			return m.matchesApartFromPath(k)
		}
	}
	return false
}

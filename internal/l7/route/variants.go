package route

import (
	"iter"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
)

// A path whose effect is config.Restricts also covers its variants; see urlpath.Variants. A pattern covers only other
// capitals. A variant never changes the route that serves a request: it is refused, or passes further filters first.

// coveringPaths holds paths that cover their variants.
type coveringPaths struct {
	folded      []pathMatch
	written     []string  // the canonical form of each
	initials    [256]bool // the bytes that can follow the first slash of a variant
	longest     int
	hasPatterns bool
}

// newCoveringPaths returns nil if no path has variants.
func newCoveringPaths(paths []pathMatch) *coveringPaths {
	if paths == nil {
		return nil
	}
	c := new(coveringPaths)
	if c.add(paths) == nil {
		return nil
	}
	return c
}

// add returns the folded forms of paths.
func (c *coveringPaths) add(paths []pathMatch) []pathMatch {
	first := len(c.folded)
	for _, p := range paths {
		written := p.path
		p.path = urlpath.Fold(written)
		switch {
		case p.pattern != nil:
			c.hasPatterns = true
		case len(p.path) > 1:
			c.initials[p.path[1]], c.longest = true, max(c.longest, len(p.path))
			c.initials['i'] = true // for /index.php
		default:
			continue
		}
		c.folded, c.written = append(c.folded, p), append(c.written, written)
	}
	if len(c.folded) == first {
		return nil
	}
	return slices.Clip(c.folded[first:])
}

// variantsOf yields the variants of a canonical path that might be covered, and whether each is meant for the patterns.
func (c *coveringPaths) variantsOf(path string) iter.Seq2[string, bool] {
	return func(yield func(string, bool) bool) {
		if len(path) < 2 {
			return
		}
		if initial := path[1]; initial == '%' || initial >= utf8.RuneSelf || c.initials[httpfield.LowerByte(initial)] {
			for variant := range urlpath.Variants(path, c.longest) {
				if !yield(variant, false) {
					return
				}
			}
		}
		if c.hasPatterns {
			if lower := urlpath.Lower(path); lower != path {
				yield(lower, true)
			}
		}
	}
}

// covered yields each variant of a canonical path that one of the paths matches, with the capitals and the final slash of
// that path. c may be nil.
func (c *coveringPaths) covered(path string) iter.Seq[string] {
	return func(yield func(string) bool) {
		if c == nil {
			return
		}
		for variant, isForPatterns := range c.variantsOf(path) {
			i := slices.IndexFunc(c.folded, func(p pathMatch) bool { return isForPatterns == (p.pattern != nil) && p.matches(variant) })
			if i < 0 {
				continue
			}
			if !isForPatterns {
				variant = joinPath(c.written[i], variant[len(c.folded[i].path):])
			}
			if !yield(variant) {
				return
			}
		}
	}
}

func joinPath(prefix, rest string) string {
	if rest == "" {
		return prefix
	}
	return strings.TrimSuffix(prefix, "/") + rest
}

// coversVariant reports whether the matcher's paths cover a variant of the request's path.
func (m *matcher) coversVariant(k *lookup) bool {
	if m.covering == nil || k.asWritten {
		return false
	}
	for variant := range m.covering.covered(k.path) {
		stock.Of(k.session).Cover(variant, nil)
		return true
	}
	return false
}

// restrictionIndex finds the routes whose paths restrict, by the variants of these paths.
type restrictionIndex struct {
	coveringPaths
	table     *Table  // copies of the routes, with folded paths
	originals []*Rule // in the same order
}

// newRestrictionIndex returns nil if no path restricts.
func newRestrictionIndex(routes []*Rule, stances []config.Stance) (_ *restrictionIndex, err error) {
	x := new(restrictionIndex)
	var copies []*Rule
	for i, r := range routes {
		if match, _ := r.Config.Effects(stances[i], r.Role); match.Path != config.Restricts {
			continue
		}
		if paths := x.add(r.match.paths); paths != nil {
			folded := &Rule{match: r.match}
			folded.match.paths = paths
			copies, x.originals = append(copies, folded), append(x.originals, r)
		}
	}
	if copies == nil {
		return nil, nil
	}
	x.table, err = indexRoutes(copies)
	return x, err
}

// next returns the index of the first route that matches a variant, beginning at an index, or else len(x.originals).
func (x *restrictionIndex) next(k *lookup, variant string, isForPatterns bool, from int) int {
	named := k.namedHost
	k.skipsPatterns = !isForPatterns
	i := x.table.firstMatchAt(k, variant, from)
	k.namedHost, k.skipsPatterns = named, false
	return i
}

// withVariants takes the route that matches a request as it is written. It returns the route that refuses a variant of the
// request's path, or nil if such a variant has no route. Otherwise it returns the same route, or a copy with Borrowed set.
func (x *Table) withVariants(route *Rule, k *lookup) *Rule {
	if x.restrictions == nil && route.leftOut == nil || route.respondsItself() {
		return route
	}
	route = x.withEarlierRestrictions(route, k)
	if route.leftOut == nil || route.respondsItself() || k.isLeftOut {
		return route
	}
	return x.withLeftOutPaths(route, k)
}

// withEarlierRestrictions applies the routes that a request avoids only by the variant of its path.
func (x *Table) withEarlierRestrictions(route *Rule, k *lookup) *Rule {
	index := x.restrictions
	if index == nil || route.Position <= index.originals[0].Position {
		return route
	}
	from := 0
	if k.from > 0 {
		from = sort.Search(len(index.originals), func(i int) bool { return index.originals[i].Position >= x.Routes[k.from].Position })
	}
	for variant, isForPatterns := range index.variantsOf(k.path) {
		for i := index.next(k, variant, isForPatterns, from); i < len(index.originals); i = index.next(k, variant, isForPatterns, i+1) {
			other := index.originals[i]
			if other.Position >= route.Position {
				break
			}
			if other.Config.IsClosed() {
				stock.Of(k.session).Cover(variant, other.Patterns()) // for the groups in a redirect
				if !other.redirectsToOwnPath(k) {
					k.isVariant = true
					return other
				}
			}
			if !x.Pools.overlap(other, route) {
				continue
			}
			route = route.borrowing(other)
			stock.Of(k.session).Cover(variant, other.Patterns())
			if other.Role.Has(config.Authorizes) && other.leftOutVariants(k) == nil {
				break // that route would serve the variant, so later ones do not count
			}
		}
	}
	return route
}

// leftOutVariants returns the variants of the request's path that the route's `not` excludes. An iterator would move k to the heap.
func (r *Rule) leftOutVariants(k *lookup) (variants []string) {
	for i, paths := range r.leftOut {
		for variant := range paths.covered(k.path) {
			if r.match.not[i].matchesApartFromPath(k) {
				variants = append(variants, variant)
			}
		}
	}
	return variants
}

// withLeftOutPaths applies the routes that get the paths which this route's `not` excludes, if the request has a variant of one.
func (x *Table) withLeftOutPaths(route *Rule, k *lookup) *Rule {
	path := k.path
	for _, variant := range route.leftOutVariants(k) {
		k.path, k.isLeftOut = variant, true
		other := x.firstUsable(k)
		k.path, k.isLeftOut = path, false
		switch {
		case other == nil, x.standsForNotFound(other) && !other.redirectsToOwnPath(k):
			k.isVariant = true
			return other
		case x.Pools.overlap(other, route):
			route = route.borrowing(other)
			stock.Of(k.session).Cover(variant, other.Patterns())
		}
	}
	return route
}

// standsForNotFound reports whether a route ends the requests that another has left out. A page that has moved does not.
func (x *Table) standsForNotFound(r *Rule) bool {
	at := sort.Search(len(x.Routes), func(i int) bool { return x.Routes[i].Position >= r.Position })
	to := r.Config.Redirect
	sendsAllToOnePage := to != nil && r.match.paths == nil && to.Path != "" && !to.PathTemplate.Varies()
	return x.stances[at] == config.Refuses || r.Config.Fails() || sendsAllToOnePage
}

// A BorrowedFilter is an access rule or a limit of another route.
type BorrowedFilter struct {
	Route *Rule
	Index int // among the route's filters
}

// borrowing returns a copy of r that first runs the access rules and limits of another route, and the filters that identify the
// user for them.
func (r *Rule) borrowing(other *Rule) *Rule {
	var wanted []BorrowedFilter
	for i := range other.Config.Filters {
		wanted = append(wanted, BorrowedFilter{other, i})
	}
	both := *r
	both.Borrowed, both.appliedFilters = slices.Clip(r.Borrowed), slices.Clip(r.appliedFilters)
	// These filters are among the route's own, which run too late for a borrowed one that needs to know the user.
	var identifying []BorrowedFilter
	for _, b := range slices.Concat(other.Borrowed, wanted) {
		f := b.Route.appliedFilters[b.Index]
		isSame := func(known BorrowedFilter) bool {
			return known.Route.Position == b.Route.Position && known.Index == b.Index
		}
		isNeeded := f.role.Restricts() || f.role.Has(config.Identifies) && b.Route.Role.Restricts()
		if !isNeeded || slices.ContainsFunc(both.Borrowed, isSame) {
			continue
		}
		// A limit has its own counts, even if the route has an equal one. An equal condition may test another filter's user.
		if slices.Contains(both.appliedFilters, f) && !f.role.Has(config.LimitsRate) && !f.testsUser {
			if f.role.Has(config.Identifies) {
				identifying = append(identifying, b)
			}
			continue
		}
		if f.role.Has(config.LimitsRate|config.Authorizes) || f.testsUser {
			both.Borrowed, identifying = append(both.Borrowed, identifying...), nil
		}
		both.Borrowed, both.appliedFilters, both.Role = append(both.Borrowed, b), append(both.appliedFilters, f), both.Role|f.role
	}
	if len(both.Borrowed) == len(r.Borrowed) {
		return r
	}
	both.logins = slices.Concat(r.logins, other.logins)
	return &both
}

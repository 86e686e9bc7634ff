package engine

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
)

// A request for a variant of another route's path, such as /ADMIN for /admin, keeps its own route. It borrows the access
// rules and limits of the other one, which run between the listener's filters and its own; see route.Rule.Borrowed.

// borrowedFilters returns those of the route's borrowed filters whose conditions the request meets.
func (x *Exchange) borrowedFilters(r *route.Rule) (all []Filter, _ error) {
	if r == nil || r.Borrowed == nil {
		return nil, nil
	}
	readings := x.readings()
	for _, b := range r.Borrowed {
		f := x.View.Routes[b.Route.Position].Chain.Filters[b.Index]
		if slices.ContainsFunc(f.Condition.Headers(), x.View.Cleaner.IsIdentity) { // the listener's filters may verify it
			f.late = f.Condition
		} else if f.Condition != nil {
			applies, err := f.Condition.Applies(&readings)
			if err != nil {
				return nil, err
			}
			if !applies {
				continue
			}
			f.Condition = nil
		}
		all = append(all, f)
	}
	return all, nil
}

// borrowing returns the chain with further filters at an index.
func (c *Chain) borrowing(borrowed []Filter, at int, method string) *Chain {
	borrowed = slices.DeleteFunc(borrowed, func(f Filter) bool { // a named limit counts a request once
		return f.ShareName != "" && slices.ContainsFunc(c.Filters, func(own Filter) bool {
			return own.ShareName == f.ShareName && own.late == nil
		})
	})
	if len(borrowed) == 0 {
		return c
	}
	own := slices.Clone(c.Filters)
	// The cache has made its keys without the borrowed filters, so it would share one user's response with the others. It
	// still sees the writes, which invalidate responses.
	isUnknownToCache := func(f Filter) bool { return f.Role().Has(config.Authorizes|config.Identifies) || !f.Borrows }
	if c.cacheAt < len(own) && (method == "GET" || method == "HEAD") && slices.ContainsFunc(borrowed, isUnknownToCache) {
		own[c.cacheAt] = own[c.cacheAt].skipped()
	}
	joined := NewChain(slices.Concat(own[:at], borrowed, own[at:]))
	joined.own, joined.borrowed, joined.borrowedAt = own, len(borrowed), at
	return &joined
}

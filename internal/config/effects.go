package config

import "slices"

// Effect is what a key of a condition does to a request that meets it. This file decides the effect of every key in every
// place. The variants of paths, private responses, bad lists and the notes about access rules read only these decisions.
type Effect uint8

// The effects.
const (
	// Selects only chooses among ways to serve the request.
	Selects Effect = iota
	// Restricts refuses the request, or subjects it to an access rule or a limit. Such a path also covers its variants.
	Restricts
	// Admits gives the request what others do not get. It matches only as written, and a cache in front must not share
	// the response.
	Admits
)

// Effects holds the effects of the keys in one place, such as a route's `not`. The keys listener, host, sni, method and query
// always select, because every cache tells such requests apart.
type Effects struct {
	Path    Effect
	Address Effect // client, country and as
	Field   Effect // header, cookie and certificate
	// OnlyGrants is set if a client gains nothing by leaving a list in this place. Any other list may shut clients out.
	OnlyGrants bool
}

// Stance is what a route does with its requests.
type Stance uint8

// The stances.
const (
	Serves  Stance = iota // it sends content
	Diverts               // it redirects or responds with a 3xx or 5xx, as for a page that has moved or is in maintenance
	Refuses               // it responds with a 4xx, or diverts all but some networks from a path
)

// Stance returns the stance of the route on its own; see Stances.
func (r *Route) Stance() Stance {
	switch {
	case r.Redirect == nil && (r.Respond == nil || r.Respond.Status < 300):
		return Serves
	case r.Respond != nil && r.Respond.Status/100 == 4:
		return Refuses
	case r.Match.namesPath() && slices.ContainsFunc(r.Match.Not, func(c Conditions) bool { return c.TestsAddress() }):
		return Refuses
	}
	return Diverts
}

// IsClosed reports whether the route serves no content.
func (r *Route) IsClosed() bool { return r.Stance() != Serves }

// Fails reports whether the route responds with an error.
func (r *Route) Fails() bool { return r.Respond != nil && r.Respond.Status >= 400 }

// Stances returns the stance of each route. A route that diverts a path also refuses if an earlier route serves that path to
// some networks. If the earlier route serves them a whole host, or only a part of the path, a permanent redirect still counts
// as a page that has moved.
func Stances(routes []*Route) []Stance {
	all, exempt := make([]Stance, len(routes)), exemptions{}
	for i, r := range routes {
		all[i] = r.Stance()
		switch m := &r.Match; {
		case all[i] == Serves && m.TestsAddress():
			exempt.add(m)
		case all[i] == Diverts && m.namesPath() && len(exempt) > 0:
			hasMoved := r.Redirect != nil && (r.Redirect.Status == 301 || r.Redirect.Status == 308)
			if coversPath, overlaps := exempt.find(m); coversPath || overlaps && !hasMoved {
				all[i] = Refuses
			}
		}
	}
	return all
}

// namesPath reports whether the conditions hold only for some paths.
func (c *Conditions) namesPath() bool { return !slices.Contains(c.Paths(), "/") }

// TestsFields reports whether some condition depends on a header, a cookie or the client's certificate.
func (c *Conditions) TestsFields() bool { return len(c.Header)+len(c.Cookie)+len(c.Certificate) > 0 }

// TestsPaths reports whether the match or one of its exceptions names a path.
func (m *Match) TestsPaths() bool {
	return m.namesPath() || slices.ContainsFunc(m.Not, func(c Conditions) bool { return c.namesPath() })
}

// Effects returns the effects of the keys in the route's match, and of those under its `not`. role combines those of its filters.
func (r *Route) Effects(stance Stance, role Role) (match, not Effects) {
	if stance == Serves {
		match = Effects{Path: Selects, Address: Admits, Field: Admits, OnlyGrants: !role.AppliesInDoubt()}
		not = Effects{Path: Restricts, Address: Restricts, Field: Restricts}
		if role.Restricts() {
			match.Path = Restricts
		}
		if role.Has(Authorizes) {
			not.Address, not.Field = Admits, Admits
		}
		return match, not
	}
	match = Effects{Path: Selects, Address: Restricts, Field: Restricts}
	not = Effects{Path: Admits, Address: Admits, Field: Admits, OnlyGrants: true}
	if stance == Refuses {
		match.Path = Restricts
	}
	if !r.Match.namesPath() { // the whole host or listener demands the header, so the proxy in front adds it for everybody
		match.Field, not.Field = Selects, Selects
	}
	return match, not
}

// Effects returns the effects of the keys that make a filter with this role apply, and of those that make a request skip it.
// The first are under `when`, and under `not` in `unless`.
func (r Role) Effects() (applying, skipping Effects) {
	skipping.OnlyGrants = r.AppliesInDoubt()
	if r.Restricts() {
		applying = Effects{Path: Restricts, Address: Restricts, Field: Restricts}
	}
	switch {
	case r.Has(Authorizes):
		skipping.Path, skipping.Address, skipping.Field = Admits, Admits, Admits
	case !r.Has(AddsNoRights | Caches): // such as a header that selects the staff's page
		applying.Address, skipping.Address = Admits, Admits
	}
	return applying, skipping
}

// Restricts reports whether the filter is an access rule or a limit.
func (r Role) Restricts() bool { return r.Has(Authorizes | LimitsRate | LimitsBody | Challenges) }

// AppliesInDoubt reports whether it is safe to run the filter for a request that may not meet its conditions.
func (r Role) AppliesInDoubt() bool { return r.Has(Authorizes | AddsNoRights) }

// A placedCondition is a set of conditions with its effects, and with the effects of the opposite place.
type placedCondition struct {
	*Conditions
	Effects
	opposite Effects
}

// allConditions yields the conditions of all routes and filters.
func (c *Config) allConditions(yield func(placedCondition) bool) {
	yieldAll := func(m *Match, own, not Effects) bool {
		more := yield(placedCondition{&m.Conditions, own, not})
		for i := 0; more && i < len(m.Not); i++ {
			more = yield(placedCondition{&m.Not[i], not, own})
		}
		return more
	}
	for i, stance := range Stances(c.Routes) {
		r, role := c.Routes[i], Role(0)
		for j := range r.Filters {
			role |= r.Filters[j].role
		}
		if match, not := r.Effects(stance, role); !yieldAll(&r.Match, match, not) {
			return
		}
		for m := range r.preferences {
			if !yieldAll(m, Effects{OnlyGrants: true}, Effects{}) {
				return
			}
		}
	}
	for f := range c.allFilters {
		applying, skipping := f.role.Effects()
		for i := range f.When {
			if !yieldAll(&f.When[i], applying, skipping) {
				return
			}
		}
		for i := range f.Unless {
			if !yieldAll(&f.Unless[i], skipping, applying) {
				return
			}
		}
	}
}

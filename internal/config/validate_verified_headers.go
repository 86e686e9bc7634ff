package config

import (
	"slices"
	"strings"
)

// A condition finds a header that only filters set if one of them has verified it before: the proxy then tests the condition
// at its filter's turn. Otherwise it never finds the header, so that a limit for a certain user would never apply, for example.

// conditionsOnIdentity rejects the conditions on such a header that no earlier filter verifies. Other spellings of its name are
// left to AbsentHeaders, because stored configurations may have them.
func (v *validator) conditionsOnIdentity() {
	c := v.config
	identity := c.removedHeaders().identity
	if len(identity) == 0 {
		return
	}
	const hint = "put the filter that verifies it first; or " + compareOthers
	check := func(r *Route, filters []FilterSpec) {
		for i := range filters {
			for name := range filters[i].TestedHeaders {
				if hasSpelling(identity, name) && !c.isVerifiedBy(r, filters[:i], name) {
					v.errorNode(filters[i].place, CodeMatch, hint, "the condition of %s never finds header %q: "+
						"only a filter can set it, and no earlier filter verifies it", filters[i].Name, name)
				}
			}
		}
	}
	for _, l := range c.Listeners {
		check(nil, l.Filters)
	}
	for _, r := range c.Routes {
		check(r, r.Filters)
	}
}

// isVerifiedBy reports whether one of the filters verifies a header, or a filter on one of the route's listeners. r may be nil.
func (c *Config) isVerifiedBy(r *Route, filters []FilterSpec, name string) bool {
	return Verifies(filters, name) ||
		r != nil && slices.ContainsFunc(c.Listeners, func(l *Listener) bool { return r.Match.takes(l) && Verifies(l.Filters, name) })
}

// Verifies reports whether one of the filters sets a header that the conditions of later filters can test.
func Verifies(filters []FilterSpec, name string) bool {
	return slices.ContainsFunc(filters, func(f FilterSpec) bool { return hasSpelling(f.reserved.Verified, name) })
}

// hasSpelling is like hasName, but tells x_role from x-role. A filter sets only one of them, so no condition finds the other.
func hasSpelling(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}

// TestedHeaders yields the names of the headers that the conditions compare, in lower case.
func (c *FilterConditions) TestedHeaders(yield func(string) bool) {
	for m := range c.matches {
		for _, name := range m.headers() {
			if !yield(name) {
				return
			}
		}
	}
}

package config

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// AbsentHeaders returns a Refusal for each rule that reads a header before lbd has set it, although lbd removes the client's
// own. A route that denies by such a header would serve the client, and a limit would count addresses in place of users.
func AbsentHeaders(c *Config, _ map[string][]byte) (all Errors) {
	removed := c.removedHeaders()
	refuse := func(r *Route, hint, format string, args ...any) {
		if len(all) == maxErrors {
			return
		}
		e := Refusal(CodeMatch, "", hint, format, args...)
		if r != nil {
			e.File, e.Line, e.Column = r.File, r.Line, 1
		}
		all = append(all, e)
	}
	checkFilters := func(r *Route, owner string, filters []FilterSpec) {
		for i := range filters {
			for name := range filters[i].TestedHeaders {
				if hint := removed.hintFor(name); hint != "" && !c.isVerifiedBy(r, filters[:i], name) {
					refuse(r, hint, "the condition of %s on %s never finds header %q: %s", filters[i].Name, owner, name, notVerified)
				}
			}
		}
	}
	for _, l := range c.Listeners {
		if l.Name == l.WrittenName() {
			checkFilters(nil, "listener "+l.Name, l.Filters)
		}
	}
	for _, r := range c.Routes {
		for _, name := range r.Match.headers() {
			hint := removed.hintFor(name)
			if hint == "" && c.isOverwrittenFor(r, name) {
				hint = compareOthers
			}
			if hint != "" && c.isVerifiedBy(r, r.Filters, name) {
				hint = "test it in a filter's `when` or `unless`, or in `prefer`"
			}
			if hint != "" {
				refuse(r, hint, "route %q never finds header %q: %s", r.Label(), name, onlyLbdSets)
			}
		}
		checkFilters(r, "route "+quote(r.Label()), r.Filters)
		for m := range r.preferences {
			for _, name := range m.headers() {
				if hint := removed.hintFor(name); hint != "" && !c.isVerifiedBy(r, r.Filters, name) {
					refuse(r, hint, "prefer on route %q never finds header %q: %s", r.Label(), name, notVerified)
				}
			}
		}
		if limit, name, setter := c.earlyLimit(r, &removed); limit != nil {
			hint := "move " + limit.Name + " after " + setter.Name
			if !hasName(setter.reserved.Identity, name) {
				hint = "write its placeholders in `by`"
			}
			refuse(r, hint, "%s on route %q never finds header %q: %s sets it later", limit.Name, r.Label(), name, setter.Name)
		}
	}
	return all
}

const (
	onlyLbdSets   = "only lbd sets it, and routes are selected before any filter runs"
	notVerified   = "only lbd sets it, and no earlier filter verifies it"
	compareOthers = "compare the path, the client or a header that clients send"
)

// removedHeaders names the request headers that the proxy removes before it selects a route.
type removedHeaders struct {
	identity, fromProxy []string
	hasProxies          bool
}

func (c *Config) removedHeaders() removedHeaders {
	reserved := c.Reserved()
	slices.Sort(reserved.Identity)
	slices.Sort(reserved.FromProxy)
	return removedHeaders{slices.Compact(reserved.Identity), slices.Compact(reserved.FromProxy), c.mayHaveProxies()}
}

// hintFor says what to do about a condition on a removed header. It returns "" for any other header.
func (h *removedHeaders) hintFor(name string) string {
	switch {
	case hasName(h.identity, name), httpfield.IsServerVariable(name):
		return compareOthers
	case !h.hasProxies && (hasName(h.fromProxy, name) || httpfield.IsForwarded(name) || httpfield.IsFromProxy(name)):
		return "list the proxy that sends it in trusted; or " + compareOthers
	}
	return ""
}

func hasName(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return httpfield.SameName(other, name) })
}

// isOverwrittenFor reports whether each listener of the route sets the header for all requests, and so removes the client's.
func (c *Config) isOverwrittenFor(r *Route, name string) (isOverwritten bool) {
	sets := func(f FilterSpec) bool { return hasName(f.reserved.Sets, name) && hasName(f.Reserved().Discards, name) }
	copies := func(f FilterSpec) bool { return hasName(f.reserved.Copies, name) }
	for _, l := range c.Listeners {
		if r.Match.takes(l) {
			isOverwritten = slices.ContainsFunc(l.Filters, sets) && !slices.ContainsFunc(l.Filters, copies)
			if !isOverwritten {
				return false
			}
		}
	}
	return isOverwritten
}

// earlyLimit finds a limit, among the filters of a route and its listeners, whose key has a header that is set only later.
// The filter `headers` is always too late, because it edits only the backend's copy of the request.
func (c *Config) earlyLimit(r *Route, removed *removedHeaders) (limit *FilterSpec, header string, setter *FilterSpec) {
	for _, l := range c.Listeners {
		if !r.Match.takes(l) || !slices.ContainsFunc(l.Filters, limitsRate) && !slices.ContainsFunc(r.Filters, limitsRate) {
			continue
		}
		chain := slices.Concat(l.Filters, r.Filters)
		for i := range chain {
			for _, name := range chain[i].keyHeaders() {
				identifies := func(f FilterSpec) bool { return hasName(f.reserved.Identity, name) }
				sets := func(f FilterSpec) bool {
					return identifies(f) || hasName(f.reserved.FromProxy, name) || hasName(f.reserved.Sets, name)
				}
				at := slices.IndexFunc(chain, sets)
				if at >= 0 && removed.hintFor(name) != "" && !slices.ContainsFunc(chain[:i], identifies) {
					return &chain[i], name, &chain[at]
				}
			}
		}
	}
	return nil, "", nil
}

func limitsRate(f FilterSpec) bool { return f.role.Has(LimitsRate) }

// keyHeaders returns the headers by which a limit counts.
func (f *FilterSpec) keyHeaders() (names []string) {
	if !limitsRate(*f) {
		return nil
	}
	for _, t := range f.templates {
		for _, v := range t.Values() {
			if v.Kind == placeholder.Header {
				names = append(names, v.Name)
			}
		}
	}
	return append(names, f.goesBy...)
}

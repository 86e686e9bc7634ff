package config

import (
	"reflect"
	"slices"
)

// routeKey is one host and one path of a route. "" stands for all hosts, and "/" for all paths.
type routeKey struct{ host, path string }

// maxSameKey limits the search for shadowed routes. Many routes can have the same host and path, and a later route is
// compared with at most this many of them.
const maxSameKey = 100

// noteShadowed warns about a route that gets no requests, because earlier routes take them all. For each combination of
// the route's listeners, paths and hosts, it looks for one earlier route that takes all those requests. So it misses
// some cases, such as when one earlier route takes the GET requests and another takes the rest.
func (v *validator) noteShadowed() {
	earlier := map[routeKey][]*Route{}
	for _, r := range v.config.Routes {
		var by *Route
		for _, path := range r.Match.Paths() {
			by = v.shadow(earlier, r, path)
			if by == nil {
				break
			}
		}
		if by != nil {
			v.config.noted.hiddenBy[r] = by
			v.noteIn(r, wholeRoute, "write it before that one",
				"this route gets no request: the route on line %s already matches all of them", LineIn(by.File, by.Line))
		}
		for _, path := range r.Match.Paths() {
			for _, host := range hostsOf(r) {
				key := routeKey{host, simplestPath(path)}
				earlier[key] = append(earlier[key], r)
			}
		}
	}
}

// HiddenBy returns an earlier route that takes the requests of r, if r gets none. It returns nil if the configuration was
// parsed without Options.Notes.
func (c *Config) HiddenBy(r *Route) *Route {
	if c.noted == nil {
		return nil
	}
	return c.noted.hiddenBy[r]
}

func hostsOf(r *Route) []string {
	if len(r.Match.Host) == 0 {
		return []string{""}
	}
	return r.Match.Host
}

// shadow returns an earlier route that hides a path of r, or nil if r may get requests for that path.
func (v *validator) shadow(earlier map[routeKey][]*Route, r *Route, path string) (by *Route) {
	wider := widerPaths(path)
	for _, l := range v.config.Listeners {
		if !r.Match.takes(l) {
			continue
		}
		for _, host := range hostsOf(r) {
			covering := func(one *Route) bool { return v.covers(one, r, l) }
			found := -1
			for key := range routeKeys(WiderHosts(host), wider) {
				same := earlier[key][:min(maxSameKey, len(earlier[key]))]
				found = slices.IndexFunc(same, covering)
				if found >= 0 {
					by = same[found]
					break
				}
			}
			if found < 0 {
				return nil
			}
		}
	}
	return by
}

func routeKeys(names, prefixes []string) func(yield func(routeKey) bool) {
	return func(yield func(routeKey) bool) {
		for _, host := range names {
			for _, path := range prefixes {
				if !yield(routeKey{host, path}) {
					return
				}
			}
		}
	}
}

// covers reports whether route `one` matches at least the same requests as route `other`, on listener l. It does not
// compare hosts and paths, because the caller has already done so.
func (v *validator) covers(one, other *Route, l *Listener) bool {
	a, b := &one.Match, &other.Match
	listed := coversList(a.Method, b.Method) && coversList(a.Country, b.Country) && coversList(a.AS, b.AS)
	clients := len(a.Client) == 0 ||
		len(b.Client) > 0 && !slices.ContainsFunc(b.Client, func(n Network) bool { return !n.isWithin(a.Client) })
	excludes := slices.ContainsFunc(a.Not, func(not Conditions) bool {
		return !slices.ContainsFunc(b.Not, func(other Conditions) bool { return reflect.DeepEqual(not, other) })
	})
	values := coversValues(a.Header, b.Header) && coversValues(a.Query, b.Query) && coversValues(a.Cookie, b.Cookie) &&
		coversValues(a.Certificate, b.Certificate)
	return a.takes(l) && listed && clients && coversHosts(a.SNI, b.SNI) && !excludes && values && !v.mayLeadBack(one.Redirect, l)
}

// coversList reports whether one list of alternatives accepts all that another does. An empty list accepts everything.
func coversList[T comparable](wide, narrow []T) bool {
	return len(wide) == 0 || len(narrow) > 0 && !slices.ContainsFunc(narrow, func(one T) bool { return !slices.Contains(wide, one) })
}

// isWithin reports whether one of the networks contains n. If n names a file, only an entry that names the same file
// counts, because the file's contents can change.
func (n Network) isWithin(networks []Network) bool {
	return slices.ContainsFunc(networks, func(o Network) bool {
		return n.File != "" && o.File == n.File || o.Prefix.Bits() <= n.Prefix.Bits() && o.Prefix.Contains(n.Prefix.Addr())
	})
}

// mayLeadBack reports whether a redirect could lead to the URL that was requested. A redirect route skips such
// requests, so they still reach the later routes. For example, a redirect to https skips requests that already use
// https.
func (v *validator) mayLeadBack(r *Redirect, l *Listener) bool {
	return r != nil && (r.Scheme == "" || r.Scheme == string(l.Protocol) || v.config.mayHaveProxies())
}

package route

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// Condition is the compiled form of a filter's "when" and "unless" settings. It never changes.
type Condition struct {
	when, unless []listenerMatcher
	role         config.Role // the filter's role
	headers      []string    // see Headers
}

// listenerMatcher is a matcher that also checks the listener. Routes need no such check, because each listener has its
// own Table.
type listenerMatcher struct {
	matcher
	config *config.Match
}

// Applies reports whether a filter runs for a request.
//
// Backends may read the same request in different ways, and the condition may hold for some of these readings but not
// for others. Applies then takes the safe choice: it runs a filter that rejects clients, and it skips a cache. Other
// filters might grant access or restrict it, so neither choice is safe. For them Applies returns an error, as
// Table.Select does for an ambiguous request.
func (c *Condition) Applies(r *Readings) (bool, error) {
	if method := r.session.Request.Method; c.role.Has(config.Caches) && method != "GET" && method != "HEAD" {
		// Always run a cache for methods such as POST. It stores nothing, but must invalidate the responses that it has
		// cached for other clients.
		return true, nil
	}
	r.isListed, r.hasSecret = false, false
	applies := c.appliesTo(&r.lookup)
	switch {
	case r.agree(c, applies):
		return applies, nil
	case c.role.AppliesInDoubt():
		return true, nil
	case c.role.Has(config.Caches):
		return false, nil
	}
	return false, errUnclearCondition
}

var errUnclearCondition = errors.New("backends read this request in different ways, and only some of them meet the condition of a filter")

func (c *Condition) holds(k *lookup) bool {
	matches := func(m listenerMatcher) bool { return m.isOn(k.session.Request.Listener) && m.matches(k) }
	return c.onSafeSide(k, func() bool {
		return (c.when == nil || slices.ContainsFunc(c.when, matches)) && !slices.ContainsFunc(c.unless, matches)
	})
}

// AppliesToConnection reports whether a filter's Connect phase runs. The phase runs if the filter could apply to any
// request from this client.
func (c *Condition) AppliesToConnection(listener string, client netip.AddrPort) bool {
	k := &lookup{session: &l7.Session{Request: &l7.Request{Client: client}}}
	may := func(m listenerMatcher) bool {
		fitsConnection := m.isOn(listener) && m.matchClient(k)
		return fitsConnection && (m.config.NeedsRequest() || m.matches(k))
	}
	must := func(m listenerMatcher) bool { return !m.config.NeedsRequest() && may(m) }
	return c.onSafeSide(k, func() bool {
		return (c.when == nil || slices.ContainsFunc(c.when, may)) && !slices.ContainsFunc(c.unless, must)
	})
}

func (m *listenerMatcher) isOn(listener string) bool {
	written, _, _ := strings.Cut(listener, ":") // the name as configured, such as "web" for "web:8080"
	return len(m.config.Listener) == 0 || slices.Contains(m.config.Listener, written)
}

// NewCondition compiles the conditions of a filter with the given role, or returns nil if the filter has no conditions.
// files holds the files that the conditions name.
func NewCondition(f *config.FilterSpec, role config.Role, files *Files) (c *Condition, err error) {
	if !f.IsConditional() {
		return nil, nil
	}
	c = &Condition{role: role, headers: slices.Collect(f.TestedHeaders)}
	applying, skipping := role.Effects()
	c.when, err = newListenerMatchers(f.When, applying, skipping, files)
	if err == nil {
		c.unless, err = newListenerMatchers(f.Unless, skipping, applying, files)
	}
	for i := range c.when {
		c.when[i].markFavouring(true)
	}
	for i := range c.unless {
		c.unless[i].markFavouring(false)
	}
	return c, err
}

// newListenerMatchers takes the effects of the entries' own keys, and of those under their `not`.
func newListenerMatchers(list []config.Match, own, not config.Effects, files *Files) (all []listenerMatcher, _ error) {
	for i := range list {
		m, err := newMatcher(&list[i].Conditions, list[i].Not, i, files)
		if err != nil {
			return nil, err
		}
		m.markSecrets(own, not)
		m.coverVariants(own)
		for j := range m.not {
			m.not[j].coverVariants(not)
		}
		all = append(all, listenerMatcher{matcher: m, config: &list[i]})
	}
	return all, nil
}

func (m *matcher) coverVariants(e config.Effects) {
	if e.Path == config.Restricts && m.paths != nil {
		m.ownRare().covering = newCoveringPaths(m.paths)
	}
}

// Readings lists the different ways in which backends may interpret a request.
type Readings struct {
	lookup           // the canonical reading
	paths   []string // nil if all backends read the path alike
	tooMany bool     // the path has too many readings to list
}

// ReadingsOf returns a request's readings. The arguments are the same as for Select.
func ReadingsOf(s *l7.Session, host h1.Authority, normalize bool) Readings {
	path, unambiguous := urlpath.OfTarget(s.Request.Target)
	r := Readings{lookup: lookup{session: s, host: host.Name, port: host.Port, path: path}}
	if unambiguous || !strings.HasPrefix(path, "/") {
		return r
	}
	r.path = urlpath.Canonical(path)
	if normalize {
		path = urlpath.Normal(path)
	}
	all, err := urlpath.Readings(path)
	for i := range all {
		all[i] = urlpath.DecodeEscapes(all[i], urlpath.Visible)
	}
	r.paths, r.tooMany = all, err != nil
	return r
}

// AsWritten makes conditions ignore the variants of the path.
func (r *Readings) AsWritten() { r.asWritten = true }

// agree reports whether c gives the same result for all readings of the request. The caller must first evaluate c for
// the canonical reading, and pass that result as the last argument.
func (r *Readings) agree(c *Condition, want bool) bool {
	if r.tooMany && c.comparesPaths() {
		return false
	}
	k, method := r.lookup, r.session.Request.Method
	for _, k.unknownMethod = range [...]bool{false, true} {
		if k.unknownMethod && method == strings.ToUpper(method) {
			break
		}
		k.path = r.path
		if k.unknownMethod && c.appliesTo(&k) != want || !c.holdsForOtherValues(&k, want) {
			return false
		}
		for _, k.path = range r.paths {
			if c.appliesTo(&k) != want || !c.holdsForOtherValues(&k, want) {
				return false
			}
		}
	}
	return true
}

// holdsForOtherValues reports whether c gives the expected result however a backend reads repeated values. For example,
// in ?a=1&a=2 some backends take the first value and others the last. Table.withValueReadings makes the same check for
// routes.
func (c *Condition) holdsForOtherValues(k *lookup, want bool) bool {
	semicolons := strings.Contains(k.session.Request.Query(), ";")
	if k.hasOneReading(semicolons) {
		return true
	}
	other := *k
	for _, other.values = range otherReadings {
		if other.isRedundant(semicolons) {
			continue
		}
		if c.appliesTo(&other) != want {
			return false
		}
	}
	return !other.spellings.areMixed()
}

func (c *Condition) comparesPaths() bool {
	hasPaths := func(m matcher) bool { return m.paths != nil }
	compares := func(m listenerMatcher) bool { return hasPaths(m.matcher) || slices.ContainsFunc(m.not, hasPaths) }
	return slices.ContainsFunc(c.when, compares) || slices.ContainsFunc(c.unless, compares)
}

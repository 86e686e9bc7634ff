package route

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// A cache in front of the proxy tests no conditions. It would give everybody the response for a client that a condition
// admits, and give that client the refusal for a stranger. So both are private; see config.Admits.

// markSecrets finds the tests that tell an admitted client from a stranger, who has neither the header nor the cookie.
func (m *matcher) markSecrets(own, not config.Effects) {
	for i := range m.values {
		v := &m.values[i]
		isField := v.source == fromHeader || v.source == fromCookie || v.source == fromCertificate
		v.isSecret = isField && (own.Field == config.Admits && !v.absent || own.Field == config.Restricts && v.absent)
	}
	for i := range m.not {
		m.not[i].markSecrets(not, own)
	}
}

func (m *matcher) hasSecrets() bool {
	return slices.ContainsFunc(m.values, func(v valueMatch) bool { return v.isSecret }) ||
		slices.ContainsFunc(m.not, func(not matcher) bool { return not.hasSecrets() })
}

// indexAdmissions returns a table of the routes that admit some clients, without their conditions besides host and path.
// It returns nil if there are none.
func indexAdmissions(routes []*Rule) (*Table, error) {
	var copies []*Rule
	for _, r := range routes {
		if r.Config.IsClosed() || !r.Config.Match.TestsAddress() && !(r.match.hasSecrets() && r.Config.Match.TestsPaths()) {
			continue
		}
		places := matcher{hosts: r.match.hosts, paths: r.match.paths, rareConditions: &rareConditions{hostPatterns: r.match.hostPatterns}}
		copies = append(copies, &Rule{match: places, Position: r.Position})
	}
	if copies == nil {
		return nil, nil
	}
	return indexRoutes(copies)
}

// ruleOf returns the route for one reading of a request, or nil. Every reading can make the response private: a backend may
// serve /admin for /admin;x, which only the admitted clients get past the proxy.
func (x *Table) ruleOf(k *lookup) *Rule {
	route := x.firstRule(k)
	x.keepPrivate(route, k)
	return route
}

// keepPrivate marks the response if other clients would not get it. route is the result of the lookup k, and may be nil.
func (x *Table) keepPrivate(route *Rule, k *lookup) {
	isRefused := route == nil || route.respondsItself() && route.Config.IsClosed()
	if !k.isListed && !k.hasSecret && !isRefused || !k.session.Trusted() {
		return
	}
	if k.isListed || k.hasSecret && x.isAdmittedBySecret(route, *k) || isRefused && x.admitsOthers(route, *k) {
		stock.Of(k.session).RestrictBehindProxy()
	}
}

// isAdmittedBySecret reports whether a stranger would meet a further access rule, or would be refused this path.
func (x *Table) isAdmittedBySecret(route *Rule, k lookup) bool {
	k.isStranger = true
	switch other := x.firstRule(&k); {
	case route == nil:
		return false
	case other == nil:
		return route.Config.Match.TestsPaths()
	case other.Config.IsClosed():
		return other.Position != route.Position && (route.Config.Match.TestsPaths() || other.Config.Match.TestsPaths())
	default:
		return !route.includes(other, config.Authorizes)
	}
}

// admitsOthers reports whether another client could avoid a refusal, which is a closed route or nil.
func (x *Table) admitsOthers(refusal *Rule, k lookup) bool {
	if refusal != nil {
		m := &refusal.Config.Match
		blocksByField := m.TestsFields() && refusal.Config.Stance() == config.Refuses
		if blocksByField || refusal.match.hasSecrets() ||
			slices.ContainsFunc(m.Not, func(c config.Conditions) bool { return c.TestsAddress() }) {
			return true
		}
	}
	if x.admissions == nil {
		return false
	}
	i := x.admissions.firstMatch(&k, 0)
	return k.isVariant || i < len(x.admissions.Routes) && (refusal == nil || x.admissions.Routes[i].Position < refusal.Position)
}

// appliesTo reports whether the filter applies to one reading of a request. As in Table.ruleOf, each can make the response private.
func (c *Condition) appliesTo(k *lookup) bool {
	applies := c.holds(k)
	c.keepPrivate(k, applies)
	return applies
}

// keepPrivate marks the response if the filter's conditions have singled the client out. applies is their result for k.
func (c *Condition) keepPrivate(k *lookup, applies bool) {
	if !k.isListed && !k.hasSecret || !k.session.Trusted() {
		return
	}
	applying, skipping := c.role.Effects()
	isAdmitted := k.isListed && (applying.Address == config.Admits || skipping.Address == config.Admits)
	if !isAdmitted && k.hasSecret && !applies && skipping.Field == config.Admits {
		stranger := *k
		stranger.isStranger = true
		isAdmitted = c.holds(&stranger)
	}
	if isAdmitted {
		stock.Of(k.session).RestrictBehindProxy()
	}
}

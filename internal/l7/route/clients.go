package route

import (
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/geoip"
	"github.com/cirque-lb/lb/internal/netlist"
)

// While a file with a list is bad, nobody knows whether a client that is now missing from it was removed on
// purpose. And a list can admit its clients or shut them out, depending on the routes around it. So such a client is
// looked up twice. The present content decides, unless the last good content is known to give the client less.
// A list under `not` keeps shutting the client out of its route.

// newClients returns one list for each file of networks, and one more for the networks written in the configuration.
// It also returns the last good contents of the files that are bad.
func newClients(networks []config.Network, files *Files) (lists, lastGood []netlist.List, _ error) {
	var listed []netip.Prefix
	for _, n := range networks {
		if n.File == "" {
			listed = append(listed, n.Prefix)
			continue
		}
		l, err := files.List(n.File)
		if present := config.Present(files.Contents, n.File); err == nil && present != n.File {
			lastGood = append(lastGood, l)
			l, err = files.List(present)
		}
		if err != nil {
			return nil, nil, err
		}
		lists = append(lists, l)
	}
	if listed != nil {
		lists = append(lists, netlist.Of(listed))
	}
	return lists, lastGood, nil
}

// matchClient reports whether the client's address meets `client`, `country` and `as`.
func (m *matcher) matchClient(k *lookup) bool {
	if m.origin != nil && !m.origin.matches(k) {
		return false
	}
	if len(m.clients) == 0 {
		return true
	}
	client := k.session.Client()
	contains := func(l netlist.List) bool { return l.Contains(client) }
	if slices.ContainsFunc(m.clients, contains) {
		k.isListed = true
		return true
	}
	if slices.ContainsFunc(m.lastGood, contains) {
		k.wasListed = true
		return k.usesLastGood
	}
	return false
}

// origin holds the conditions `country` and `as`. An address that the database lacks meets neither.
type origin struct {
	db        *geoip.DB
	countries []string
	systems   []uint32 // sorted
}

func newOrigin(m *config.Conditions, files *Files) *origin {
	if len(m.Country)+len(m.AS) == 0 {
		return nil
	}
	return &origin{files.GeoIP, m.Country, slices.Sorted(slices.Values(m.AS))}
}

func (o *origin) matches(k *lookup) bool {
	client := k.session.Client()
	if o.countries != nil && !slices.Contains(o.countries, o.db.Country(client)) {
		return false
	}
	if o.systems != nil {
		if _, found := slices.BinarySearch(o.systems, o.db.AS(client)); !found {
			return false
		}
	}
	k.isListed = true
	return true
}

// String returns the keys of the conditions.
func (o *origin) String() string {
	switch {
	case o.systems == nil:
		return "country"
	case o.countries == nil:
		return "as"
	}
	return "country or as"
}

// firstRule returns the route for one reading of a request, or nil.
func (x *Table) firstRule(k *lookup) *Rule {
	present := x.firstUsable(k)
	if !k.wasListed || present == nil || present.Config.IsClosed() {
		return present
	}
	k.usesLastGood = true
	former, wasExcluded := x.firstUsable(k), present.match.excludes(k)
	k.usesLastGood = false
	if former == nil || former.Config.IsClosed() || former.restricts(present) {
		return former
	}
	if wasExcluded && !present.restricts(former) {
		return nil // the list may block the one route or permit the other, so the client gets neither
	}
	return present
}

// restricts reports whether r serves the same as other, behind the same filters or further guards.
func (r *Rule) restricts(other *Rule) bool {
	destination := func(c *config.Route) config.Route {
		return config.Route{Pool: c.Pool, Split: c.Split, Prefer: c.Prefer, Respond: c.Respond, Files: c.Files}
	}
	return r.hasFiltersOf(other, config.Authorizes|config.AddsNoRights) && config.Equal(destination(r.Config), destination(other.Config))
}

// onSafeSide returns the result of a test that says whether the filter applies. If the present and the last good lists
// disagree, a guard applies, and a cache does not.
func (c *Condition) onSafeSide(k *lookup, applies func() bool) bool {
	present := applies()
	if !k.wasListed {
		return present
	}
	k.usesLastGood = true
	former := applies()
	k.usesLastGood = false
	switch {
	case c.role.AppliesInDoubt():
		return present || former
	case c.role.Has(config.Caches):
		return present && former
	}
	return present
}

package route

import (
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/urlquery"
)

// routeGroup holds the routes with the same host and path. These routes differ only in their methods, clients, header
// fields, query parameters and cookies.
type routeGroup struct {
	routes []int32 // route indices, in configuration order
	// byCondition indexes each route of a large group by one of the route's conditions. Routes without conditions are
	// stored under the zero key. The map is nil for a small group.
	byCondition  map[condition][]int32
	fieldLengths uint64 // bit n is set if a header name in byCondition is n bytes long (modulo 64)
	hasQueries   bool   // byCondition has query parameters
	longestQuery int    // the length of the longest name among those parameters
	hasCookies   bool
	hasNames     bool          // byCondition has names without a value
	networkSizes []networkSize // the sizes of the clients' networks in byCondition
}

// networkSize is the address family and the prefix length of a network.
type networkSize struct {
	is4  bool
	bits uint8
}

// maxIndexedNetworks is the most networks by which a route is indexed. A longer list may be named by many routes, and
// would be copied for each.
const maxIndexedNetworks = 64

// fewRoutes is the largest group size at which comparing all routes is faster than using a map.
const fewRoutes = 8

// condition is a key in routeGroup.byCondition. It describes a method, network, header field, query parameter or cookie
// that a route requires. If the route matches the value by pattern, the key leaves out the value. Names and methods are stored
// as case-insensitive hashes. A collision is harmless, because it only adds routes to compare.
type condition struct {
	name     uint64
	value    string
	anyValue bool
}

// These are the kinds of condition. The kind seeds the hash of the name.
const (
	byMethod uint64 = iota + 1
	byField
	byQuery
	byCookie
	byClient
)

func conditionOf(kind uint64, name, value string) condition {
	hash := kind
	for i := range len(name) {
		hash = (hash ^ uint64(httpfield.NameByte(name[i]))) * 1099511628211 // as FNV-1a
	}
	return condition{name: hash, value: value}
}

func conditionOfNetwork(p netip.Prefix) condition {
	hash, address := byClient<<8|uint64(p.Bits()), p.Addr().As16()
	for _, b := range address {
		hash = (hash ^ uint64(b)) * 1099511628211
	}
	return condition{name: hash}
}

func (g *routeGroup) add(i int) {
	if n := len(g.routes); n == 0 || g.routes[n-1] != int32(i) { // a route may list a host twice
		g.routes = append(g.routes, int32(i))
	}
}

// index builds byCondition for a large group. Each route is stored under whichever of its conditions is rarest in the
// group.
func (g *routeGroup) index(routes []*Rule) {
	if len(g.routes) <= fewRoutes {
		return
	}
	counts := map[condition]int{}
	for _, i := range g.routes {
		for _, any := range routes[i].match.conditions() {
			for _, c := range any {
				counts[c]++
			}
		}
	}
	g.byCondition = map[condition][]int32{}
	for _, i := range g.routes {
		m := &routes[i].match
		rarest, least := []condition{{}}, math.MaxInt
		for _, any := range m.conditions() {
			sum := 0
			for _, c := range any {
				sum += counts[c]
			}
			if sum < least {
				rarest, least = any, sum
			}
		}
		for _, c := range rarest {
			g.byCondition[c] = append(g.byCondition[c], i)
		}
		for _, p := range m.indexedNetworks() {
			if size := (networkSize{p.Addr().Is4(), uint8(p.Bits())}); !slices.Contains(g.networkSizes, size) {
				g.networkSizes = append(g.networkSizes, size)
			}
		}
		g.hasNames = g.hasNames || rarest[0].anyValue
		for _, c := range m.values {
			switch c.source {
			case fromHeader:
				g.fieldLengths |= 1 << (len(c.name) % 64)
			case fromQuery:
				g.hasQueries, g.longestQuery = true, max(g.longestQuery, len(c.name))
			case fromCookie:
				g.hasCookies = true
			}
		}
	}
}

// conditions returns a route's conditions as lists of alternatives. A request must meet one condition from each list.
func (m *matcher) conditions() [][]condition {
	var all [][]condition
	if len(m.methods) > 0 {
		var methods []condition
		for _, method := range m.methods {
			if c := conditionOf(byMethod, method, ""); !slices.Contains(methods, c) {
				methods = append(methods, c)
			}
		}
		all = append(all, methods)
	}
	for _, c := range m.values {
		if c.absent || c.source == fromUpgrade {
			continue
		}
		kind := [...]uint64{fromHeader: byField, fromQuery: byQuery, fromCookie: byCookie}[c.source]
		oneOf := []condition{{name: conditionOf(kind, c.name, "").name, anyValue: true}}
		if !c.anyValue && c.patterns == nil && c.lists == nil {
			oneOf = nil
			for _, value := range c.exact {
				oneOf = append(oneOf, conditionOf(kind, c.name, value))
			}
		}
		all = append(all, oneOf)
	}
	var networks []condition
	for _, p := range m.indexedNetworks() {
		networks = append(networks, conditionOfNetwork(p))
	}
	if networks != nil {
		all = append(all, networks)
	}
	return all
}

// indexedNetworks returns the networks of the route's clients, including those in the last good contents of its lists. It
// returns none if they are too many.
func (m *matcher) indexedNetworks() (all []netip.Prefix) {
	for _, l := range slices.Concat(m.clients, m.lastGood) {
		if len(all)+len(l) > maxIndexedNetworks {
			return nil
		}
		all = append(all, l...)
	}
	return all
}

// group searches the routes of a group.
func (s *search) group(g *routeGroup) {
	if g == nil {
		return
	}
	if g.byCondition == nil {
		s.list(g.routes)
		return
	}
	// If a request repeats a field or a parameter, the index yields the same routes each time. To bound that work,
	// allow as many comparisons as the group has routes. Once they are used up, fall back to a linear search.
	r, left := s.session.Request, len(g.routes)
	left -= s.list(g.byCondition[condition{}])
	left -= s.list(g.byCondition[conditionOf(byMethod, r.Method, "")])
	if g.networkSizes != nil {
		left -= s.networks(g)
	}
	for i := 0; i < len(r.Header) && left >= 0; i++ {
		if f := &r.Header[i]; g.fieldLengths>>(len(f.Name)%64)&1 != 0 {
			left -= s.named(g, conditionOf(byField, f.Name, f.Value))
		}
	}
	if g.hasQueries {
		for p := range urlquery.Parameters(r.Query(), s.values.semicolons) {
			left -= s.parameter(g, p)
			if left < 0 {
				break
			}
		}
	}
	if g.hasCookies {
		for c := range httpfield.Cookies(r.Header) {
			left -= s.named(g, conditionOf(byCookie, c.Name, c.Value))
			if left < 0 {
				break
			}
		}
	}
	if left < 0 {
		s.list(g.routes)
	}
}

// networks searches the routes that are indexed by a network with the client's address.
func (s *search) networks(g *routeGroup) (compared int) {
	client := s.session.Client()
	for _, size := range g.networkSizes {
		if size.is4 == client.Is4() {
			p, _ := client.Prefix(int(size.bits)) // the size fits the family
			compared += s.list(g.byCondition[conditionOfNetwork(p)])
		}
	}
	return compared
}

// parameter searches the routes that test any name that p has according to Parameter.HasName. For example, a[b][] may
// be read as a or as a[b]. The hash of a name already ignores case and punctuation.
func (s *search) parameter(g *routeGroup, p urlquery.Parameter) (compared int) {
	name, value := strings.TrimLeft(urlquery.Decode(p.Name), " "), urlquery.Decode(p.Value)
	for end := range min(len(name), g.longestQuery) + 1 {
		if end == len(name) || name[end] == '[' || name[end] == 0 {
			compared += s.named(g, conditionOf(byQuery, name[:end], value))
		}
	}
	return compared
}

// named searches the routes that test one header field, parameter or cookie, whose name and value are in c. It first
// tries the routes that require exactly this value, and then the routes that are indexed by the name alone. It returns
// how many routes it compared.
func (s *search) named(g *routeGroup, c condition) (compared int) {
	compared = s.list(g.byCondition[c])
	if g.hasNames {
		compared += s.list(g.byCondition[condition{name: c.name, anyValue: true}])
	}
	return compared
}

// list searches a list of routes, in order. It returns the number of routes that it
// compared.
func (s *search) list(routes []int32) (compared int) {
	if s.from > 0 {
		at, _ := slices.BinarySearch(routes, int32(s.from))
		routes = routes[at:]
	}
	for n, i := range routes {
		if int(i) >= s.best {
			return n
		}
		if s.Routes[i].match.matchOthers(s.lookup) {
			s.best = int(i)
			return n
		}
	}
	return len(routes)
}

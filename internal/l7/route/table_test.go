package route

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// searchAll finds the first matching route by comparing all of them. An index must return
// the same.
func searchAll(routes []*Rule, k *lookup, from int) int {
	for i := from; i < len(routes); i++ {
		if m := &routes[i].match; m.matchHost(k.host) && m.matchPath(k.path) && m.matchOthers(k) {
			return i
		}
	}
	return len(routes)
}

// fataler is a *testing.T or a *rapid.T.
type fataler interface {
	Helper()
	Fatal(...any)
}

func indexOf(t fataler, matches []config.Match) *Table {
	t.Helper()
	var routes []*Rule
	for i := range matches {
		r, err := NewRule(&config.Route{Match: matches[i]}, len(routes), nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		routes = append(routes, r)
	}
	x, err := NewTable(routes)
	if err != nil {
		t.Fatal(err)
	}
	return x
}

func matching(c config.Conditions) config.Match { return config.Match{Conditions: c} }

func lookupOf(method, host, target string, fields ...l7.Field) *lookup {
	r := &l7.Request{Method: method, Host: host, Target: target, Header: fields}
	return &lookup{session: &l7.Session{Request: r}, host: host, path: urlpath.Raw(r.Target)}
}

var (
	somePaths   = []string{"/", "/a", "/a/", "/a/b", "/a/b/", "/a/bc", "/ab", "/a//b", "/b", "*"}
	someHosts   = []string{"a", "b.a", "c.b.a", "x.b.a", "ba", ".a", ".b.a", "a.", "", "[::1]"}
	someMethods = []string{"GET", "HEAD", "POST"}
	someNames   = []string{"x", "y", "longer"}
	someValues  = []string{"1", "2", ""}

	someNetworks = []config.Network{{Prefix: netip.MustParsePrefix("10.0.0.0/8")}, {Prefix: netip.MustParsePrefix("2001:db8::/32")}}
	someClients  = []string{"10.1.2.3:1", "[::ffff:10.1.2.3]:1", "192.0.2.1:1", "[2001:db8::1]:1"}
)

// drawMatch draws a match of few different words, so that many matches fit a request.
func drawMatch(t *rapid.T) config.Match {
	m := config.Match{Conditions: drawConditions(t)}
	if rapid.IntRange(0, 4).Draw(t, "has not") == 0 {
		not := drawConditions(t)
		m.Not = append(m.Not, not)
	}
	return m
}

func drawConditions(t *rapid.T) config.Conditions {
	some := func(of []string, label string) []string {
		return rapid.SliceOfN(rapid.SampledFrom(of), 0, 2).Draw(t, label)
	}
	pairs := func(label string) map[string]config.Values {
		values := rapid.SampledFrom([]config.Values{{"1"}, {"2"}, {""}, {"1", "2"}, {"1", "1"}, {"~"}, {}, {"~^[23]"}, {"1", "~^$"}})
		return rapid.MapOfN(rapid.SampledFrom(someNames), values, 0, 1).Draw(t, label)
	}
	m := config.Conditions{
		Host: some([]string{"a", "*.a", "b.a", "*.b.a", "c.b.a", "[::1]", "b.*", "c.b.*", "c.*", `~^[cx]\.b`, "~a$"}, "hosts"),
	}
	for range rapid.IntRange(0, 3).Draw(t, "paths") {
		switch rapid.IntRange(0, 3).Draw(t, "path kind") {
		case 1:
			m.Path = append(m.Path, rapid.SampledFrom(somePaths[:9]).Draw(t, "prefix"))
		case 2:
			m.Path = append(m.Path, "="+rapid.SampledFrom(somePaths[:9]).Draw(t, "exact"))
		case 3:
			expressions := []string{"^/a", "b", "^/a/b$", "/ab|/a/b", "^/(a|b)/?$", ".", "b/$", "^/a/b"}
			m.Path = append(m.Path, "~"+rapid.SampledFrom(expressions).Draw(t, "expression"))
		}
	}
	if rapid.IntRange(0, 2).Draw(t, "conditions") == 0 {
		m.Method, m.Header, m.Query, m.Cookie = some(someMethods, "methods"), pairs("header"), pairs("query"), pairs("cookie")
		m.Client = rapid.SampledFrom([][]config.Network{nil, someNetworks[:1], someNetworks}).Draw(t, "clients")
	}
	return m
}

func drawLookup(t *rapid.T) *lookup {
	one := func(of []string, label string) string { return rapid.SampledFrom(of).Draw(t, label) }
	target, separator := one(somePaths, "path"), "?"
	for range rapid.IntRange(0, 3).Draw(t, "parameters") {
		target += separator + one([]string{"x", "y", "%78", "longer", "X", "x[]", "+y", "y%00z"}, "name") +
			"=" + one([]string{"1", "2", "", "%31"}, "value")
		separator = "&"
	}
	var fields []l7.Field
	for range rapid.IntRange(0, 3).Draw(t, "fields") {
		fields = append(fields, l7.Field{Name: one([]string{"x", "X", "Y", "Longer", "other"}, "field"), Value: one(someValues, "content")})
	}
	for range rapid.IntRange(0, 2).Draw(t, "cookies") {
		fields = append(fields, l7.Field{Name: "Cookie", Value: "z=1; " + one(someNames, "cookie") + "=" + one(someValues, "cookie value")})
	}
	k := lookupOf(one([]string{"GET", "HEAD", "POST", "post"}, "method"), one(someHosts, "host"), target, fields...)
	k.session.Request.Client = netip.MustParseAddrPort(one(someClients, "client"))
	k.values.spellings = rapid.Bool().Draw(t, "spellings")
	return k
}

func TestARouteIndexFindsTheFirstMatchingRoute(t *testing.T) {
	mostRoutes := 60
	if testing.Short() {
		mostRoutes = 8
	}
	rapid.Check(t, func(t *rapid.T) {
		var matches []config.Match
		for range rapid.IntRange(0, mostRoutes).Draw(t, "routes") {
			m := drawMatch(t)
			// Some matches are repeated, because the index of a long group is different.
			for range rapid.SampledFrom([]int{1, 1, 1, 12}).Draw(t, "times") {
				m.Header = maps.Clone(m.Header)
				if len(m.Header) > 0 {
					m.Header[someNames[len(matches)%3]] = config.Values{fmt.Sprint(len(matches) % 5)}
				}
				matches = append(matches, m)
			}
		}
		x := indexOf(t, matches)
		for range mostRoutes / 2 {
			k := drawLookup(t)
			for from := 0; from <= len(matches); from++ {
				want := searchAll(x.Routes, k, from)
				if got := x.firstMatch(k, from); got != want {
					r := k.session.Request
					t.Fatalf("%s %s at %q with %v, from route %d on: route %d of the index, %d of the list",
						r.Method, r.Target, k.host, r.Header, from, got, want)
				}
				from = want
			}
		}
	})
}

func TestAnIndexFindsARouteBehindManyRepeatedValues(t *testing.T) {
	for source, request := range map[string]func(int) string{
		"header": func(n int) string { return "/" + strings.Repeat("|x: a0", n) + "|x: b" },
		"query":  func(n int) string { return "/?" + strings.Repeat("x=a0&", n) + "x=b" },
		"cookie": func(n int) string { return "/|cookie: " + strings.Repeat("x=a0; ", n) + "x=b" },
	} {
		matches := make([]config.Match, fewRoutes+1)
		for i := range fewRoutes {
			decode(t, fmt.Sprintf("client: 10.0.0.0/8, %s: { x: a%d }", source, i), &matches[i])
		}
		decode(t, source+": { x: b }", &matches[fewRoutes])
		x := indexOf(t, matches)
		for repeats := range 2 * fewRoutes {
			s, _ := requestOf(request(repeats))
			if got := x.firstMatch(&lookup{session: s, path: "/"}, 0); got != fewRoutes {
				t.Errorf("%s: got route %d", request(repeats), got)
			}
		}
	}
}

func TestPatternsMatchHostsAndServerNames(t *testing.T) {
	x := indexOf(t, []config.Match{
		matching(config.Conditions{SNI: []string{"*.vip.example", "~^x*$"}}),
		matching(config.Conditions{Host: []string{"app.*"}}),
		matching(config.Conditions{Host: []string{`~^pr-\d+\.`, "other"}}),
	})
	for _, c := range []struct {
		host, serverName, named string
		want                    int
	}{
		{"app.example", "A.Vip.example", "app.", 0}, {"a", "xx", "", 0}, {"a.vip.example", "", "", 3},
		{"app.shop.example", "vip.example", "app.", 1}, {"app", "", "", 3}, {"apps.example", "", "", 3}, {"my.app.example", "", "", 3},
		{"pr-7.example", "", `~^pr-\d+\.`, 2}, {"pr-x.example", "", "", 3}, {"other", "", "other", 2},
	} {
		k := lookupOf("GET", c.host, "/")
		k.session.Request.ServerName = c.serverName
		if got := x.firstMatch(k, 0); got != c.want || k.namedHost.Name != c.named {
			t.Errorf("host %q, server name %q: route %d of %q, want %d of %q", c.host, c.serverName, got, k.namedHost.Name, c.want, c.named)
		}
	}
}

func TestALongGroupOfRoutesIgnoresTheCaseOfMethods(t *testing.T) {
	matches := []config.Match{matching(config.Conditions{Method: []string{"POST"}})}
	for i := range 2 * fewRoutes {
		matches = append(matches, matching(config.Conditions{Method: []string{"GET"},
			Header: map[string]config.Values{"x": {fmt.Sprint(i)}}}))
	}
	matches = append(matches, config.Match{})
	x := indexOf(t, matches)
	for _, method := range []string{"POST", "post", "Post"} {
		if got := x.firstMatch(lookupOf(method, "a", "/"), 0); got != 0 {
			t.Errorf("%s: route %d, want the route for POST", method, got)
		}
	}
}

// manyRoutes has configurations with n routes, each with a request for the last route.
var manyRoutes = []struct {
	name    string
	match   func(i int) config.Conditions
	request func(last int) *lookup
}{
	{"hosts", func(i int) config.Conditions { return config.Conditions{Host: []string{fmt.Sprintf("h%d.example", i)}} },
		func(last int) *lookup { return lookupOf("GET", fmt.Sprintf("h%d.example", last), "/index.html") }},
	{"wildcards", func(i int) config.Conditions {
		return config.Conditions{Host: []string{fmt.Sprintf("*.h%d.example", i)}}
	},
		func(last int) *lookup { return lookupOf("GET", fmt.Sprintf("www.h%d.example", last), "/index.html") }},
	{"wildcards at the end", func(i int) config.Conditions { return config.Conditions{Host: []string{fmt.Sprintf("h%d.*", i)}} },
		func(last int) *lookup { return lookupOf("GET", fmt.Sprintf("h%d.shop.example", last), "/index.html") }},
	{"expressions for hosts", func(i int) config.Conditions {
		return config.Conditions{Host: []string{fmt.Sprintf(`~^tenant-%d-[a-z]+\.example$`, i)}}
	},
		func(last int) *lookup {
			return lookupOf("GET", fmt.Sprintf("tenant-%d-eu.example", last), "/index.html")
		}},
	{"prefixes", func(i int) config.Conditions {
		return config.Conditions{Path: []string{fmt.Sprintf("/service-%d/", i)}}
	},
		func(last int) *lookup { return lookupOf("GET", "a.example", fmt.Sprintf("/service-%d/users/17", last)) }},
	{"exact paths", func(i int) config.Conditions { return config.Conditions{Path: []string{fmt.Sprintf("=/page/%d", i)}} },
		func(last int) *lookup { return lookupOf("GET", "a.example", fmt.Sprintf("/page/%d", last)) }},
	{"expressions", func(i int) config.Conditions {
		return config.Conditions{Path: []string{fmt.Sprintf(`~^/service-%d/[a-z]+/\d+$`, i)}}
	},
		func(last int) *lookup { return lookupOf("GET", "a.example", fmt.Sprintf("/service-%d/users/17", last)) }},
	{"header values", func(i int) config.Conditions {
		return config.Conditions{Header: map[string]config.Values{"X-Tenant": {fmt.Sprint(i)}}}
	},
		func(last int) *lookup {
			return lookupOf("GET", "a.example", "/", l7.Field{Name: "Accept", Value: "*/*"},
				l7.Field{Name: "x-tenant", Value: fmt.Sprint(last)})
		}},
	{"header names", func(i int) config.Conditions {
		return config.Conditions{Header: map[string]config.Values{fmt.Sprint("X-Tenant-", i): {"1"}}}
	},
		func(last int) *lookup {
			return lookupOf("GET", "a.example", "/", l7.Field{Name: "Accept", Value: "*/*"},
				l7.Field{Name: fmt.Sprint("x-tenant-", last), Value: "1"})
		}},
	{"parameters", func(i int) config.Conditions {
		return config.Conditions{Query: map[string]config.Values{"tenant": {fmt.Sprint(i)}}}
	},
		func(last int) *lookup { return lookupOf("GET", "a.example", fmt.Sprint("/?page=1&tenant=", last)) }},
}

func TestASearchOfManyRoutesAllocatesNothing(t *testing.T) {
	for _, c := range manyRoutes {
		const n = 2000
		matches := make([]config.Match, n)
		for i := range matches {
			matches[i] = matching(c.match(i))
		}
		x, k := indexOf(t, matches), c.request(n-1)
		if got := x.firstMatch(k, 0); got != n-1 {
			t.Errorf("%s: found route %d, want the last one", c.name, got)
		}
		if allocations := testing.AllocsPerRun(100, func() { x.firstMatch(k, 0) }); allocations != 0 {
			t.Errorf("%s: %v allocations, want 0", c.name, allocations)
		}
	}
}

func BenchmarkRouteIndex(b *testing.B) {
	for _, c := range manyRoutes {
		for _, n := range []int{1, 1000, 10_000} {
			matches := make([]config.Match, n)
			for i := range matches {
				matches[i] = matching(c.match(i))
			}
			x, k := indexOf(b, matches), c.request(n-1)
			b.Run(fmt.Sprintf("%s/%d", c.name, n), func(b *testing.B) {
				for b.Loop() {
					x.firstMatch(k, 0)
				}
			})
		}
	}
}

func BenchmarkBuildRouteIndex(b *testing.B) {
	for _, c := range manyRoutes {
		matches := make([]config.Match, 10_000)
		for i := range matches {
			matches[i] = matching(c.match(i))
		}
		routes := indexOf(b, matches).Routes
		b.Run(c.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := NewTable(routes); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func TestRoutesThatDifferOnlyInTheirClientsAreIndexed(t *testing.T) {
	var matches []config.Match
	for i := range 200 {
		for _, network := range []string{"10.0.%d.0/24", "10.1.0.%d/32", "2001:db8:%d::/48"} {
			matches = append(matches, matching(config.Conditions{Client: []config.Network{{Prefix: netip.MustParsePrefix(fmt.Sprintf(network, i))}}}))
		}
	}
	x := indexOf(t, matches)
	for c, routes := range x.anyHost.anyPath.byCondition {
		if len(routes) != 1 {
			t.Fatalf("%v has %d routes", c, len(routes))
		}
	}
	for client, want := range map[string]int{"10.0.7.9": 21, "::ffff:10.1.0.7": 22, "2001:db8:7::1": 23, "192.0.2.1": len(matches)} {
		k := lookupOf("GET", "a", "/")
		k.session.Request.Client = netip.AddrPortFrom(netip.MustParseAddr(client), 1)
		if got := x.firstMatch(k, 0); got != want {
			t.Errorf("%s: got route %d, want %d", client, got, want)
		}
	}
}

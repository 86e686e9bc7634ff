package route

import (
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// A rule alone, a small table and a table with an index must all agree.
func TestEachConditionAdmitsOnlyItsRequests(t *testing.T) {
	type list = []string
	for text, c := range map[string]struct {
		name       string
		meet, miss list
	}{
		`host: B.Example`:            {"host", list{"/|host: b.example.:80"}, list{"/", "/|host: ab.example", "/|host: b.example.org"}},
		`host: "*.b"`:                {"host", list{"/|host: a.b", "/|host: c.a.b"}, list{"/|host: b", "/|host: aab", "/|host: a.b.c"}},
		`host: "B.*"`:                {"host", list{"/|host: b.c", "/|host: b.c.d"}, list{"/|host: b", "/|host: bb.c"}},
		`host: [b, "~^c"]`:           {"host", list{"/|host: b", "/|host: cd"}, list{"/"}},
		`sni: ["*.b", "c.*", "~^$"]`: {"sni", list{"/|sni: A.B", "/|sni: c.d"}, list{"/", "/|sni: b", "/|sni: ac.", "/|sni: .bc"}},
		`path: /a`:                   {"path", list{"/a", "/a/", "/a/b", "/%61"}, list{"/", "/ab", "/b/a"}},
		`path: [/a, /long/path]`:     {"path", list{"/a/b", "/long/path"}, list{"/ab", "/long"}},
		`path: /a/`:                  {"path", list{"/a/", "/a/b"}, list{"/a"}},
		`path: =/a`:                  {"path", list{"/a?b"}, list{"/a/"}},
		`path: =/`:                   {"path", list{"/"}, list{"/a"}},
		`path: [/a, /]`:              {"", list{"/b", "OPTIONS *"}, nil},
		`path: '~^/abc\d$'`:          {"path", list{"/abc1"}, list{"/abcd", "/"}},
		`method: [PUT, POST]`:        {"method", list{"PUT /", "post /"}, list{"/"}},
		`client: 10.0.0.0/8`:         {"client", list{"/|client: 10.0.0.1", "/|client: [::ffff:10.0.0.1]"}, list{"/"}},
		`header: { x: [a, b] }`:      {"header x", list{"/|X: a", "/|x: c|x: b|x: c"}, list{"/", "/|x: A", "/|y: a"}},
		`header: { x: [a, "~^b"] }`:  {"header x", list{"/|x: a", "/|x: bc"}, list{"/|x: cb"}},
		`header: { x: true }`:        {"header x", list{"/|x: ", "/|x: a"}, list{"/"}},
		`header: { x: false }`:       {"header x", list{"/"}, list{"/|x: "}},
		`header: { upgrade: a }`:     {"header upgrade", list{"/|upgrade: A", "/|upgrade: b, a"}, list{"/", "/|upgrade: b"}},
		`header: { upgrade: true }`:  {"header upgrade", list{"/|upgrade: a"}, list{"/"}},
		`query: { upgrade: "a b" }`:  {"query upgrade", list{"/?x&upgrade=a+b"}, list{"/|upgrade: a b", "/?UPGRADE=a+b"}},
		`cookie: { x: a }`:           {"cookie x", list{"/|cookie: y=b; x=a"}, list{"/|x: a", "/|cookie: x=b"}},
		`not: [{ path: /a, method: GET }, { host: b }]`: {"not", list{"/", "PUT /a"}, list{"/a", "/|host: b"}},
	} {
		var m config.Match
		decode(t, text, &m)
		for _, copies := range []int{1, fewRoutes + 1} {
			x := indexOf(t, slices.Repeat([]config.Match{m}, copies))
			for i, request := range slices.Concat(c.meet, c.miss) {
				want, mismatch := x.Routes[0], ""
				if i >= len(c.meet) {
					want, mismatch = nil, c.name
				}
				s, host := requestOf(request)
				if got := x.Routes[0].Mismatch(s, host); got != mismatch {
					t.Errorf("%s: %s misses %q, want %q", text, request, got, mismatch)
				}
				if got, _ := x.Select(s, host, false, new(Host)); got != want {
					t.Errorf("%s, %d times: %s gets the route %+v", text, copies, request, got)
				}
			}
		}
	}
}

// This saves memory in a configuration with 100 000 sites.
func TestRoutesByHostAndPathShareTheirEmptyConditions(t *testing.T) {
	x := indexOf(t, []config.Match{matching(config.Conditions{Host: []string{"a"}, Path: []string{"/b"}})})
	if x.Routes[0].match.rareConditions != &noConditions {
		t.Error("the route has conditions of its own")
	}
}

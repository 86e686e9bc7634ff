package route

import (
	"testing"
)

func TestARedirectIsSkippedOnlyIfItLeadsToTheSameURL(t *testing.T) {
	for _, c := range []struct {
		redirect, request, want string
		loops                   bool
	}{
		{`scheme: https`, "/a?b", "/a?b", true},
		{`scheme: https`, "/a//b", "/a//b", true},
		{`scheme: http`, "/a?b", "/a?b", false},
		{`scheme: https, query: drop`, "/a?b", "/a", false},
		{`host: a.example`, "/|host: A.example:443", "a.example/", true},
		{`host: a.example`, "/|host: a.example:8443", "a.example/", false},
		{`host: b.example`, "/", "b.example/", false},
		{`path: /a`, "/%61", "/a", true},
		{`path: /a`, "/b", "/a", false},
		{`path: /a, query: drop`, "/b?c", "/a", false},
		{`path: /a, query: keep`, "/b", "/a", false},
		{`path: "/a#f", query: keep`, "/a?c", "/a?c#f", true},
		{`path: "/a?b", query: keep`, "/a?c", "/a?b&c", false},
		{`path: "/{1}"`, "/x/y", "/y", false},
		{`merge_slashes: true`, "/a//b?c//d", "/a/b?c//d", false},
		{`merge_slashes: true`, "/a?c//d", "/a?c//d", true},
	} {
		routes := `{ match: { path: "~([^/]*)$" }, redirect: { ` + c.redirect + ` } }`
		x, _ := routerOf(t, "listeners: { web: { bind: '127.0.0.1:1' } }\nroutes: [ "+routes+" ]")
		s, authority := requestOf(c.request)
		host, target, err := x.Rules[0].RedirectOf(s)
		loops := x.Rules[0].Mismatch(s, authority) == "redirect"
		if err != nil || host+target != c.want || loops != c.loops {
			t.Errorf("%+v: got %s%s, %v, loops: %v", c, host, target, err, loops)
		}
	}
	expectRoutes(t, `{ redirect: { path: /a } }, { pool: app }`, map[string]int{"/": 0, "/a": 1})
}

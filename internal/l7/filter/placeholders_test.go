package filter

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// sendWithoutRedirects returns the status, the Location or else the body, and the header.
func sendWithoutRedirects(t *testing.T, p *proxytest.Proxy, target string, fields ...string) (string, http.Header) {
	t.Helper()
	req, err := http.NewRequest("GET", p.URL+target, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Host = "shop.example"
	for i := 0; i < len(fields); i += 2 {
		req.Header.Add(fields[i], fields[i+1])
	}
	res, err := raw.Transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode >= 400 {
		return fmt.Sprint(res.StatusCode), res.Header
	}
	return fmt.Sprint(res.StatusCode, " ", res.Header.Get("Location"), text(t, res)), res.Header
}

func TestPlaceholdersReachBackendsAndClients(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host, r.RequestURI, " ", r.Header["X-Real-Ip"], r.Header["X-Tenant"])
	})
	p := proxytest.Start(t, All, `
node: { name: edge1 }
routes:
  - { match: { path: "~^/old/(.*)" }, redirect: { path: "/new/{1}", query: keep } }
  - { match: { path: "~^(?P<rest>/dir.*?)/*$" }, redirect: { path: "{rest}" } }
  - { match: { path: /www }, redirect: { host: "www.{host}", query: drop } }
  - { match: { path: /in }, redirect: { path: "/login?to={uri}" } }
  - { match: { path: "~^/u/(?P<id>[^/]+)" }, filters: [rewrite: { to: "/users/{id}", host: "{id}.internal" }], pool: app }
  - { match: { path: /t }, filters: [rewrite: { prefix: /t, to: "/tenants/{cookie.t}" }], pool: app }
  - { match: { path: "~^/r(.*)" }, filters: [rewrite: { regex: "^/(r).*", to: "/$1{method}/{1}" }], pool: app }
  - filters:
      - headers:
          request: { set: { x-real-ip: "{client}", x-tenant: "{query.t}" } }
          response: { set: { x-by: "{node} {backend}" } }
    pool: app
pools: { app: { backends: ["`+app+`"] } }`)
	for target, want := range map[string]string{
		"/old/a%2Fb?x=1":     "308 http://shop.example/new/a%2Fb?x=1",
		"/dir/a/":            "308 http://shop.example/dir/a",
		"/dir/a":             "200 shop.example/dir/a [127.0.0.1] []",
		"/www?x=1":           "308 http://www.shop.example/www",
		"/in?a=1&b":          "308 http://shop.example/login?to=%2Fin%3Fa%3D1%26b",
		"/u/ann/x?y":         "200 ann.internal/users/ann?y [] []",
		"/u/a@b":             "400",
		"/t/x":               "200 shop.example/tenants/a%2Fb/x [] []",
		"/r$1":               "200 shop.example/rGET/$1 [] []",
		"/r../x":             "400",
		"/?t=a%0D%0Ax-b:%20": "200 shop.example/?t=a%0D%0Ax-b:%20 [127.0.0.1] [a%0D%0Ax-b:]",
	} {
		fields := []string{"X-Real-IP", "1.1.1.1", "Cookie", "t=a/b"}
		if target == "/dir/a" {
			fields = append(fields, "X-Tenant", "forged")
		}
		if got, _ := sendWithoutRedirects(t, p, target, fields...); strings.ReplaceAll(got, "][", "] [") != want {
			t.Errorf("%s: got %q, want %q", target, got, want)
		}
	}
	if _, h := sendWithoutRedirects(t, p, "/"); h.Get("X-By") != "edge1 "+app {
		t.Errorf("x-by is %q", h.Get("X-By"))
	}
}

func TestRedirectsAndRewritesHaveQueriesAndFragments(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RequestURI) })
	p := proxytest.Start(t, All, `
routes:
  - { match: { path: [=/login, =/] }, redirect: { path: "/#/login", query: keep } }
  - { match: { path: /app }, redirect: { host: "www.{authority}", path: "/#{path}?from={url}" } }
  - { match: { path: /up }, redirect: { path: "/a/{query.to}#b" } }
  - { match: { path: "~^/user/(.*)" }, filters: [rewrite: { to: "/user?id={1}" }], pool: app }
  - { filters: [rewrite: { query: { set: { site: "{host}" } } }, cache], pool: app }
pools: { app: { backends: ["`+app+`"] } }`)
	for target, want := range map[string]string{
		"/login?a=1":    "308 http://shop.example/?a=1#/login",
		"/?site=other":  "200 /?site=shop.example", // the redirect would loop
		"/app/x?a=1&b":  "308 http://www.shop.example/#/app/x?from=http:%2F%2Fshop.example%2Fapp%2Fx%3Fa%3D1%26b",
		"/up?to=..":     "400",
		"/user/1&a=b?c": "200 /user?id=1%26a%3Db",
	} {
		if got, _ := sendWithoutRedirects(t, p, target); got != want {
			t.Errorf("%s: got %s, want %s", target, got, want)
		}
	}
}

func TestARedirectMergesSlashesAndMatchesNoOtherPath(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RequestURI) })
	p := proxytest.Start(t, All, `
routes: [redirect: { merge_slashes: true }, pool: app]
pools: { app: { backends: ["`+app+`"] } }`)
	for target, want := range map[string]string{
		"/a///%62//?c=//":  "308 http://shop.example/a/%62/?c=//",
		"//other.example":  "308 http://shop.example/other.example",
		"/a%2F%2Fb%2E?c//": "200 /a%2F%2Fb%2E?c//",
	} {
		if got, _ := sendWithoutRedirects(t, p, target); got != want {
			t.Errorf("%s: got %s, want %s", target, got, want)
		}
	}
}

func TestAHashKeyKeepsEqualValuesOnOneBackend(t *testing.T) {
	var backends []string
	for i := range 4 {
		backends = append(backends, `"`+origin(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) })+`"`)
	}
	p := proxytest.Start(t, All, `
routes: [{ match: { path: "~^/rooms/(?P<room>[^/]+)" }, pool: app }, { pool: app }]
pools: { app: { balance: maglev, hash: { key: "k{room|query.room}" }, backends: [`+strings.Join(backends, ",")+`] } }`)
	byKey, withoutKey := map[string]bool{}, map[string]bool{}
	for room := range 40 {
		a, _ := sendWithoutRedirects(t, p, fmt.Sprint("/rooms/", room, "/state"))
		b, _ := sendWithoutRedirects(t, p, fmt.Sprint("/sync?room=", room))
		c, _ := sendWithoutRedirects(t, p, "/sync")
		byKey[a], withoutKey[c] = true, true
		if a != b {
			t.Errorf("room %d is on %s and on %s", room, a, b)
		}
	}
	if len(byKey) < 2 || len(withoutKey) < 2 {
		t.Errorf("rooms are on %v, and other requests on %v", byKey, withoutKey)
	}
}

func TestALimitCountsAllSpellingsOfAKeyTogether(t *testing.T) {
	p := proxytest.Start(t, All, `routes: [{ filters: [rate_limit: { per_second: 0.001, by: "{path} {query.key|client}" }], respond: {} }]`)
	for _, c := range [][2]string{
		{"/a?key=k", "200 "}, {"/%61?key=%6B", "429"}, {"/b?key=k", "200 "}, {"/a?key=x&key=k", "400"},
		{"/a?key=127.0.0.1", "200 "}, {"/a", "200 "}, {"/a?key=", "429"},
	} {
		if got, _ := sendWithoutRedirects(t, p, c[0]); got != c[1] {
			t.Errorf("%s: got %q, want %q", c[0], got, c[1])
		}
	}
}

func TestAGatewayGetsEachReadingInItsPath(t *testing.T) {
	sso := origin(t, func(w http.ResponseWriter, r *http.Request) {
		if r.RequestURI == "/check/admin/x?s=a%26b" || !strings.HasSuffix(r.RequestURI, "?s=a%26b") {
			w.WriteHeader(403)
		}
	})
	p := proxytest.Start(t, All, `
routes: [{ filters: [forward_auth: { pool: sso, path: "/check{path}?s={header.x-s}", cache: 1m }], respond: {} }]
pools: { sso: { backends: ["`+sso+`"] } }`)
	for target, want := range map[string]string{"/public": "200 ", "/admin/x": "403", "/admin;a/x": "403"} {
		if got, _ := sendWithoutRedirects(t, p, target, "x-s", "a&b"); got != want {
			t.Errorf("%s: got %q, want %q", target, got, want)
		}
	}
}

func TestAGatewayIsNotAskedAboutOneOfSeveralValues(t *testing.T) {
	p := proxytest.Start(t, All, `
routes: [{ filters: [forward_auth: { pool: sso, path: "/check?q={query.s}&h={header.s}&c={cookie.s}" }], respond: {} }]
pools: { sso: { backends: ["`+origin(t, func(http.ResponseWriter, *http.Request) {})+`"] } }`)
	for _, c := range [][]string{
		{"200 ", "/?s=a;b&s=a;b&t=1&t=2", "s", "a", "s", "a"},
		{"400", "/?s=a&s=b"}, {"400", "/?s=a&x;s=b"}, {"400", "/", "s", "a", "s", "b"}, {"400", "/", "Cookie", "s=a; s=b"},
	} {
		if got, _ := sendWithoutRedirects(t, p, c[1], c[2:]...); got != c[0] {
			t.Errorf("%v: got %q, want %q", c[1:], got, c[0])
		}
	}
}

func TestAHeaderCannotAddCookies(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("Cookie")) })
	p := proxytest.Start(t, All, through(`headers: { request: { set: { cookie: "{header.cookie}; l={header.l}" } } }`, app))
	const want = "200 a=1; b=2; l=en%3B%20admin=1"
	if got, _ := sendWithoutRedirects(t, p, "/", "Cookie", "a=1; b=2", "l", "en; admin=1"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTheCacheStoresAResponseForEachValueInItsKey(t *testing.T) {
	var fetches atomic.Int32
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fetches.Add(1)
		w.Header().Set("Cache-Control", "max-age=600")
		fmt.Fprint(w, r.Header.Get("X-Lang"), r.URL.Path)
	})
	p := proxytest.Start(t, All, through(`headers: { request: { set: { x-lang: "{header.l}" }, remove: [l] } },`+
		`rewrite: { prefix: /, to: "/{query.v}" }, cache: { key: { header: [x-lang] } }`, app))
	for range 2 {
		for _, c := range [][2]string{{"en", "1"}, {"fr", "1"}, {"en", "2"}} {
			if got, _ := sendWithoutRedirects(t, p, "/x?v="+c[1], "l", c[0]); got != "200 "+c[0]+"/"+c[1]+"/x" {
				t.Errorf("%v: got %q", c, got)
			}
		}
	}
	if n := fetches.Load(); n != 3 {
		t.Errorf("%d fetches, want 3", n)
	}
}

func TestUnsafeAndUnknownPlaceholdersAreRejected(t *testing.T) {
	const realIP = `headers: { request: { set: { x-real-ip: "{client}" } } }`
	for route, want := range map[string]string{
		`filters: [headers: { request: { set: { a: "{clinet}" } } }]`:                     `did you mean "client"?`,
		`filters: [headers: { request: { set: { a: "{ client }" } } }]`:                   `no placeholder { client }`,
		`filters: [headers: { request: { set: { a: "{1}" } } }]`:                          `has no group 1`,
		`filters: [headers: { request: { set: { a: "{header.content_length}" } } }]`:      `is always dropped from requests`,
		`filters: [headers: { response: { set: { Location: "{query.to}" } } }]`:           `could send clients to another host`,
		`filters: [rewrite: { to: "{uri}" }]`:                                             `write {path}`,
		`filters: [rewrite: { prefix: /a, to: /b/$1 }]`:                                   `write {1}`,
		`filters: [rate_limit: { per_second: 1, by: "{backend}" }]`:                       `not known yet`,
		`filters: [` + realIP + `, cache]`:                                                `proxy_headers: { real_ip: true }`,
		`filters: [headers: { request: { set: { x-forwarded-port: "{port}" } } }, cache]`: `proxy_headers: { port: true }`,
		`filters: [headers: { request: { set: { a: "{cookie.a}" } } }, cache]`:            `key: { header: [a] }`,
		`filters: [cache: { key: { header: [x-real-ip] } }, ` + realIP + `]`:              `move this filter before cache`,
		`filters: [cache, rewrite: { to: "/{cookie.a}" }]`:                                `move this filter before cache`,
		`filters: [cache, headers: { response: { set: { a: "{header.origin}" } } }]`:      `move this filter before cache`,
		`filters: [rewrite: { host: "{header.a}.example" }, cache]`:                       `a purge of the client's URL`,
		`filters: [rewrite: { host: "{backend}" }, cache]`:                                `move this filter after cache`,
		`match: { path: "~^/(?P<path>.*)" }, redirect: { path: "/a/{path}" }`:             `rename the group`,
		`match: { path: "~^/(.*)" }, redirect: { path: /new/$1 }`:                         `write {1}`,
		`match: { path: "~^/(.*)" }, redirect: { host: "{1}.example" }`:                   `could send clients to another host`,
		`redirect: { path: "{query.to}" }`:                                                `begin it with /`,
		`redirect: { path: "/a b" }`:                                                      `percent-encode spaces`,
		`filters: [rewrite: { host: "{header.host}" }]`:                                   `write {authority}`,
		`filters: [rewrite: { host: $http_host }]`:                                        `write {authority}`,
		`filters: [rewrite: { query: { set: { a: "{client}" } } }, cache]`:                `a purge of the client's URL`,
	} {
		if !strings.Contains(route, "redirect:") {
			route += ", respond: {}"
		}
		_, err := config.Parse([]byte("routes: [{ "+route+" }]"), config.Options{Filters: Check()})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", route, err, want)
		}
	}
}

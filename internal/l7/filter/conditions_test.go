package filter

import (
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

const conditionRoutes = `
routes:
  - { match: { path: [/a, =/b, "~^/c[0-9]$"] }, respond: { body: paths } }
  - { match: { path: ["~^/x/(.*)", "~^/y/(.*)"] }, redirect: { path: "/z/{1}" } }
  - { match: { header: { accept: '~(activity|ld)\+json' } }, respond: { body: pattern } }
  - { match: { header: { upgrade: websocket } }, respond: { body: upgrade } }
  - { match: { query: { since: true, full: false } }, respond: { body: presence } }
  - { match: { query: { v: ["1", "~^a b"] } }, respond: { body: list } }
  - { match: { cookie: { canary: "true" } }, respond: { body: cookie } }
  - { match: { path: /office, client: [192.0.2.0/24, { file: office.lst }] }, respond: { body: office } }
  - { respond: { body: none } }
`

func TestRoutesMatchPatternsPresenceListsAndFiles(t *testing.T) {
	files := map[string][]byte{"office.lst": []byte("# here\n127.0.0.0/8\n")}
	p := proxytest.StartWithFiles(t, All, files, conditionRoutes)
	for _, c := range [][]string{
		{"paths", "/a/x"}, {"paths", "/b"}, {"paths", "/c1"}, {"none", "/b/x"}, {"http://shop.example/z/1", "/y/1"},
		{"pattern", "/", "Accept", "text/html, application/ld+json"}, {"none", "/", "Accept", "text/html"},
		{"upgrade", "/", "Connection", "upgrade", "Upgrade", "WebSocket"},
		{"presence", "/?since"}, {"presence", "/?x&since=1"}, {"none", "/?since=1&full="},
		{"list", "/?v=1"}, {"list", "/?v=a+bc"}, {"none", "/?v=2"},
		{"cookie", "/", "Cookie", "a=b; canary=true"}, {"none", "/", "Cookie", "xcanary=true"},
		{"office", "/office"},
	} {
		if got, _ := sendWithoutRedirects(t, p, c[1], c[2:]...); got[min(4, len(got)):] != c[0] {
			t.Errorf("%v: got %q, want %q", c[1:], got, c[0])
		}
	}

	c := p.Configure(conditionRoutes)
	r := &l7.Request{Listener: "web", Method: "GET", Host: "a", Target: "/office?since&full"}
	e, err := proxy.Explain(c, files, r)
	const want = "path,path,header accept,header upgrade,query full,query v,cookie canary,client,"
	if got := strings.Join(e.Mismatches, ","); err != nil || got != want {
		t.Errorf("explain: got %q, %v; want %q", got, err, want)
	}

	s, err := p.Prepare(2, c, map[string][]byte{"office.lst": []byte("10.0.0.0/8")})
	if err != nil {
		t.Fatal(err)
	}
	p.Commit(s)
	if got, _ := sendWithoutRedirects(t, p, "/office"); got != "200 none" {
		t.Errorf("after a change of the file: got %q", got)
	}
	_, err = c.ReadFiles(config.FileOptions{Read: func(string) ([]byte, error) { return []byte("10.0.0.0/8\noffice"), nil }})
	if err == nil || !strings.Contains(err.Error(), "office.lst is not a list of networks: line 2") {
		t.Errorf("a wrong file: got %v", err)
	}
}

func TestARepeatedCookieCannotAvoidTheFiltersOfARoute(t *testing.T) {
	p := proxytest.Start(t, All, `
routes:
  - { match: { cookie: { role: "~^guest" } }, pool: app }
  - { filters: [access: { allow: 10.0.0.0/8 }], pool: app }
pools: { app: { backends: ["`+origin(t, func(http.ResponseWriter, *http.Request) {})+`"] } }`)
	for cookie, want := range map[string]string{"role=guest": "200 ", "role=admin": "403", "role=guest; role=admin": "403"} {
		if got, _ := sendWithoutRedirects(t, p, "/", "Cookie", cookie); got != want {
			t.Errorf("%s: got %q, want %q", cookie, got, want)
		}
	}
}

func TestAListOfProtocolsCannotAvoidTheFiltersOfARoute(t *testing.T) {
	p := proxytest.Start(t, All, `
routes:
  - { match: { header: { upgrade: websocket } }, filters: [access: { allow: 10.0.0.0/8 }], pool: app }
  - { pool: app }
pools: { app: { backends: ["`+origin(t, func(http.ResponseWriter, *http.Request) {})+`"] } }`)
	for list, want := range map[string]string{"a, b": "200 ", "websocket, a": "403", "a,WebSocket , b": "403", "websocket,": "403"} {
		if got, _ := sendWithoutRedirects(t, p, "/", "Connection", "upgrade", "Upgrade", list); got != want {
			t.Errorf("%s: got %q, want %q", list, got, want)
		}
	}
}

func TestAnUnclearPathWithARepeatedValueCannotAvoidTheFiltersOfARoute(t *testing.T) {
	p := proxytest.Start(t, All, `
routes:
  - { match: { path: /api, not: { query: { op: read } } }, filters: [access: { allow: 10.0.0.0/8 }], pool: app }
  - { pool: app }
pools: { app: { backends: ["`+origin(t, func(http.ResponseWriter, *http.Request) {})+`"] } }`)
	for target, want := range map[string]string{
		"/api;a?op=read&op=read": "200 ", "/api;a?op=read&op=drop": "403", "/x/..%2Fapi?op=drop&op=read": "403",
		"/api;a?op=read&x;op=drop": "403",
	} {
		if got, _ := sendWithoutRedirects(t, p, target); got != want {
			t.Errorf("%s: got %q, want %q", target, got, want)
		}
	}
}

package bypass

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var abbreviations = strings.NewReplacer(
	"AUTH", "filters: [PASSWORD], pool: app", "DENY", "respond: { status: 403 }", "OPEN", "pool: app")

const password = `basic_auth: { users: { a: "$2a$10$lRdqiRf8FTzstQoi1HPwI.MB5HcDo8iKXl6/qB8z9HSi2YxaifSOa" } }`

// find returns the notes for some routes, whose lines are their numbers plus 1.
func find(t *testing.T, routes ...string) config.Errors {
	t.Helper()
	return findWith(t, "", routes...)
}

// findWith is find with some filters on the first listener.
func findWith(t *testing.T, filters string, routes ...string) config.Errors {
	t.Helper()
	text := "routes:\n- { " + strings.Join(routes, " }\n- { ") + ` }
listeners: { web: { bind: [":80", ":82"], filters: [` + filters + `] }, second: { bind: ":81" } }
pools: { app: { backends: "10.0.0.1:80" }, other: { backends: "10.0.0.2:80" } }
`
	text = strings.ReplaceAll(abbreviations.Replace(text), "PASSWORD", password)
	c, err := config.Parse([]byte(text), config.Options{Filters: stock.Check(filter.All)})
	if err != nil {
		t.Fatal(err)
	}
	notes, err := Find(c, map[string][]byte{"/bad.lst": []byte("192.0.2.66\n")}, filter.All)
	if err != nil {
		t.Fatal(err)
	}
	return notes
}

func TestEachWayAroundAGuardIsShownByARequest(t *testing.T) {
	for routes, want := range map[string]string{
		"match: { host: a.example, path: /v1/ }, pool: other; match: { host: a.example, path: /v2/ }, pool: other; OPEN": `http://a.example/other reaches pool "app" by the route on line 4`,
		"match: { path: ~^/in/a }, DENY; filters: [rewrite: { prefix: /, to: /in/ }], OPEN":                              "as /in/a ",
		`match: { path: '~\.png$' }, OPEN; match: { path: ~^/in/ }, AUTH`:                                                "/in/x.png reaches",
		"match: { path: '~^/[^/]+/logo$' }, OPEN; match: { path: ~^/in/ }, AUTH":                                         "/in/logo reaches",
		`match: { path: /files }, pool: other; match: { path: '~/\.git' }, DENY`:                                         `/files/.git reaches pool "other" by the route on line 2, although this route rejects it`,
		"match: { header: { upgrade: ws } }, OPEN; match: { path: ~^/a }, AUTH":                                          `/a with "upgrade: ws"`,
		"match: { query: { v: '~^[0-9]+$' } }, OPEN; match: { path: ~^/a }, AUTH":                                        "/a?v=1 ",
		"match: { host: a.example }, OPEN; match: { path: ~^/a }, AUTH":                                                  "http://a.example/a ",
		"match: { path: /api }, OPEN; match: { client: { file: /bad.lst } }, DENY":                                       "/api from 192.0.2.66",
		"match: { path: /api }, OPEN; match: { method: DELETE }, DENY":                                                   "DELETE http://any.example/api ",
		"match: { method: [POST, PUT] }, AUTH; OPEN":                                                                     "DELETE http",
		"match: { path: =/a, method: GET }, DENY; OPEN":                                                                  "HEAD http",
		"match: { path: /a, method: GET }, OPEN; OPEN":                                                                   "DELETE http://any.example/a ",
		"match: { path: /a, client: 10.0.0.0/8 }, OPEN; OPEN":                                                            "GET http://any.example/a reaches",
		"match: { host: a.example }, AUTH; OPEN":                                                                         "http://any.example/ ",
		"match: { listener: web }, AUTH; OPEN":                                                                           "http://any.example:81/ ",
		"match: { path: ~^/a/ }, AUTH; filters: [rewrite: { prefix: /b, to: /a }], OPEN":                                 `/b/a/ reaches pool "app" as /a/a/`,
		"match: { path: ~^/a/ }, DENY; match: { path: /api }, filters: [rewrite: { prefix: /api, to: / }], OPEN":         "/api/a/ reaches",
		"match: { path: ~^/a/ }, AUTH; filters: [rewrite: { regex: '^/old/(.*)$', to: /$1 }], OPEN":                      "/old/a/ reaches",
		"match: { path: ~^/a/ }, AUTH; match: { path: '~^/u/(.+)' }, filters: [rewrite: { to: '/a/{1}' }], OPEN":         "as /a/x",
		"match: { host: a.example }, AUTH; match: { host: b.example }, filters: [rewrite: { host: a.example }], OPEN":    "as a.example/",
		"match: { host: app.* }, AUTH; OPEN":                                                                             "http://any.example/ ",
		"filters: [{ PASSWORD, when: { method: POST } }], OPEN":                                                          "DELETE http",
		"filters: [{ PASSWORD, when: { path: ~^/a/ } }, rewrite: { prefix: /api, to: / }], OPEN":                         "/api/a/ reaches",
	} {
		if notes := find(t, strings.Split(routes, "; ")...); len(notes) != 1 || !strings.Contains(notes[0].Message, want) {
			t.Errorf("%s: want one note with %q, got:\n%v", routes, want, notes)
		}
	}
}

func TestExceptionsAndClosedWaysGetNoNote(t *testing.T) {
	for _, routes := range []string{
		"match: { path: /admin }, AUTH",
		"match: { path: /admin }, AUTH; OPEN",
		"match: { path: /.env }, respond: { status: 404 }; OPEN",
		"match: { path: /admin/ }, AUTH; OPEN",
		"match: { path: [=/admin, /admin/] }, DENY; OPEN",
		"match: { path: /admin }, AUTH; match: { host: a.example }, OPEN",
		"match: { path: /admin }, AUTH; split: { other: 1, app: 1 }",
		"match: { path: /a }, AUTH; filters: [access: { deny: 10.0.0.0/8 }], OPEN",
		"match: { path: /a, not: { client: 10.0.0.0/8 } }, DENY; OPEN",
		`match: { host: '~^pr-\d+\.', path: /a }, AUTH; match: { host: '~\.x$' }, OPEN`,
		"filters: [{ PASSWORD, when: { path: /a } }], OPEN",
		"match: { path: /a }, filters: [{ PASSWORD, unless: { client: 10.0.0.0/8 } }], OPEN; OPEN",
		"match: { path: /a }, AUTH; filters: [{ PASSWORD, unless: { path: '~json$' } }], OPEN",
		"match: { path: ~^/a/ }, DENY; match: { path: /b/ }, filters: [rewrite: { prefix: /b, to: / }], pool: other; OPEN",
		`match: { path: /a }, OPEN; match: { path: '~\s' }, DENY`, // the only sample is malformed
		`match: { host: '~^\W', path: /a }, pool: other; OPEN`,
		"match: { host: a.example, path: /v1/ }, pool: other; match: { host: a.example }, OPEN; OPEN",
		"match: { host: a.example, path: /v1/ }, pool: other; match: { host: a.example, path: /v2/ }, OPEN; OPEN",
		`match: { host: a.example, path: /v1/ }, pool: other; match: { host: "*.example" }, OPEN`,
		"match: { host: a.example, path: /v1/ }, pool: other; DENY",
		"match: { path: ~^/app/a }, DENY; match: { path: /app/ }, filters: [rewrite: { prefix: /app, to: / }], OPEN",
		"match: { path: ~^/app/a }, filters: [PASSWORD, &s { rewrite: { prefix: /app, to: / } }], OPEN; match: { path: /app/ }, filters: [*s], OPEN",
		"filters: [{ PASSWORD, when: { path: ~^/a } }], OPEN",
		"filters: [{ PASSWORD, unless: [{ path: /public }, { method: GET }] }], OPEN",
		"filters: [{ PASSWORD, when: { method: POST }, unless: { method: [PUT, PATCH, DELETE] } }], OPEN",
		"match: { path: ~^/a/ }, AUTH; filters: [{ rewrite: { prefix: /b, to: /a }, when: { client: 10.0.0.0/8 } }], OPEN",
		"match: { path: /admin }, AUTH; pool: other",
		"match: { path: /admin }, AUTH; AUTH",
		"match: { path: =/metrics }, DENY; OPEN",
		"match: { path: /v1/ }, respond: { status: 404 }; OPEN",
		"match: { path: /api }, AUTH; filters: [forward_auth: { pool: other, path: / }], OPEN",
		"match: { path: /a, host: a.example }, AUTH; match: { host: b.example }, OPEN",
		"match: { path: [/login, /admin/login] }, OPEN; match: { path: ~^/admin }, AUTH; OPEN",
		`match: { path: '~\.png$' }, OPEN; AUTH`,
		"match: { path: =/health }, OPEN; match: { host: a.example }, AUTH",
		`match: { path: '~\.png$' }, OPEN; match: { path: ~^/in/, not: { path: '~\.png$' } }, AUTH`,
		`match: { path: ~^/in/ }, AUTH; match: { path: '~\.png$' }, OPEN`,
		"match: { client: 10.0.0.0/8 }, OPEN; match: { path: ~^/a }, AUTH; OPEN",
		"match: { path: /public }, OPEN; match: { not: { client: 10.0.0.0/8 } }, DENY; OPEN",
		"match: { host: a.example }, pool: other; match: { path: ~^/a }, DENY; OPEN",
		"match: { host: a.example, path: /x }, OPEN; match: { host: a.example }, respond: { status: 404 }; OPEN",
		"match: { method: [POST, PUT, PATCH, DELETE] }, AUTH; OPEN",
		"match: { method: POST }, AUTH; match: { method: [GET, DELETE] }, OPEN",
		"match: { method: TRACE }, DENY; OPEN",
		"match: { path: /a, method: GET }, filters: [compress], OPEN; OPEN",
		"match: { path: /a, method: GET }, OPEN; match: { path: '~^/a(/|$)' }, DENY; OPEN",
		"match: { host: a.example }, AUTH; match: { not: { host: a.example } }, OPEN",
		"match: { listener: web }, AUTH; match: { listener: second }, OPEN",
		"match: { path: ~^/in/ }, respond: { status: 404 }; filters: [rewrite: { prefix: /b, to: /in }], OPEN",
		"match: { path: [~^/a/, ~^/b/] }, AUTH; filters: [rewrite: { prefix: /b/, to: /a/ }], OPEN",
		"match: { path: /public }, filters: [rewrite: { prefix: /public, to: /static }], OPEN; AUTH",
	} {
		if notes := find(t, strings.Split(routes, "; ")...); len(notes) > 0 {
			t.Errorf("%s:\n%v", routes, notes)
		}
	}
}

func TestThePathToWhichAGuardRewritesNeedsAGuardToo(t *testing.T) {
	const guard = "match: { path: '~^/app/admin(/|$)' }, filters: [PASSWORD, rewrite: { prefix: /app, to: / }], OPEN"
	if notes := find(t, guard, "OPEN"); len(notes) != 1 || !strings.Contains(notes[0].Message, "http://any.example/admin") {
		t.Errorf("want one note about /admin, got:\n%v", notes)
	}
	for _, others := range []string{
		"pool: other",
		"match: { path: '~^/admin(/|$)' }, AUTH; OPEN",
		"filters: [rewrite: { prefix: /, to: /public/ }], OPEN",
	} {
		if notes := find(t, strings.Split(guard+"; "+others, "; ")...); len(notes) > 0 {
			t.Errorf("%s:\n%v", others, notes)
		}
	}
}

func TestTheFiltersOfAListenerAreGuardsToo(t *testing.T) {
	notes := findWith(t, "{ PASSWORD, when: { path: /admin, method: POST } }", "OPEN")
	if len(notes) != 1 || notes[0].Line != 3 || !strings.Contains(notes[0].Message, "DELETE http") {
		t.Errorf("a method in when: %v", notes)
	}
	if notes := findWith(t, "PASSWORD", "match: { path: /admin }, AUTH", "OPEN"); len(notes) > 0 {
		t.Errorf("the same password on the listener: %v", notes)
	}
}

func TestTheRequestOfANoteCanBeRepeated(t *testing.T) {
	notes := find(t, "match: { method: POST, cookie: { a: b, c: d } }, AUTH", "OPEN")
	if len(notes) != 1 || !strings.Contains(notes[0].Message, `with "cookie: a=b; c=d" reaches`) {
		t.Errorf("two cookies: %v", notes)
	}
	plain := request{listener: &config.Listener{Protocol: config.ListenHTTP}, host: "a.example", serverName: "b.example"}
	if text := plain.String(); strings.Contains(text, "server name") {
		t.Errorf("without TLS: %s", text)
	}
}

func TestAnAllowedNetworkWithinAFutileDenialIsNoted(t *testing.T) {
	for lists, want := range map[string]int{
		"allow: 10.1.1.5/32, deny: 10.1.0.0/16":               1,
		`allow: "2001:db8:1::/48", deny: "2001:db8::/32"`:     1,
		"allow: 10.1.1.5/32, deny: [0.0.0.0/0, 10.1.0.0/16]":  1,
		"allow: 10.1.1.5/32, deny: 0.0.0.0/0":                 0,
		"allow: 10.0.0.0/8, deny: 10.1.0.0/16":                0,
		"allow: [10.0.0.0/8, 10.1.1.5/32], deny: 10.1.0.0/16": 0,
		"allow: [0.0.0.0/0, 10.1.1.5/32], deny: 10.1.0.0/16":  0,
		"deny: 10.1.0.0/16":                                   0,
	} {
		access := "access: { " + lists + " }"
		if own, shared := find(t, "filters: ["+access+"], OPEN"), findWith(t, access, "OPEN"); len(own) != want || len(shared) != want {
			t.Errorf("%s: want %d notes, got %v in a route and %v in a listener", lists, want, own, shared)
		}
	}
}

func TestTheExamplesHaveNoWayAroundAGuard(t *testing.T) {
	names, _ := filepath.Glob("../../../examples/*.yaml")
	if len(names) == 0 {
		t.Fatal("no examples")
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		c, err := config.Parse(text, config.Options{File: name, Filters: stock.Check(filter.All)})
		if err != nil {
			t.Fatal(err)
		}
		files := map[string][]byte{}
		empty := func(name string) ([]byte, error) { files[name] = nil; return nil, config.ErrSkipped }
		_, unread := c.ReadFiles(config.FileOptions{Read: empty, Filters: stock.Check(filter.All)})
		if notes, err := Find(c, files, filter.All); unread != nil || err != nil || len(notes) > 0 {
			t.Errorf("%s: %v, %v\n%v", name, unread, err, notes)
		}
	}
}

func TestTheSearchReachesTheLastOfTenThousandRoutes(t *testing.T) {
	testenv.SkipIfShort(t)
	var routes []string
	for i := range 2500 {
		routes = append(routes, fmt.Sprintf("match: { host: h%d.example, path: ~^/a/ }, DENY", i),
			fmt.Sprintf("match: { host: h%d.example }, OPEN", i),
			fmt.Sprintf("match: { host: one.example, path: /p%d/login }, OPEN", i),
			fmt.Sprintf("match: { host: one.example, path: /p%d }, DENY", i))
	}
	notes := find(t, append(routes, "match: { host: h7.example, method: PUT }, DENY")...)
	if len(notes) != 1 || !strings.HasPrefix(notes[0].Message, "PUT http://h7.example/ ") {
		t.Error(notes)
	}
}

func TestASearchThatReachesItsBoundReportsThat(t *testing.T) {
	testenv.SkipIfShort(t)
	var routes []string
	for i := range 300 {
		routes = append(routes, fmt.Sprintf("match: { path: ~^/open%d$ }, OPEN", i), fmt.Sprintf("match: { path: ~^/closed%d$ }, DENY", i))
	}
	if notes := find(t, routes...); len(notes) != 1 || !strings.Contains(notes[0].Message, "stops here") {
		t.Error(notes)
	}
}

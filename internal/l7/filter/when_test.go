package filter

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

const denyAll = `access: { deny: [0.0.0.0/0] }`

func TestAGuardAppliesIfAnyReadingMeetsItsCondition(t *testing.T) {
	t.Parallel()
	backend := reflecting(t, 200)
	for condition, requests := range map[string]map[string]int{
		`when: { path: /admin }`: {"GET /": 200, "GET /admin/x": 403, "GET /%61dmin": 403, "GET /x/..%2Fadmin": 403, "GET /admin;a/x": 403,
			"GET /admin/../x": 403, "GET //admin": 403, "GET /a//b": 200},
		`unless: [{ path: /public }, { path: '~\.css$' }]`: {"GET /": 403, "GET /public/x": 200, "GET /a.css": 200, "GET /public//x": 200,
			"GET /public/..%2Fadmin": 403, "GET /public/..;/admin": 403, "GET /admin;.css": 403},
		`unless: { query: { a: "1" } }`: {
			"GET /?a=1": 200, "GET /?a=1&a=1": 200, "GET /?a=1&a=2": 403, "GET /?a=2&a=1": 403, "GET /?a=1&b;a=2": 403,
		},
		`when: { query: { a: "1" } }`:                       {"GET /?a=2": 200, "GET /?a=2&a=1": 403, "GET /?b;a=1": 403},
		`when: { header: { x-role: root } }`:                {"GET /": 200, "GET /|x-role: a|x-role: root": 403, "GET /|x.role: root": 403},
		`unless: { cookie: { a: "1" } }`:                    {"GET /|cookie: a=1": 200, "GET /|cookie: a=1; a=2": 403},
		`unless: { method: OPTIONS }`:                       {"OPTIONS /": 200, "options /": 403, "GET /": 403},
		`when: { method: POST }`:                            {"post /": 403, "GET /": 200},
		`unless: { client: 127.0.0.0/8 }`:                   {"GET /": 200, "GET /a/..%2Fb": 200},
		`unless: { listener: other }`:                       {"GET /": 403},
		`unless: { listener: web, host: a }`:                {"GET /": 200},
		`when: { path: /a }, unless: { path: /a/b }`:        {"GET /a": 403, "GET /a/b": 200, "GET /b": 200},
		`when: { not: [{ path: /a }, { method: DELETE }] }`: {"GET /": 403, "GET /a": 200, "DELETE /": 200},
	} {
		filters := "filters: [{ " + denyAll + ", " + condition + " }]"
		for _, document := range []string{twoListeners(filters, "{ pool: app }", backend),
			twoListeners("", "{ pool: app, "+filters+" }", backend)} {
			p := proxytest.Start(t, All, document)
			for request, want := range requests {
				lines := strings.Split(request, "|")
				lines[0] += " HTTP/1.1\r\nHost: a"
				if got := sendHead(t, p.Addr, strings.Join(lines, "\r\n")).StatusCode; got != want {
					t.Errorf("%s: %s gets %d, want %d", condition, request, got, want)
				}
			}
		}
	}
}

func TestAnAmbiguousRequestGetsNoRightsFromAConditionalFilter(t *testing.T) {
	p := proxytest.Start(t, All,
		through(`{ headers: { request: { set: { x-key: secret } } }, when: { path: /public } }`, reflecting(t, 200)))
	for target, want := range map[string]string{
		"/public/x": "200 true", "/public//x": "200 true", "/x": "200 false", "/public/..%2Fx": "400 false",
	} {
		res := getRaw(t, p, target)
		if got := fmt.Sprint(res.StatusCode, strings.Contains(text(t, res), "secret")); got != want {
			t.Errorf("%s: got %s, want %s", target, got, want)
		}
	}
}

// Seven conditions have more combinations than a chain keeps.
func TestAllPhasesFollowTheRequestAsItWasRouted(t *testing.T) {
	var filters []string
	for i := range 7 {
		filters = append(filters, fmt.Sprintf(`{ mark: {}, when: { query: { p%d: true } } }`, i))
	}
	mark := func(config.Node) (l7.Filter, error) {
		return l7.Filter{
			Request:  func(s *l7.Session) (*l7.Response, error) { s.Request.Target = "/"; return nil, nil },
			Upstream: func(_ *l7.Session, r *l7.Request) error { r.Header.Add("X-Mark", "+"); return nil },
			Response: func(_ *l7.Session, r *l7.Response) error { r.Header.Add("X-Mark", "+"); return nil },
		}, nil
	}
	p := proxytest.Start(t, map[string]stock.Builder{"mark": mark}, through(strings.Join(filters, ", "), reflecting(t, 200)))
	for set := range 1 << 7 {
		target, want := "/?", 0
		for i := range 7 {
			if set>>i&1 != 0 {
				target, want = target+fmt.Sprintf("p%d&", i), want+1
			}
		}
		res := get(t, p.URL+target)
		if in, out := strings.Count(text(t, res), "+"), len(res.Header["X-Mark"]); in != want || out != want {
			t.Fatalf("%s: %d filters see the request and %d the response, want %d", target, in, out, want)
		}
	}
}

func TestASkippedFilterLetsNoClientForgeItsFields(t *testing.T) {
	document := fmt.Sprintf(`
listeners:
  web:
    bind: "127.0.0.1:1"
    filters: [{ headers: { request: { remove: [x-debug] } }, unless: { path: /open } }]
routes:
  - filters: [{ forward_auth: { pool: sso, path: /, copy: [x-user, authorization] }, unless: { path: /open } }]
    pool: app
pools: { app: { backends: [%q] }, sso: { backends: ["127.0.0.1:2"] } }`, reflecting(t, 200))
	got := text(t, getRaw(t, proxytest.Start(t, All, document), "/open", "x-user: forged", "authorization: forged", "x-debug: kept"))
	if strings.Contains(got, "forged") || !strings.Contains(got, "kept") {
		t.Errorf("the backend gets %s", got)
	}
}

// counting starts a backend that responds with the number of the request and its cookies, without Cache-Control.
func counting(t *testing.T) string {
	var n atomic.Int32
	return origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%d%s", n.Add(1), r.Header["Cookie"]) })
}

func TestRequestsThatSkipAFilterShareNoResponseWithTheOthers(t *testing.T) {
	for filter, want := range map[string]string{
		`headers: { request: { set: { x-tier: gold } } }`:        "1[]2[]1[]2[]",
		`access: { allow: [127.0.0.0/8] }`:                       "1[]2[]1[]2[]",
		`basic_auth: { users: { a: "` + hashed(t, "b") + `" } }`: "1[]2[]3[]2[]", // ttl is only for anonymous requests
		`rate_limit: { per_second: 100 }`:                        "1[]1[]1[]1[]",
		`headers: { response: { set: { a: b } } }`:               "1[]1[]1[]1[]",
	} {
		p := proxytest.Start(t, All, "cache: { memory: 64MiB }\n"+
			through("{ "+filter+", when: { header: { x-a: true } } }, cache: { ttl: 1h, harmless: x-a }", counting(t)))
		with, got := []string{"x-a: 1"}, ""
		if strings.HasPrefix(filter, "basic_auth") {
			with = append(with, "authorization: "+basic("a", "b"))
		}
		for range 2 {
			got += text(t, getRaw(t, p, "/", with...)) + text(t, getRaw(t, p, "/"))
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", filter, got, want)
		}
	}
}

func TestARequestThatSkipsTheCacheStillInvalidatesIt(t *testing.T) {
	p := proxytest.Start(t, All, "cache: { memory: 64MiB }\n"+
		through(`{ cache: { ttl: 1h }, unless: { header: { x-fresh: "1" } } }`, counting(t)))
	got := text(t, getRaw(t, p, "/")) + text(t, getRaw(t, p, "/", "x-fresh: 1")) + text(t, getRaw(t, p, "/", "x-fresh: 1", "x-fresh: 0")) +
		text(t, getRaw(t, p, "/")) + text(t, sendHead(t, p.Addr, "DELETE / HTTP/1.1\r\nHost: a\r\nx-fresh: 1")) + text(t, getRaw(t, p, "/"))
	if want := "1[]2[]3[]1[]4[]5[]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestANewConditionAppliesAtOnceAndKeepsTheCounts(t *testing.T) {
	document := func(path string) string {
		return twoListeners(`filters: [{ rate_limit: { per_second: 0.001 }, unless: [{ client: { file: ok.lst } }, { path: `+path+` }] }]`,
			"{ filters: [request_id], respond: {} }", "127.0.0.1:2")
	}
	p := proxytest.StartWithFiles(t, All, map[string][]byte{"ok.lst": []byte("10.0.0.0/8")}, document("/a"))
	statuses := func() string { return fmt.Sprint(getRaw(t, p, "/a").StatusCode, getRaw(t, p, "/b").StatusCode, ";") }
	got := statuses() + statuses()
	c := p.Configure(document("/b"))
	got += statuses()
	files, err := c.ReadFiles(config.FileOptions{Read: func(string) ([]byte, error) { return []byte("127.0.0.1"), nil }})
	if err != nil {
		t.Fatal(err)
	}
	s, err := p.Prepare(2, c, files)
	if err != nil {
		t.Fatal(err)
	}
	p.Commit(s)
	if got, want := got+statuses(), "200 200;200 429;429 200;200 200;"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAConnectionSkipsAFilterByItsClient(t *testing.T) {
	backend := reflecting(t, 200)
	for condition, want := range map[string]bool{"unless: { client: 127.0.0.0/8 }": true, "unless: { client: 10.0.0.0/8 }": false,
		"when: { client: 10.0.0.0/8 }": true, "when: { not: { client: 10.0.0.0/8 } }": false} {
		p := proxytest.Start(t,
			All, fmt.Sprintf(`listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: app, filters: [{ %s, %s }] } }
pools: { app: { backends: [%q] } }`, denyAll, condition, backend))
		var response []byte
		if c, err := net.Dial("tcp", p.Addr); err == nil {
			io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
			response, _ = io.ReadAll(c)
			c.Close()
		}
		if got := len(response) > 0; got != want {
			t.Errorf("%s: the connection passes: %t", condition, got)
		}
	}
}

func TestExplainListsTheSkippedFilters(t *testing.T) {
	c, err := config.Parse([]byte(twoListeners(`filters: [{ compress: {}, when: { path: /b } }]`,
		"{ pool: app, filters: [request_id, { "+denyAll+", unless: [{ path: /a }, { method: PUT }] }] }", "127.0.0.1:2")),
		config.Options{Filters: Check()})
	if err != nil {
		t.Fatal(err)
	}
	e, err := proxy.Explain(c, nil, &l7.Request{Listener: "web", Method: "GET", Host: "a", Target: "/a"})
	if err != nil || len(e.Applied) != 1 || len(e.Skipped) != 2 {
		t.Fatalf("got %+v, %v", e, err)
	}
	if got := config.ConditionsText(&e.Skipped[1].FilterConditions); got != "unless path /a; or method PUT" {
		t.Errorf("got %q", got)
	}
}

func TestAConditionOnAHeaderThatAFilterChangesIsReported(t *testing.T) {
	const (
		sso   = `{ forward_auth: { pool: app, path: /, copy: [X-User, authorization] } }`
		strip = `{ headers: { request: { remove: [X-Int*] } }, unless: { client: 10.0.0.0/8 } }`
		guard = `{ ` + denyAll + `, unless: { header: { x-internal: true } } }`
		noted = `compares header "x-internal" before headers changes it`
	)
	for _, c := range []struct{ listener, route, want string }{
		{sso, `filters: [{ ` + denyAll + `, when: { header: { x-user: guest } } }]`, ""},
		{"", `filters: [{ ` + denyAll + `, when: { not: { header: { X-USER: root } } } }, ` + sso + `]`, `never finds header "x-user"`},
		{sso, `filters: [{ ` + denyAll + `, when: { header: { authorization: false } } }]`, ""},
		{strip, `filters: [` + guard + `]`, noted},
		{strip, `match: { header: { x-internal: true } }`, noted},
		{strip, `match: { header: { x-internal: true }, client: 10.0.0.0/8 }`, ""},
		{"", `filters: [{ headers: { request: { set: { x-internal: "" } } } }, ` + guard + `]`, noted},
		{"", `filters: [` + guard + `, ` + strip + `]`, ""},
	} {
		var notes config.Errors
		document := twoListeners("filters: ["+c.listener+"]", "{ pool: app, "+c.route+" }", "127.0.0.1:2")
		_, err := config.Parse([]byte(document), config.Options{Filters: Check(), Notes: &notes})
		if got := fmt.Sprint(err, notes); !strings.Contains(got, c.want) || c.want == "" && (err != nil || len(notes) > 0) {
			t.Errorf("%s behind %s: got %s, want %q", c.route, c.listener, got, c.want)
		}
	}
}

func TestAClientCannotSendTheHeaderThatMarksOthers(t *testing.T) {
	t.Parallel()
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header["X-Staff"]) })
	for condition, want := range map[string]string{
		`when: { client: 127.0.0.0/8 }`:           "[yes]",
		`when: { client: 10.0.0.0/8 }`:            "[]",
		`when: { cookie: { pass: secret } }`:      "[]",
		`unless: { not: { client: 10.0.0.0/8 } }`: "[]",
		`when: { header: { x-staff: false } }`:    "[own]", // a default value
		`when: { path: /old }`:                    "[own]",
		`unless: { client: 127.0.0.0/8 }`:         "[own]",
	} {
		for _, edit := range []string{"set", "add"} {
			filters := "filters: [{ headers: { request: { " + edit + `: { x-staff: "yes" } } }, ` + condition + " }]"
			for _, document := range []string{twoListeners(filters, "{ pool: app }", backend),
				twoListeners("", "{ pool: app, "+filters+" }", backend)} {
				p := proxytest.Start(t, All, "trusted: [127.0.0.0/8]\n"+document) // a CDN passes on the headers of its clients
				if got := text(t, getRaw(t, p, "/", "X-Staff: own")); got != want {
					t.Errorf("%s with %s: the backend gets %s, want %s", edit, condition, got, want)
				}
			}
		}
	}
}

package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestRoutesThatGetNoRequestAreNoted(t *testing.T) {
	const trusted = "trusted: 10.0.0.0/8\n"
	for _, c := range []struct {
		name     string
		settings string
		routes   []string // each holds a match and an action
		hidden   []int    // routes that are noted, from 1
	}{
		{"behind a catch-all", "", []string{"pool: app", "match: { path: /admin/ }, pool: app", "pool: app"}, []int{2, 3}},
		{"before it", "", []string{"match: { path: /admin/ }, pool: app", "pool: app"}, nil},
		{"each way to match all", "", []string{"match: { path: / }, pool: app", "match: { path: ~.* }, pool: app",
			"match: { path: ~^/ }, pool: app", "match: { host: a.example }, pool: app"}, []int{2, 3, 4}},
		{"a longer path",
			"", []string{"match: { path: /a }, pool: app", "match: { path: /a/b }, pool: app", "match: { path: =/a }, pool: app",
				"match: { path: /ab }, pool: app", "match: { path: ~^/a/.*x }, pool: app",
				"match: { path: ~^/a }, pool: app"}, []int{2, 3, 5}},
		{"a slash at the end", "", []string{"match: { path: /a/ }, pool: app", "match: { path: /a }, pool: app",
			"match: { path: =/a }, pool: app", "match: { path: =/a/ }, pool: app", "match: { path: /a/b/ }, pool: app"}, []int{3, 4, 5}},
		{"an expression that is a prefix", "", []string{"match: { path: ~^/a/ }, pool: app",
			"match: { path: /a/b }, pool: app", "match: { path: ~^/a/$ }, pool: app", "match: { path: /a }, pool: app"}, []int{2, 3}},
		{"an exact path",
			"", []string{"match: { path: =/a }, pool: app", "match: { path: /a }, pool: app", "match: { path: =/a }, pool: app"}, []int{3}},
		{"hosts", "", []string{`match: { host: "*.example" }, pool: app`, "match: { host: a.b.example }, pool: app",
			"match: { host: [a.example, b.test] }, pool: app", `match: { host: "*.a.example" }, pool: app`,
			"match: { host: example }, pool: app", "pool: app"}, []int{2, 4}},
		{"wildcards at the end",
			"", []string{`match: { host: "App.*" }, pool: app`, "match: { host: app.b.example }, pool: app",
				`match: { host: "app.b.*" }, pool: app`, `match: { host: "*.app.example" }, pool: app`,
				"match: { host: app }, pool: app"}, []int{2, 3}},
		{"patterns for hosts", "", []string{`match: { host: ["*.example", "~a.*"] }, pool: app`,
			`match: { host: "~a.example" }, pool: app`, `match: { host: "~a.example", path: /a }, pool: app`}, []int{3}},
		{"server names", "", []string{`match: { sni: "*.example" }, pool: app`, "match: { sni: a.example }, pool: app",
			"match: { sni: [a.example, a.test] }, pool: app", "pool: app"}, []int{2}},
		{"hosts of several routes", "", []string{"match: { host: a.example }, pool: app",
			"match: { host: B.example. }, pool: app", "match: { host: [a.example, b.example] }, pool: app"}, []int{3}},
		{"methods", "", []string{"match: { method: [GET, HEAD] }, pool: app", "match: { method: GET }, pool: app",
			"match: { method: [GET, POST] }, pool: app", "pool: app"}, []int{2}},
		{"clients", "", []string{"match: { client: [10.0.0.0/8, 192.0.2.0/24] }, pool: app",
			"match: { client: 10.1.0.0/16 }, pool: app", "match: { client: 0.0.0.0/0 }, pool: app", "pool: app"}, []int{2}},
		{"exceptions", "", []string{"match: { not: { method: GET } }, pool: app",
			"match: { path: /a, not: { method: GET } }, pool: app", "match: { not: { method: POST } }, pool: app", "pool: app"}, []int{2}},
		{"headers and queries",
			"", []string{`match: { header: { a: "1" } }, pool: app`, `match: { header: { a: "1", b: "2" } }, pool: app`,
				`match: { header: { a: "2" } }, pool: app`, `match: { query: { a: "1" } }, pool: app`,
				`match: { query: { a: "1" }, path: /x }, pool: app`}, []int{2, 5}},
		{"lists of paths", "", []string{"match: { path: [/a, /b] }, pool: app", "match: { path: [/b/x, =/a] }, pool: app",
			"match: { path: [/a, /c] }, pool: app", "match: { path: /c/d }, pool: app"}, []int{2, 4}},
		{"patterns and lists", "",
			[]string{`match: { cookie: { a: [x, "~^y"] } }, pool: app`, "match: { cookie: { a: [x, yz] } }, pool: app",
				"match: { cookie: { a: [x, z] } }, pool: app", `match: { cookie: { a: "~y" } }, pool: app`, "pool: app"}, []int{2}},
		{"presence", "", []string{"match: { query: { a: true } }, pool: app", `match: { query: { a: "~x" } }, pool: app`,
			"match: { query: { a: false } }, pool: app", "match: { query: { a: false, b: c } }, pool: app"}, []int{2, 4}},
		{"files", "", []string{"match: { client: { file: a } }, pool: app", "match: { client: { file: a }, path: /x }, pool: app",
			"match: { client: { file: b } }, pool: app", "match: { client: 10.0.0.0/8 }, pool: app"}, []int{2}},
		{"listeners", "",
			[]string{"match: { listener: web }, pool: app", "match: { listener: tls }, pool: app",
				"match: { path: /a }, pool: app"}, []int{3}},
		{"another listener", "",
			[]string{"match: { listener: web }, pool: app", "pool: app", "match: { listener: web, path: /a }, pool: app"}, []int{3}},
		{"a redirection to https serves one listener", "",
			[]string{"redirect: { scheme: https }", "pool: app", "match: { listener: web }, pool: app"}, []int{3}},
		{"a proxy in front may have come by https", trusted,
			[]string{"match: { listener: web }, redirect: { scheme: https }", "match: { listener: web }, pool: app"}, nil},
		{"a redirection to a host does not redirect that host", "", []string{"redirect: { host: www.example }", "pool: app"}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			var notes Errors
			document := c.settings +
				"listeners: { web: { bind: \":80\" }, tls: { bind: \":443\", protocol: https, tls: { certificates: { cert: a, key: b } } } }\npools: { app: { backends: [] } }\nroutes:\n"
			first := strings.Count(document, "\n")
			for _, r := range c.routes {
				document += "- { " + r + " }\n"
			}
			if _, err := Parse([]byte(document), Options{Host: testHost, Notes: &notes}); err != nil {
				t.Fatal(err)
			}
			var hidden []int
			for _, n := range notes {
				if strings.HasPrefix(n.Message, "this route gets no request") {
					hidden = append(hidden, n.Line-first)
				}
			}
			if !slices.Equal(hidden, c.hidden) {
				t.Errorf("noted are the routes %v, want %v:\n%v", hidden, c.hidden, notes)
			}
		})
	}
}

func TestNotesReportLikelyMistakes(t *testing.T) {
	const document = `listeners: { web: { bind: ":80" }, other: { bind: ":81" }, db: { bind: ":82", protocol: tcp, pool: db } }
routes:
- { match: { listener: web, path: ~/api }, filters: { mirror: { pool: mirrored } }, timeout: { total: 10s }, split: { app: 1, canary: 0 } }
- { match: { listener: web, header: { accept: "*/*", cookie: a=b } }, pool: canary }
services: { dns: { bind: "192.0.2.1:53", pool: resolvers } }
fastpath: { interfaces: eth0 }
pools:
  app: { backends: [{ address: "10.0.0.1:80", weight: 0 }, { address: "10.0.0.2:80", weight: 0 }] }
  canary: { backends: [{ address: "10.0.0.1:80", weight: 0 }, 10.0.0.2:80] }
  db: { backends: [] }
  mirrored: { backends: [] }
  resolvers: { backends: [] }
  unused: { backends: [] }
`
	var notes Errors
	if _, err := Parse([]byte(document), Options{Host: testHost, Filters: testFilters, Notes: &notes}); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, n := range notes {
		got = append(got, fmt.Sprintf("%d: %s", n.Line, n.Message))
	}
	want := []string{
		`1: listener "other" has no route: it answers every request with 404`,
		`3: this expression matches anywhere in a path, such as /x/api`,
		`3: total would end requests before the request timeout, which is 1m0s`,
		`4: this matches only requests that have no other cookie`,
		`8: every backend of pool "app" has weight 0: none gets requests`,
		`10: pool "db" has no backends: its requests get 503`,
		`11: pool "mirrored" has no backends: its requests get 503`,
		`12: pool "resolvers" has no backends: its requests get 503`,
		`13: no route, listener or service uses pool "unused"`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if first := notes[0].Error(); !strings.HasPrefix(first, "1:36: note: listener") {
		t.Errorf("a note begins with %q", first)
	}
}

func TestSeveralKeysInTheNotOfAForwardingRouteAreNoted(t *testing.T) {
	for route, want := range map[string]int{
		"match: { not: { path: /a, method: PUT } }, pool: app":                1,
		"match: { not: { header: { a: true, b: true } } }, split: { app: 1 }": 1,
		"match: { not: [{ path: /a, method: PUT }] }, pool: app":              0,
		"match: { not: [{ path: /a }, { method: PUT }] }, pool: app":          0,
		"match: { not: { path: [/a, /b] } }, pool: app":                       0,
		"match: { not: { path: /a, method: PUT } }, respond: { status: 403 }": 0,
	} {
		var notes Errors
		document := "listeners: { web: { bind: \":80\" } }\npools: { app: { backends: 10.0.0.1:80 } }\nroutes: [{ " +
			route + " }, pool: app]"
		if _, err := Parse([]byte(document), Options{Host: testHost, Notes: &notes}); err != nil || len(notes) != want {
			t.Errorf("%s: want %d notes, got %v, %v", route, want, notes, err)
		}
	}
}

func TestNotesDependNeitherOnTheStyleNorOnThePreviousConfiguration(t *testing.T) {
	routes := []string{
		"{ match: { not: { header: { x: true }, path: /old } }, pool: app }",
		"{ match: { path: ~/x, header: { cookie: a=b } }, timeout: { total: 1s }, pool: db }",
		`{ respond: { body: "{client}" } }`,
		"{ pool: last }",
	}
	const rest = `
listeners: { web: { bind: ":80" } }
pools:
  first: { backends: "10.0.0.1:80" }
  app: { backends: "10.0.0.1:80" }
  db: { backends: "10.0.0.1:80", balance: first }
  idle: { backends: "10.0.0.1:80" }
  last: { backends: "10.0.0.1:80" }
`
	parse := func(text string, previous *Config) *Config {
		c, err := Parse([]byte(text+rest), Options{Host: testHost, Notes: new(Errors), Previous: previous})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	dashes := "\n- " + strings.Join(routes, "\n- ")
	want := parse("routes:"+dashes, nil).Notes()
	flow := parse("routes: [\n  "+strings.Join(routes, ",\n  ")+"]", nil).Notes()
	if len(want) != 9 || !slices.EqualFunc(want, flow, func(a, b *Error) bool { return a.place()+a.Message == b.place()+b.Message }) {
		t.Errorf("with dashes:\n%v\nin brackets:\n%v", want, flow)
	}
	c := parse("routes:\n- { match: { path: /idle }, pool: idle }"+dashes, nil)
	for range 2 {
		c = parse("routes:"+dashes, c)
		if c.Notes().Error() != want.Error() {
			t.Errorf("got\n%v\nwant\n%v", c.Notes(), want)
		}
	}
	if next := parse("routes:"+dashes, c); next.Routes[0] != c.Routes[0] || next.Pool("app") != c.Pool("app") {
		t.Error("the notes make the parser read unchanged routes or pools again")
	}
}

package config

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// Forms of a route; the first lines stand after the dash.
var (
	validRoutes = []string{
		"pool: a", "{ pool: b }", "match: { host: \"*.X.example\" }\n  pool: a # *note", "split: { a: 1, b: 2 }", "\n  pool: b",
		"match: { listener: web }\n  pool: a", "match:\n    listener:\n    - other\n  pool: a\n\n# comment",
		"match: { header: { x_y: z } }\n  pool: a",
		"respond:\n    body: |\n      - text\n      # routes:\n", "respond: { body: \"a\n    - b\" }",
		"filters: [ copy: { pool: b } ]\n  pool: a",
		"filters: [ global ]\n  pool: a", "filters: [ users: { file: f } ]\n  pool: a", "split: { a: 9, b: 1 }\n  promote: {}",
		"match: { path: ~/x }\n  retry: { methods: [POST] }\n  timeout: { total: 1s }\n  pool: a", "{\n  pool: a\n}",
	}
	oddRoutes = []string{
		"pool:", "", "pool: c", "pol: a", "pool: [", "pool: \"a", "pool: *name", "pool: &name a",
		"pool: a\n x", "respond: { body: \"a\n- b\" }",
		"pool: a\n\tmatch: {}", "pool: a\n---", "match: { method: get }\n  pool: a",
	}
	routeFilters = map[string]func(Node) error{
		"copy": func(n Node) error {
			return n.Decode(&struct {
				Pool PoolRef `yaml:"pool"`
			}{})
		},
		"users": func(n Node) error {
			return n.Decode(&struct {
				File File `yaml:"file"`
			}{})
		},
		"global": func(n Node) error { n.Declare(CountsInCluster); return nil },
	}
	// Forms of the other sections. Routes are valid with the first of each.
	otherSections = [][]string{
		{"pools: { a: { backends: [] }, b: { backends: [] } }", "pools:\n  a: { backends: [] }",
			"pools: { a: { backends: [] }, b: { backends: [\"10.0.0.1:1\"] } }"},
		{"listeners: { web: { bind: \":1\" }, other: { bind: \":2\" } }",
			"listeners: { web: { bind: [\":1\", \":3\"] }, other: { bind: \":2\" } }",
			"listeners: { web: { bind: \":1\", protocol: tcp, pool: &name a } }"},
		{"proxy_headers: { underscores: true }", ""},
		{"cluster: { bind: \"127.0.0.1:9\" }", "# no cluster"},
	}
)

func drawDocument(t *rapid.T, routes []string) []byte {
	indent := rapid.SampledFrom([]string{"  ", "  ", "  ", ""}).Draw(t, "indent")
	list := func(routes []string) string {
		text := "routes:"
		for _, r := range routes {
			text += strings.ReplaceAll("\n- "+r, "\n", "\n"+indent)
		}
		return text
	}
	included := rapid.IntRange(0, 3*len(routes)).Draw(t, "included")
	if included >= len(routes) {
		included = 0
	}
	sections := []string{list(routes[included:])}
	for _, forms := range otherSections {
		sections = append(sections, rapid.SampledFrom(slices.Concat(slices.Repeat(forms[:1], 3), forms)).Draw(t, "section"))
	}
	text := []byte(strings.Join(rapid.Permutation(sections).Draw(t, "order"), "\n") + "\n")
	if included > 0 {
		text = part{"site.yaml", []byte(list(routes[:included]) + "\n")}.appendTo(text)
	}
	return text
}

// describeRoutes writes all that users of the routes can observe.
func describeRoutes(c *Config, err error) string {
	if err != nil {
		return err.Error()
	}
	var b strings.Builder
	for _, r := range c.Routes {
		plain := *r
		plain.text, plain.Promote, plain.Respond, plain.Retry = textDigest{}, nil, nil, nil
		fmt.Fprintf(&b, "%+v %+v %+v %+v\n", plain, r.Promote, r.Respond, r.Retry)
	}
	for _, g := range c.files {
		fmt.Fprintln(&b, g.files)
	}
	return b.String()
}

// The model gives the whole document to the YAML parser, and has no previous configuration.
func TestRoutesInPiecesEqualThoseOfTheWholeDocument(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var routes []string
		var previous *Config
		for range 6 {
			added := rapid.SliceOfN(rapid.SampledFrom(validRoutes), 1, 3).Draw(t, "added")
			routes = slices.Insert(routes, rapid.IntRange(0, len(routes)).Draw(t, "at"), added...)
			written := routes
			if rapid.IntRange(0, 4).Draw(t, "odd") == 4 {
				written = slices.Insert(slices.Clone(routes), rapid.IntRange(0, len(routes)).Draw(t, "at"),
					rapid.SampledFrom(oddRoutes).Draw(t, "route"))
			}
			text := drawDocument(t, written)
			var wantNotes, notes Errors
			model := newParse(Options{Filters: routeFilters, Host: &Host{Name: "n"}, Notes: &wantNotes})
			model.open = open
			model.readFiles(parts("", text), func(string) section { return readIt })
			want := describeRoutes(model.finish())

			o, before := Options{Filters: routeFilters, Host: model.options.Host, Previous: previous}, ""
			if previous != nil {
				before = describeRoutes(previous, nil)
			}
			c, err := Parse(text, o)
			if got := describeRoutes(c, err); got != want {
				t.Fatalf("%s\ngot\n%s\nwant\n%s", text, got, want)
			}
			if previous != nil && describeRoutes(previous, nil) != before {
				t.Fatalf("%s\nchanged the previous configuration", text)
			}
			if err != nil {
				continue
			}
			o.Notes = &notes
			_, _ = Parse(text, o)
			if notes.Error() != wantNotes.Error() {
				t.Fatalf("%s\ngot the notes\n%s\nwant\n%s", text, notes, wantNotes)
			}
			previous = c
		}
	})
}

func hostRoutes(n int) string {
	var b strings.Builder
	b.WriteString("listeners: { web: { bind: \":80\" } }\nroutes:\n")
	for i := range n {
		fmt.Fprintf(&b, "  - match: { host: site-%d.example }\n    pool: app\n", i)
	}
	return b.String() + "pools: { app: { backends: [] } }\n"
}

func allocations(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.Mallocs - before.Mallocs
}

func TestAnEditOfAPoolReadsNoRoute(t *testing.T) {
	const routes = 5000
	text := []byte(hostRoutes(routes))
	previous, err := Parse(text, Options{})
	if err != nil {
		t.Fatal(err)
	}
	n := allocations(func() {
		if text, err = AddBackend(Objects(text), "app", Backend{Address: "10.0.0.1:80", Weight: 1}); err != nil {
			t.Fatal(err)
		}
		c, err := Parse(text, Options{Previous: previous})
		if err != nil || !slices.Equal(c.Routes, previous.Routes) || len(Diff(previous, c)) != 1 {
			t.Fatalf("the routes are new ones, or the backend is missing: %v", err)
		}
	})
	if n > 2*routes {
		t.Errorf("%d allocations beside %d routes", n, routes)
	}
}

func TestVariablesAndErrorsInLateRoutesHaveTheirLines(t *testing.T) {
	text := strings.Replace(hostRoutes(3*routeBatch), "site-150.example }\n    pool: app", "\"${HOST}\" }\n    pool: ${POOL}", 1)
	expanded, err := Expand("f", []byte(text), func(name string) (string, bool) { return "other", true })
	if err != nil {
		t.Fatal(err)
	}
	if _, err = Parse(expanded, Options{File: "f"}); err == nil ||
		!strings.Contains(err.Error(), "f:304:11: LB1103 route uses pool \"other\"") {
		t.Errorf("got %v", err)
	}
}

func TestLongMappingsOfNamesKeepEveryEntry(t *testing.T) {
	const names = maxKeys + 1
	var b strings.Builder
	b.WriteString("pools: { a: { backends: [] }, b: { backends: [] } }\nlisteners:\n  db:\n    bind: \":1\"\n    protocol: tls\n    passthrough:\n")
	for i := range names {
		fmt.Fprintf(&b, "      n%d.example: %c # comment\n", i, 'a'+i%2)
	}
	b.WriteString("    pool: a\n")
	c, err := Parse([]byte(b.String()), Options{})
	if err != nil {
		t.Fatal(err)
	}
	if l := c.Listeners[0]; len(l.Passthrough) != names || l.Passthrough["n777.example"] != "b" || l.Pool != "a" {
		t.Errorf("got %d names, and the pools %q and %q", len(l.Passthrough), l.Passthrough["n777.example"], l.Pool)
	}
	_, err = Parse([]byte(strings.Replace(b.String(), "n777.", "n5.", 1)), Options{})
	if err == nil || !strings.Contains(err.Error(), "784:7: LB1005") {
		t.Errorf("a name that appears twice: got %v", err)
	}
}

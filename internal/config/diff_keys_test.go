package config

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

// absent is the replacement that removes a key.
type absent struct{}

// eachValue calls visit for each scalar and each empty list in a tree, with a function that replaces it.
func eachValue(path string, tree any, set func(any), visit func(path string, value any, set func(any))) {
	switch tree := tree.(type) {
	case map[string]any:
		for key, v := range maps.Clone(tree) {
			eachValue(join(path, key), v, func(to any) {
				tree[key] = to
				if to == (absent{}) {
					delete(tree, key)
				}
			}, visit)
		}
		return
	case []any:
		for i, v := range tree {
			eachValue(join(path, strconv.Itoa(i+1)), v, func(to any) { tree[i] = to }, visit)
		}
		if len(tree) > 0 {
			return
		}
	}
	visit(path, tree, set)
}

// otherValues returns replacements for a value. At least one should have the type of its key.
func otherValues(value any) (all []any) {
	switch v := value.(type) {
	case bool:
		return []any{!v}
	case uint64:
		return []any{v + 1, v - 1, v * 2, 1024}
	case float64:
		return []any{v + 1, v / 2}
	case string:
		for _, at := range regexp.MustCompile(`\d+`).FindAllStringIndex(v, -1) {
			n, _ := strconv.Atoi(v[at[0]:at[1]])
			all = append(all, v[:at[0]]+strconv.Itoa(n+1)+v[at[1]:], v[:at[0]]+strconv.Itoa(n-1)+v[at[1]:])
		}
		all = append(all, v+"x")
	}
	return append(all, "x", "192.0.2.0/24", "192.0.2.1", 503, 2)
}

// addChoices collects the alternatives to each word that a tag "one" lists.
func addChoices(t reflect.Type, choices map[string][]any) {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		addChoices(t.Elem(), choices)
	case reflect.Struct:
		for _, k := range keysOf(t) {
			f := t.FieldByIndex(k.index)
			words := strings.Split(f.Tag.Get("one"), "|")
			for i, word := range words[1:] {
				choices[word] = append(choices[word], words[i])
				choices[words[i]] = append(choices[words[i]], word)
			}
			addChoices(f.Type, choices)
		}
	}
}

func TestDiffReportsAChangeOfEachKeyOfTheFullExample(t *testing.T) {
	t.Parallel()
	var tree map[string]any
	if err := yaml.Unmarshal(readFile(t, "../../examples/full.yaml"), &tree); err != nil {
		t.Fatal(err)
	}
	choices := map[string][]any{}
	addChoices(reflect.TypeFor[Config](), choices)
	// decode omits the rules between keys, because many keys cannot change alone, such as the pool of a route.
	decode := func(key string) *Config {
		text, _ := json.Marshal(map[string]any{key: tree[key]})
		p := newParse(Options{})
		p.read(p.config, parts("", text)[0], func(string) section { return readIt })
		if len(p.errs) > 0 {
			return nil
		}
		return p.config
	}
	changed := 0
	for key := range tree {
		old := decode(key)
		if old == nil || Diff(old, decode(key)) != nil {
			t.Fatalf("the section %s is invalid, or differs from itself", key)
		}
		eachValue(key, tree[key], func(to any) { tree[key] = to }, func(path string, value any, set func(any)) {
			defer set(value)
			for _, other := range slices.Concat(otherValues(value), choices[fmt.Sprint(value)], []any{absent{}}) {
				set(other)
				new := decode(key)
				if new == nil {
					continue
				}
				changed++
				changes := Diff(old, new)
				if len(changes) == 0 || Equal(old, new) || changes[0].Kind == Changed && changes[0].Old+changes[0].New == "" {
					t.Errorf("%s: from %v to %v, Equal returns %v and Diff %v", path, value, other, Equal(old, new), changes)
				}
				return
			}
			t.Errorf("%s: otherValues has no replacement for %v", path, value)
		})
	}
	t.Logf("changed %d values", changed)
}

func TestDiffFollowsRoutesByTheirNames(t *testing.T) {
	parse := func(routes string) *Config {
		text := "routes:\n"
		for route := range strings.FieldsSeq(routes) {
			name, path, _ := strings.Cut(route, "/")
			text += strings.Replace("- { name: "+name+", match: { path: /"+path+" }, respond: { status: 200 } }\n", "name: ,", "", 1)
		}
		c, err := Parse([]byte(text), Options{})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for routes, want := range map[string]string{
		"b/2 c/3 /4 a/1":     "[moved routes.a from position 1 to 4]",
		"/4 a/1 b/2 c/3":     "[moved routes.1 from position 4 to 1]",
		"n/0 a/1 b/9 c/3 /4": "[added routes.n changed routes.b.match.path: /2 -> /9]",
		"a/1 x/2 c/3 /4":     "[changed routes.x.name: b -> x]",
		"b/2 c/3 /5":         "[changed routes.3.match.path: /4 -> /5 removed routes.a]",
		"a/0 a/1 b/2 c/3 /4": "[added routes.1]",
	} {
		if got := fmt.Sprint(Diff(parse("a/1 b/2 c/3 /4"), parse(routes))); got != want {
			t.Errorf("%s: got %s, want %s", routes, got, want)
		}
	}
}

func TestDiffAndEqualAgreeAboutNamesOrderAndQuotes(t *testing.T) {
	const text = `
protect: { ban: { scan: { statuses: 401, responses: 5 } } }
routes:
  - { match: { not: { header: { a: "b, c" } } }, split: { app: 1, db: 1 } }
  - { filters: [{ request_id: {}, unless: { header: { x: true } } }], pool: app }
pools:
  app: { backends: ["10.0.0.1:1", "10.0.0.1:2"] }
  db: { balance: first, backends: ["10.0.0.2:1", "10.0.0.2:2"] }
`
	for _, c := range []struct{ old, new, path string }{
		{"scan:", "login:", "protect.ban.login"},
		{`"b, c"`, "[b, c]", "routes.1.match.not"},
		{"app: 1, db: 1", "db: 1, app: 1", "routes.1.split"},
		{"x: true", `x: "true"`, "routes.2.filters"},
		{`2:1", "10.0.0.2:2`, `2:2", "10.0.0.2:1`, "pools.db.backends"},
		{`1:1", "10.0.0.1:2`, `1:2", "10.0.0.1:1`, ""},
		{"{ filters: [{ request_id: {}, unless: { header: { x: true } } }], pool: app }",
			"pool: app\n    filters:\n      - request_id: {}\n        unless:\n          header:\n            x: true", ""},
	} {
		old, err := Parse([]byte(text), Options{})
		new, err2 := Parse([]byte(strings.Replace(text, c.old, c.new, 1)), Options{})
		if err != nil || err2 != nil {
			t.Fatal(err, err2)
		}
		if changes := append(Diff(old, new), Change{}); changes[0].Path != c.path || Equal(old, new) != (c.path == "") {
			t.Errorf("%s: Equal returns %v and Diff %v", c.new, Equal(old, new), changes)
		}
	}
}

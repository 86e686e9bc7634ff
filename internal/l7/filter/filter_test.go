package filter

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/patterns"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

func TestCheckReportsTheLinesOfWrongSettings(t *testing.T) {
	document := `listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - filters:
      - rate_limit: { per_second: 5, by: cookie }
      - headers: { request: { set: { "a b": "1" } } }
      - headers
    pool: app
pools: { app: { backends: ["127.0.0.1:2"] } }
`
	_, err := config.Parse([]byte(document), config.Options{Filters: Check()})
	var all config.Errors
	if !errors.As(err, &all) {
		t.Fatal(err)
	}
	var got []int
	for _, e := range all {
		got = append(got, e.Line)
	}
	if diff := cmp.Diff([]int{4, 5}, got); diff != "" {
		t.Errorf("lines of errors: want -, got +\n%s\n%v", diff, err)
	}
}

func TestEachExpressionWithoutAnAutomatonGetsANote(t *testing.T) {
	c, err := config.Parse([]byte(`listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - { match: { path: '~^/fast/\d+$', header: { x-a: ['~\bfast', 'a.{20}literal'] } }, pool: app }
  - { match: { not: { cookie: { id: '~a.{20}b' } } }, pool: app }
  - filters:
      - headers: { request: { replace: { cookie: { regex: 'a.{20}c', to: "" } } } }
      - rewrite: { regex: 'a.{20}d', to: /x }
      - { request_id: {}, when: { path: '~a.{20}e' } }
    pool: app
pools: { app: { backends: ["127.0.0.1:2"] } }
`), config.Options{Filters: Check(), Notes: new(config.Errors)})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, note := range c.ExpressionNotes(patterns.HasAutomaton) {
		got = append(got, fmt.Sprint(note.Line, " ", strings.Split(note.Message, `"`)[1]))
	}
	if diff := cmp.Diff([]string{"4 a.{20}b", "6 a.{20}c", "7 a.{20}d", "8 a.{20}e"}, got); diff != "" {
		t.Errorf("lines and expressions: want -, got +\n%s", diff)
	}
}

func TestCheckHasEveryFilter(t *testing.T) {
	if len(Check()) != len(All) {
		t.Errorf("%d filters have %d checks", len(All), len(Check()))
	}
}

func TestTheReadmeListsEveryFilter(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/filters.md")
	if err != nil {
		t.Fatal(err)
	}
	for name := range All {
		if !strings.Contains(string(text), "\n| `"+name+"` |") {
			t.Errorf("filters.md has no line for %s", name)
		}
	}
}

// withFilter returns the stock filters and another one.
func withFilter(name string, build stock.Builder) map[string]stock.Builder {
	all := With(nil)
	all[name] = build
	return all
}

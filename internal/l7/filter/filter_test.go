package filter

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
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

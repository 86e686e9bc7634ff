package filter

import (
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// numbered builds filters that each respond with a number of their own.
func numbered() stock.Builder {
	var built atomic.Int64
	return func(n config.Node) (l7.Filter, error) {
		var c struct {
			Say  string      `yaml:"say"`
			File config.File `yaml:"file"`
		}
		number := strconv.FormatInt(built.Add(1), 10)
		return l7.Filter{Request: func(*l7.Session) (*l7.Response, error) {
			return &l7.Response{Status: 200, Length: -1, Body: []byte(number)}, nil
		}}, n.Decode(&c)
	}
}

func TestAFilterIsKeptUntilItsSettingsChange(t *testing.T) {
	const before = "routes: [ { match: { path: / }, filters: [ numbered: { say: a, file: f } ], respond: {} } ]\n"
	for _, c := range []struct {
		name, after, content string
		same                 bool
	}{
		{"nothing changes", before, "1", true},
		{"a pool is added above it", "pools:\n  app: { backends: [\"127.0.0.1:2\"] }\n" + before, "1", true},
		{"a route is added before it",
			"routes: [ { match: { path: /x }, respond: {} }, { match: { path: / }, filters: [ numbered: { say: a, file: f } ], respond: {} } ]\n", "1", true},
		{"its settings change through a YAML alias",
			"routes: [ { match: { path: /x }, filters: [ numbered: { say: &word b } ], respond: {} }, { match: { path: / }, filters: [ numbered: { say: *word, file: f } ], respond: {} } ]\n", "1", false},
		{"its file changes", before, "2", false},
		{"the match of its route changes", "routes: [ { filters: [ numbered: { say: a, file: f } ], respond: {} } ]\n", "1", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			files := map[string][]byte{"f": []byte("1")}
			p := proxytest.StartWithFiles(t, withFilter("numbered", numbered()), files, before)
			first := text(t, get(t, p.URL))
			files["f"] = []byte(c.content)
			p.Configure(c.after)
			if second := text(t, get(t, p.URL)); (first == second) != c.same {
				t.Errorf("got filter %s, then %s; want the same filter: %v", first, second, c.same)
			}
		})
	}
}

func text(t *testing.T, r *http.Response) string {
	t.Helper()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestEqualFiltersOfARouteAreSeparate(t *testing.T) {
	const twins = "routes: [ { filters: [ rate_limit: { per_second: 0.001, burst: 2 }, rate_limit: { per_second: 0.001, burst: 2 } ], respond: {} } ]\n"
	p := proxytest.Start(t, All, twins)
	for range 2 {
		p.Configure(twins)
		if status := get(t, p.URL).StatusCode; status != 200 {
			t.Errorf("got %d, although each of the two filters allows two requests", status)
		}
	}
}

func TestAReloadKeepsTheStateOfRateLimits(t *testing.T) {
	const limited = "routes: [ { filters: [ rate_limit: { per_second: 0.001, burst: 1 } ], respond: {} } ]\n"
	p := proxytest.Start(t, All, limited)
	for i, want := range []int{200, 429, 429} {
		if got := get(t, p.URL).StatusCode; got != want {
			t.Errorf("request %d: got %d, want %d", i, got, want)
		}
		p.Configure("pools: { more: { backends: [\"127.0.0.1:2\"] } }\n" + limited)
	}
}

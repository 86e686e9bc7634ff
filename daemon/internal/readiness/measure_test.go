package readiness

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// pathHealth reaches the paths of all services.
type pathHealth struct{ Health }

func (pathHealth) LastSuccess(string) time.Time { return time.Unix(1, 0) }

func TestThePathsOfAServiceAreMeasuredLikeAPool(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { a: { bind: "192.0.2.10:1", pool: p }, b: { bind: "192.0.2.10:2", pool: p } }
pools: { p: { backends: ["10.0.0.1:1"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	m := measurer{health: pathHealth{}, results: map[Check]result{}}
	m.measurePaths(View{Config: c}, map[Check]bool{"pool service:b": true}, map[string]time.Time{"service:a": time.Now()})
	if a, b := m.results["pool service:a"], m.results["pool service:b"]; !a.failed || b.failed || b.passed.IsZero() {
		t.Errorf("got %+v, want a fault for a and a confirmation for b", m.results)
	}
}

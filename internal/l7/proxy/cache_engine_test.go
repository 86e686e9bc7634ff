package proxy

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/l7"
)

// BenchmarkCacheEngine measures the CPU time of a request on a route with the filter cache,
// beside one without it. As in BenchmarkEngine, there is no network.
func BenchmarkCacheEngine(b *testing.B) {
	for _, kind := range []string{"none", "pass", "miss", "hit"} {
		b.Run(kind, func(b *testing.B) {
			e := startCacheEngine(b, kind)
			b.ReportAllocs()
			e.run(100 * engineConnections)
			b.ResetTimer()
			b.ReportMetric(float64(e.run(b.N))/float64(b.N), "cpu-ns/op")
		})
	}
}

// startCacheEngine starts an engine whose responses can't be stored (pass), are stored for
// requests that differ (miss) or do not (hit), or whose route has no cache (none).
func startCacheEngine(t testing.TB, kind string) *engineBench {
	used := []string{"cache"}
	if kind == "none" {
		used = nil
	}
	e := startEngineWith(t, map[string]l7.Filter{"cache": cacheFilter(nil)}, used)
	if kind != "pass" {
		e.response = []byte(strings.NewReplacer("Server: x", "Cache-Control: max-age=600000",
			"Mon, 01 Jan 2024 00:00:00 GMT", time.Now().UTC().Format(http.TimeFormat)).Replace(kilobyte))
	}
	e.newURL = kind == "miss"
	return e
}

func TestAMissThatIsStoredAllocatesNothing(t *testing.T) {
	e := startCacheEngine(t, "miss")
	e.run(50 * engineConnections)
	const rounds = 10
	if n := testing.AllocsPerRun(5, func() { e.run(rounds * engineConnections) }) / rounds / engineConnections; n > 0.1 {
		t.Errorf("%.2f allocations per request, want 0", n)
	}
	if stored := e.proxy.cache.Threads[0].Counts.Fetches[cache.FetchStored].Load(); stored < 5*rounds*engineConnections {
		t.Errorf("%d responses were stored, want one for each request", stored)
	}
}

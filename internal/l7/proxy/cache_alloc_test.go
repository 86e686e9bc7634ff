package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// cacheClient is a client of a route with the filter cache, after its first requests. Each
// call sends a request and reads the response.
func cacheClient(t testing.TB, cacheControl string) (once func()) {
	// an old Date makes it stale
	response := strings.NewReplacer("Server: x", "Cache-Control: "+cacheControl, "Date:", "X-Date:").Replace(kilobyte)
	l := cached(t, labOptions{
		filters: map[string]l7.Filter{"cache": cacheFilter(func(s *stock.CacheSettings) { s.Status = false })},
	}, []string{"cache"}, plainOrigin(t, response))
	c := l.dial()
	size := 0
	for range 3 {
		c.send(browserRequest)
		head := c.head()
		size = len(head) + strings.Count(head, "\n") + 4 + len(c.body(1024))
	}
	c.SetDeadline(time.Now().Add(10 * patience)) // for all requests that follow
	in, out := make([]byte, 16<<10), []byte(browserRequest)
	for range 100 {
		sendAndReceive(t, c.Conn, out, in, size)
	}
	return func() { sendAndReceive(t, c.Conn, out, in, size) }
}

func TestAHitAllocatesNothing(t *testing.T) {
	if n := allocationsPerRun(testenv.Amount[uint64](2000, 300), cacheClient(t, "max-age=600000")); n != 0 {
		t.Errorf("%v allocations per request, want 0", n)
	}
}

func TestARequestThatPassesTheCacheAllocatesNothing(t *testing.T) {
	if n := allocationsPerRun(testenv.Amount[uint64](2000, 300), cacheClient(t, "no-store")); n != 0 {
		t.Errorf("%v allocations per request, want 0", n)
	}
}

func BenchmarkCache(b *testing.B) {
	for name, cacheControl := range map[string]string{"hit": "max-age=600000", "pass": "no-store"} {
		b.Run(name, func(b *testing.B) {
			once := cacheClient(b, cacheControl)
			b.ReportAllocs()
			for b.Loop() {
				once()
			}
		})
	}
}

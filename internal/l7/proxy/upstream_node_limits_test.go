package proxy

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startWorkers starts two proxies that share their limits, as the worker processes of a node do.
func startWorkers(t *testing.T, document string) (a, b *lab) {
	limits, err := quota.Create()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { limits.Close() })
	return startLab(t, labOptions{threads: 2, limits: limits}, document), startLab(t, labOptions{threads: 2, limits: limits}, document)
}

func TestAConnectionWaitsForThePermitOfAnotherProcess(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"requests: 2", "per_backend: 2"} {
		a, b := startWorkers(t, withPoolKeys("connections: { wait: 5m, "+limit+" }", tcpTo(startNamedEcho(t, "x"))))
		first, second := a.dial(), a.dial()
		first.send("name?\n").line()
		second.send("name?\n").line()
		third := b.dial().send("name?\n")
		b.awaitWaiting(1)
		first.Close()
		if got := third.line(); got != "x" {
			t.Errorf("%s: got %q", limit, got)
		}
		a.dial()
		a.awaitWaiting(1)
	}
}

// The clients of one process never pause, and those of the other must still get their turns.
func TestProcessesShareTheLimitOfABackend(t *testing.T) {
	testenv.SkipIfShort(t)
	for limit, most := range map[string]int64{"requests: 1": 1, "requests: 3": 3, "per_backend: 1": 1, "per_backend: 4": 4} {
		var active atomic.Int64
		s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if n := active.Add(1); n > most {
				t.Errorf("%s: %d requests at once", limit, n)
			}
			time.Sleep(time.Millisecond)
			active.Add(-1)
		}))
		t.Cleanup(s.Close)
		a, b := startWorkers(t, withPoolKeys("connections: { wait: 5m, "+limit+" }", pool(s.Listener.Addr().String())))
		a.letTimeFlow() // the threads take turns by the time that their requests have waited
		var endless, limited sync.WaitGroup
		var done atomic.Bool
		for range 6 {
			busy, other := a.dial(), b.dial()
			endless.Go(func() {
				for !done.Load() && !t.Failed() {
					busy.get("/").want(t, "200", "")
				}
			})
			limited.Go(func() {
				for range 10 {
					other.get("/").want(t, "200", "")
				}
			})
		}
		limited.Wait()
		done.Store(true)
		endless.Wait()
	}
}

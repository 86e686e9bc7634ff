package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
)

// startLabWithOneConnection runs a proxy whose default of connections.per_backend is 1.
func startLabWithOneConnection(t *testing.T, document string) (*lab, *engine.Endpoint) {
	l := startLab(t, labOptions{}, document)
	cfg, _ := config.Parse([]byte(document), config.Options{})
	cfg.Pools[0].Connections.PerBackend = 1
	s := l.prepare(2, cfg)
	l.proxy.Commit(s)
	return l, s.Pools[0].Members[0].Endpoint
}

const streamHead = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n"

func TestTheDefaultLimitOfABackendIgnoresLongLivedConnections(t *testing.T) {
	t.Parallel()
	const switched = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
	for name, c := range map[string]struct {
		document func(...string) string
		response string
	}{"tunnels": {pool, switched}, "streams": {pool, streamHead}, "TCP": {tcpTo, switched}} {
		t.Run(name, func(t *testing.T) {
			l, e := startLabWithOneConnection(t, c.document(startOrigin(t, respondWith(c.response)).addr))
			for _, p := range []*peer{l.dial(), l.dial(), l.dial()} {
				if got := p.send(upgradeToEcho).line(); got == "" || !strings.HasPrefix(c.response, got) {
					t.Fatalf("got %q", got)
				}
				defer func() { p.Reset() }()
			}
			t.Cleanup(func() { l.await(func() bool { return e.Open.Load() == 0 && e.LongLived.Load() == 0 }) })
		})
	}
}

func TestAWrittenLimitOfABackendCountsStreams(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, poolWithLimits("per_backend: 1, wait: 0s", startOrigin(t, respondWith(streamHead)).addr))
	l.dial().send(upgradeToEcho).head()
	l.dial().get("/").want(t, "503", "503 Service Unavailable: overload\n")
}

func TestEachClientHasAShareOfTheLongLivedConnections(t *testing.T) {
	t.Parallel()
	l, e := startLabWithOneConnection(t, "limits: { per_client: 2 }\n"+pool(startOrigin(t, respondWith(streamHead)).addr))
	r := l.raw()
	for i := range uint32(4) {
		r.head(2*i+1, true, request("GET", "/")...)
	}
	for heads := 0; heads < 3; {
		if frame := r.next(); frame == "EOF" {
			t.Fatal("the connection has ended")
		} else if strings.HasPrefix(frame, "HEADERS") {
			heads++
		}
	}
	if e.LongLived.Load() != 2 || l.queued() != 1 {
		t.Errorf("%d long-lived connections and %d queued requests, want 2 and 1", e.LongLived.Load(), l.queued())
	}
}

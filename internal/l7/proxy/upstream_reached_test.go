package proxy

import (
	"fmt"
	"testing"
)

func TestTheLoadOfABackendShowsWhetherItWasReached(t *testing.T) {
	t.Parallel()
	const refusing = "127.0.0.1:1"
	failing := startOrigin(t, respondWith("HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")).addr
	for _, front := range []string{
		`listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: app } }`,
		`listeners: { web: { bind: "127.0.0.1:1" } }` + "\nroutes: [{ pool: app }]",
	} {
		for _, backend := range []string{refusing, failing} {
			l := startLab(t, labOptions{}, fmt.Sprintf("%s\npools: { app: { backends: [%q] } }\n", front, backend))
			l.dial().Write([]byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
			l.await(func() bool {
				b := l.proxy.Stats().Backends[0]
				return b.Unconnected > 0 == (backend == refusing) && b.Connected+b.Latency.Total() > 0 == (backend == failing)
			})
		}
	}
}

package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
)

func TestMetricsCountEachByteOfAnOpenConnectionOnce(t *testing.T) {
	t.Parallel()
	const (
		upload   = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n"
		download = "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n"
		switched = "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
	)
	for _, c := range []struct {
		name              string
		document          func(...string) string
		request, response string
	}{
		{"TCP", tcpTo, "", ""},
		{"tunnel", pool, upgradeToEcho, switched},
		{"bodies", pool, upload, download},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			addr, accepted := startPassiveOrigin(t)
			from, to := startLab(t, labOptions{}, c.document(addr)), startLab(t, labOptions{}, c.document(addr))
			client := from.dial().send(c.request)
			backend := <-accepted
			if c.request != "" {
				backend.request()
				backend.send(c.response)
				client.head()
			}
			carry := func() {
				client.send(strings.Repeat("i", 10))
				backend.body(10)
				backend.send(strings.Repeat("o", 100))
				client.body(100)
			}
			want := func(when string, l *lab, rounds float64) {
				t.Helper()
				l.finishTurn()
				in := l.proxy.count("lbd_request_body_bytes_total", "listener", "web", "pool", "app")
				out := l.proxy.count("lbd_response_body_bytes_total", "listener", "web", "pool", "app")
				if in != 10*rounds || out != 100*rounds {
					t.Errorf("%s: counted %v bytes in and %v out, want %v and %v", when, in, out, 10*rounds, 100*rounds)
				}
			}

			carry()
			from.advance(3 * engine.SweepEvery)
			want("while open", from, 1)
			carry()
			moveAll(t, from, to)
			want("in the sender", from, 2)
			carry()
			to.advance(3 * engine.SweepEvery)
			want("in the receiver", to, 1)
			carry()
			client.Close()
			backend.Close()
			to.waitForNoClients()
			want("after the close", to, 2)
		})
	}
}

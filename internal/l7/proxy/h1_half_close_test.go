package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startLateOrigin starts an origin that responds only after the client's FIN has reached the proxy. Call sentFIN when
// the client has sent it.
func startLateOrigin(t *testing.T) (addr string, sentFIN func()) {
	open, sentFIN := context.WithCancel(t.Context())
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			<-open.Done()
			time.Sleep(50 * time.Millisecond) // no event shows that the proxy has seen the FIN
			path := strings.Fields(head)[1]
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n" + path)
		}
	})
	return o.addr, sentFIN
}

func TestHalfClosedClientsGetTheirResponses(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const get, post = "GET /a HTTP/1.1\r\nHost: a.example\r\n\r\n", "POST /b HTTP/1.1\r\nHost: a.example\r\nContent-Length: 2\r\n\r\n"
	for _, c := range []struct {
		name, listener, sent string
		want                 []string // bodies of the responses
	}{
		{"one request", "half_close: serve", get, []string{"/a"}},
		{"by default", "normalize: false", get, nil},
		{"by default, with pipelined requests", "normalize: false", get + get, nil},
		{"pipelined requests", "half_close: serve", get + get + get, []string{"/a", "/a", "/a"}},
		{"behind half a head", "half_close: serve", get + get[:20], []string{"/a"}},
		{"behind half a body", "half_close: serve", get + post + "x", []string{"/a"}},
		{"with abort", "half_close: abort", get, nil},
	} {
		check := func(t *testing.T, p *peer) {
			for i, body := range c.want {
				r := p.response()
				r.want(t, "200", body)
				if field(r.head, "connection") == "close" && i < len(c.want)-1 {
					t.Errorf("response %d of %d closes the connection", i+1, len(c.want))
				}
			}
			p.wantClosed(t)
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			addr, sentFIN := startLateOrigin(t)
			p := startLab(t, labOptions{}, listening(c.listener, pool(addr))).dial().send(c.sent)
			p.closeWrite()
			sentFIN()
			check(t, p)
		})
		t.Run(c.name+" over TLS", func(t *testing.T) {
			t.Parallel()
			addr, sentFIN := startLateOrigin(t)
			a := newAuthority("ca")
			p, conn := startLabTLS(t, a, labOptions{},
				listening(c.listener, listenerTLS("", addr))).dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
			p.send(c.sent)
			conn.CloseWrite()
			conn.NetConn().(*net.TCPConn).CloseWrite()
			sentFIN()
			check(t, p)
		})
	}
}

// A client that closes its socket sends the same FIN as one that only stops sending. It
// responds to the next write with a RST.
func TestRequestsEndWhenTheClientIsGone(t *testing.T) {
	for name, end := range map[string]func(*peer){
		"a reset":                  (*peer).Reset,
		"a FIN, then a reset":      func(p *peer) { p.closeWrite(); time.Sleep(20 * time.Millisecond); p.Reset() },
		"only a FIN":               (*peer).closeWrite,
		"a close, seen by a write": func(p *peer) { p.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			gone := make(chan string, 1)
			o := startOrigin(t, func(c *peer) {
				c.request()
				if strings.HasPrefix(name, "a close") {
					c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
					for range 10 {
						time.Sleep(20 * time.Millisecond)
						c.send("1\r\nx\r\n")
					}
				}
				gone <- c.readAll()
			})
			l := startLab(t, labOptions{}, pool(o.addr))
			p := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			l.await(func() bool { return o.conns.Load() > 0 })
			end(p)
			if name == "only a FIN" {
				l.outlast(requestTimeout / 2)
			}
			if rest := <-gone; strings.Contains(rest, "timeout") {
				t.Error("the backend's connection stays open")
			}
		})
	}
}

package proxy

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// poolWithoutUploads returns a configuration that rejects requests below /deny, and sends
// others to the backend.
func poolWithoutUploads(backend string) string {
	return "limits: { head: 1KiB }\n" +
		strings.Replace(pool(backend), "routes:", "routes:\n  - { match: { path: /deny }, respond: { status: 403, body: no } }", 1)
}

// Most clients send their whole request before they read.
func TestClientsOfRejectedUploadsGetTheResponse(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const size = 8 << 20
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 413 Content Too Large\r\nContent-Length: 3\r\nConnection: close\r\n\r\nbig")
		c.closeWrite()
		c.readAll()
	})
	length := fmt.Sprintf("POST /%%s HTTP/1.1\r\nHost: a.example\r\nContent-Length: %d\r\n\r\n", size)
	for _, c := range []struct{ name, head, status string }{
		{"by a route", fmt.Sprintf(length, "deny"), "403"},
		{"by the backend", fmt.Sprintf(length, "x"), "413"},
		{"by a limit", "POST / HTTP/1.1\r\nHost: a.example\r\nX: " + strings.Repeat("x", 2000) + "\r\n\r\n", "431"},
		{"by the parser", "POST / HTTP/1.1\r\nHost: a.example\r\nTransfer-Encoding: chunked\r\n\r\nno chunk\r\n", "400"},
	} {
		upload := func(p *peer) {
			p.send(c.head)
			for range size >> 20 {
				p.send(strings.Repeat("x", 1<<20))
			}
			if r := p.response(); !strings.HasPrefix(r.status, "HTTP/1.1 "+c.status) || field(r.head, "connection") != "close" {
				t.Errorf("got %q, want %s\n%s", r.status, c.status, r.head)
			}
		}
		t.Run(c.name, func(t *testing.T) {
			upload(startLab(t, labOptions{}, poolWithoutUploads(o.addr)).dial())
		})
		t.Run(c.name+" over TLS", func(t *testing.T) {
			a := newAuthority("ca")
			document := listening("protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] }", poolWithoutUploads(o.addr))
			p, _ := startLabTLS(t, a, labOptions{}, document).dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
			upload(p)
		})
	}
}

func TestLingeringIsBounded(t *testing.T) {
	testenv.SkipIfShort(t)
	const refused = "POST /deny HTTP/1.1\r\nHost: a.example\r\nContent-Length: 1000000000\r\n\r\n"
	for _, c := range []struct {
		name, document string
		within         time.Duration
		sends          int // bytes per second
	}{
		{"by silence", "", 11 * time.Second, 0},
		{"by limits.body_rate", "", 11 * time.Second, 1},
		{"by limits.linger", "limits: { linger: 0s }\n", 4 * time.Second, 1000},
		{"while connections run short", "limits: { connections: 1 }\n", 4 * time.Second, 1000},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			document := strings.Replace(pool("127.0.0.1:1"),
				"routes:", "routes:\n  - { match: { path: /deny }, respond: { status: 403 } }", 1)
			l := startLab(t, labOptions{}, c.document+document)
			p := l.dial().send(refused)
			p.response().want(t, "403", "")
			for range c.within / time.Second {
				p.send(strings.Repeat("x", c.sends))
				l.advance(time.Second)
			}
			if l.proxy.server.Connections.Load() > 0 {
				t.Error("the connection is still open")
			}
		})
	}
}

// httpx sends its whole request over HTTP/2 before it reads the response. It fails if a
// reset arrives before.
func TestH2RejectedUploadsAreReadToTheEnd(t *testing.T) {
	l := startLab(t, labOptions{}, poolWithoutUploads("127.0.0.1:1"))
	r := l.raw()
	r.head(1, false, request("POST", "/deny")...)
	r.want("HEADERS 1 :status=403 content-type=text/plain; charset=utf-8 content-length=2", `DATA 1 "no" end`)
	for i := range 40 { // 10 MiB, more than any window
		for range 16 {
			r.fr.WriteData(1, false, make([]byte, 16<<10))
		}
		r.fr.WritePing(false, [8]byte{byte(i)})
		r.want("PONG")
	}
	r.head(3, true, request("GET", "/deny")...)
	r.want("HEADERS 3 :status=403 content-type=text/plain; charset=utf-8 content-length=2", `DATA 3 "no" end`)
	r.fr.WriteData(1, true, nil)
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
}

// curl before version 8 loses a response if a reset arrives in the same read.
func TestH2ResetFollowsAnEarlyResponseAfterASilence(t *testing.T) {
	l := startLab(t, labOptions{}, poolWithoutUploads("127.0.0.1:1"))
	r := l.raw()
	r.head(1, false, request("POST", "/deny")...)
	r.want("HEADERS 1 :status=403 content-type=text/plain; charset=utf-8 content-length=2", `DATA 1 "no" end`)
	l.advance(timeoutsH2.LingerSilence - loop.Tick)
	r.wantSilence()
	l.outlast(timeoutsH2.LingerSilence)
	r.want("RST 1 NO_ERROR")
}

func TestH2LingeringStreamsAreBounded(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, poolWithoutUploads("127.0.0.1:1"))
	r := l.raw()
	for i := range server.MaxLingeringStreams + 1 {
		r.head(uint32(2*i+1), false, request("POST", "/deny")...)
	}
	for range 2 * (server.MaxLingeringStreams + 1) {
		r.next()
	}
	r.want(fmt.Sprintf("RST %d NO_ERROR", 2*server.MaxLingeringStreams+1))
}

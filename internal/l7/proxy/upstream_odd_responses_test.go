package proxy

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
)

func TestIrregularResponsesAreNormalised(t *testing.T) {
	t.Parallel()
	const head = "HTTP/1.1 200 OK\r\n"
	for name, response := range map[string]string{
		"LF for CRLF":               "HTTP/1.1 200 OK\nX-A: a b\nContent-Length: 2\n\nok",
		"a folded value":            head + "X-A: a\n b\r\nContent-Length: 2\r\n\r\nok",
		"control characters":        head + "X-A: a\x00b\r\nContent-Length: 2\r\n\r\nok",
		"lines that are not fields": head + "hello\r\nX A: 1\r\nX-A: a b\r\nContent-Length: 2\r\n\r\nok",
		"an irregular chunked body": head + "X-A: a b\r\nTransfer-Encoding: chunked\r\n\r\n2  \r\nok\n0\n\n",
		"an early hint with a length": "HTTP/1.1 103 Early Hints\r\nContent-Length: 0\r\nTransfer-Encoding: chunked\r\n\r\n" +
			head + "X-A: a b\r\nContent-Length: 2\r\n\r\nok",
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(response)).addr))
			raw := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").readAll()
			lines := strings.Split(raw, "\r\n")
			if strings.ContainsAny(strings.Join(lines, ""), "\r\n\x00") ||
				!strings.Contains(strings.Join(strings.Fields(raw), " "), "X-A: a b") || !strings.Contains(raw, "ok") {
				t.Errorf("got %q", raw)
			}
			res, body := l.do(l.h2c(), "GET", "/", nil)
			if got := strings.Join(strings.Fields(res.Header.Get("X-A")), " "); res.StatusCode != 200 || got != "a b" || body != "ok" {
				t.Errorf("HTTP/2: got %d, %q, %q", res.StatusCode, got, body)
			}
		})
	}
}

func TestTunnelsIgnoreContentLength(t *testing.T) {
	t.Parallel()
	for _, framing := range []string{"Transfer-Encoding: chunked", "Content-Length: 0", "Content-Length: 5"} {
		o := startOrigin(t, func(c *peer) {
			c.request()
			c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n" + framing + "\r\n\r\nhello")
			c.readAll()
		})
		c := startLab(t, labOptions{}, pool(o.addr)).dial()
		res := c.send(upgradeToEcho).response()
		if got := c.body(5); !strings.HasPrefix(res.status, "HTTP/1.1 101") ||
			field(res.head, "transfer-encoding")+field(res.head, "content-length") != "" || got != "hello" {
			t.Errorf("%s: got %q, %q", framing, res, got)
		}
	}
}

// Many backends end TLS without close_notify. That only matters if the end of the
// connection is the end of the response.
func TestTLSResponsesWithALengthNeedNoCloseNotify(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	for name, response := range map[string]string{
		"a length":                      "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
		"a length without close_notify": ok,
		"chunks":                        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
		"chunks without the last CRLF":  "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}}, func(p *peer, conn *tls.Conn) {
				p.request()
				p.send(response)
				conn.NetConn().(*net.TCPConn).Close()
			})
			p := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}, poolTLS(" ca: ca.pem ", "http1", o.addr)).dial()
			for range 3 {
				p.get("/").want(t, "200", "ok")
			}
		})
	}
}

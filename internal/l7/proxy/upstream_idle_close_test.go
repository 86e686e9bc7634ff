package proxy

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// closingOrigin echoes requests. It closes its first, idle connection when the filter sees
// a POST, which is after the proxy has selected the connection and before it writes to it.
func closingOrigin(t *testing.T, wrap func(*peer) *peer) (*origin, l7.Filter) {
	f, leave, left := closeOnPOST()
	o := startOrigin(t, func(c *peer) {
		c = wrap(c)
		if c.number > 1 {
			for head := c.request(); head != ""; head = c.request() {
				n := 0
				fmt.Sscan(field(head, "content-length"), &n)
				c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n%7d", len(c.body(n))))
			}
			return
		}
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
		<-leave
		c.Close()
		close(left)
	})
	return o, f
}

// closeOnPOST returns a filter that closes leave at the first attempt of a POST, and then
// waits for left.
func closeOnPOST() (f l7.Filter, leave, left chan bool) {
	leave, left = make(chan bool), make(chan bool)
	return l7.Filter{Upstream: func(s *l7.Session, r *l7.Request) error {
		if r.Method == "POST" && s.Attempt == 1 {
			close(leave)
			<-left
		}
		return nil
	}}, leave, left
}

// A backend closes an idle connection while a POST is on the way. It has read no byte of
// the request, so the proxy may repeat it on another connection.
func TestPOSTsSurviveTheCloseOfAnIdleConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	cert, key := newAuthority("ca").issue("a.example", "a.example")
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	for _, size := range []int{0, 1, 20_000, 64 << 10} {
		for _, secure := range []bool{false, true} {
			t.Run(fmt.Sprintf("%d bytes, TLS %v", size, secure), func(t *testing.T) {
				wrap, keys := func(c *peer) *peer { return c }, ""
				if secure {
					keys = "tls: { insecure: true }, "
					wrap = func(c *peer) *peer {
						own := newPeer(t, tls.Server(c.Conn, &tls.Config{Certificates: []tls.Certificate{pair}}))
						own.number = c.number
						return own
					}
				}
				o, f := closingOrigin(t, wrap)
				document := strings.Replace(routed("filters: [f], "+once, o.addr), "backends:", keys+"backends:", 1)
				c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, document).dial()
				c.get("/").want(t, "200", "")
				c.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)))
				if r := c.response(); !strings.Contains(r.status, "200") || strings.TrimSpace(r.body) != fmt.Sprint(size) {
					t.Errorf("got %q %q", r.status, r.body)
				}
			})
		}
	}
}

func TestPOSTsSurviveTheCloseOfAnIdleHTTP2Connection(t *testing.T) {
	t.Parallel()
	f, leave, left := closeOnPOST()
	o := startRawOrigin(t, func(r *raw, conn int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			if conn == 1 {
				// A close with unread frames would send an RST. The POST blocks the event loop, so
				// the reply to the ping must arrive earlier.
				r.fr.WritePing(false, [8]byte{})
				for r.next() != "PONG" {
				}
			}
			r.head(id, true, ":status", "204")
			if conn == 1 {
				<-leave
				r.c.Close()
				close(left)
				return
			}
		}
	})
	document := strings.Replace(poolH2("http2", o.addr), "pool: app", "pool: app, filters: [f], "+once, 1)
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, document).dial()
	c.get("/").want(t, "204", "")
	c.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx").response().want(t, "204", "")
}

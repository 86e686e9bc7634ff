package proxy

import (
	"io"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/server"
)

// bounded returns the configuration of pool with limits and more keys in the route, in YAML
// flow style.
func bounded(limits, route string, backends ...string) string {
	return "limits: { " + limits + " }\n" + routed(route, backends...)
}

// writeSlowly writes part every 9 s, until the proxy responds or has received it the given number of times.
func (l *lab) writeSlowly(c *peer, part string, times int) {
	for i := 0; i < times && !c.hasInput(); i++ {
		c.send(part)
		l.advance(9 * time.Second)
	}
}

func TestSlowRequestBodiesGetA408(t *testing.T) {
	for name, head := range map[string]string{
		"with a length": "Content-Length: 100000\r\n\r\n", "in chunks": "Transfer-Encoding: chunked\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
			l := startLab(t, labOptions{}, pool(o.addr))
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\n" + head)
			l.writeSlowly(c, "1\r\nx\r\n", 4)
			c.response().want(t, "408", "408 Request Timeout: slow_client\n")
		})
	}
}

func TestOnlyTunnelsAllowSlowBodies(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: 100000\r\n\r\n")
	l.writeSlowly(c, "x", 4)
	if r := c.response(); field(r.head, "grpc-message") != "slow_client" {
		t.Errorf("got %s\n%s", r.status, r.head)
	}
}

func TestLongUploadsAreAllowedAboveTheMinimumRate(t *testing.T) {
	t.Parallel()
	for name, limits := range map[string]string{"over the rate": "body_rate: 256B", "without a rate": "body_rate: off"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, func(c *peer) { c.request(); c.body(40000); c.send(ok) })
			l := startLab(t, labOptions{}, bounded(limits, "", o.addr))
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 40000\r\n\r\n")
			l.writeSlowly(c, strings.Repeat("x", 2500), 16)
			c.response().want(t, "200", "ok")
		})
	}
}

func TestH2SlowRequestBodiesGetA408(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, false, request("POST", "/")...)
	for range 4 {
		r.wantSilence()
		r.fr.WriteData(1, false, []byte("x"))
		l.advance(9 * time.Second)
	}
	if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status=408") {
		t.Errorf("got %s", got)
	}
	r.want(`DATA 1 "408 Request Timeout: slow_client\n" end`)
}

// A window that opens by a single byte now and then is progress, but too slow.
func TestH2SlowWindowUpdatesEndTheStream(t *testing.T) {
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n"+strings.Repeat("x", 100)))
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200 content-length=100", `DATA 1 "x"`)
	for range 10 {
		r.fr.WriteWindowUpdate(1, 1)
		f, err := r.fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.Header().Type == http2.FrameRSTStream {
			return
		}
		l.advance(timeoutsH2.Check)
	}
	t.Error("the stream continues")
}

// The proxy leaves most of an unread response to the backend and the kernel.
func TestSlowReadersUseLittleMemory(t *testing.T) {
	const size = 100 << 20
	blocked := make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 104857600\r\n\r\n")
		block := make([]byte, 64<<10)
		for sent := 0; sent < size; sent += len(block) {
			c.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
			if n, err := c.Write(block); err != nil {
				blocked <- true
				c.SetWriteDeadline(time.Now().Add(patience))
				if _, err := c.Write(block[n:]); err == nil {
					blocked <- false
				}
				return
			}
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-blocked
	th := l.proxy.server.Threads[0]
	kept := make(chan int, 1)
	th.Loop.Post(func() {
		n := 0
		th.Clients.Each(func(c server.ClientConn) { n += c.(*server.ServerH1).Transport.Buffered() })
		kept <- n
	})
	if n := <-kept; n > 64<<10 {
		t.Errorf("%d bytes are kept for a client that does not read, want at most 64 KiB", n)
	}
	go io.Copy(io.Discard, c) // ends with the connection
	if wait, ok := <-blocked; wait || !ok {
		t.Error("the backend stays blocked when the client reads on")
	}
}

package proxy

import (
	"io"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// bounded returns the configuration of pool with limits and more keys in the route, in YAML
// flow style.
func bounded(limits, route string, backends ...string) string {
	return "limits: { " + limits + " }\n" + routed(route, backends...)
}

// writeSlowly writes part every 10 ms until the peer closes the connection.
func writeSlowly(c *peer, part string, times int) {
	go func() { // ends with the connection
		for range times {
			if _, err := io.WriteString(c, part); err != nil {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
}

func TestSlowRequestBodiesGetA408(t *testing.T) {
	useRealClock(t, "it waits for timers")
	for name, head := range map[string]string{
		"with a length": "Content-Length: 100000\r\n\r\n", "in chunks": "Transfer-Encoding: chunked\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
			l := startLab(t, labOptions{}, bounded("body_rate: 1MiB", "timeout: { idle: 200ms }", o.addr))
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\n" + head)
			writeSlowly(c, "1\r\nx\r\n", 1000)
			c.response().want(t, "408", "408 Request Timeout: slow_client\n")
		})
	}
}

func TestOnlyTunnelsAllowSlowBodies(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, bounded("body_rate: 1MiB", "timeout: { idle: 200ms }", o.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\nContent-Length: 100000\r\n\r\n")
	writeSlowly(c, "x", 1000)
	if r := c.response(); field(r.head, "grpc-message") != "slow_client" {
		t.Errorf("got %s\n%s", r.status, r.head)
	}
}

func TestLongUploadsAreAllowedAboveTheMinimumRate(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	useRealClock(t, "it waits for timers")
	for name, limits := range map[string]string{"over the rate": "body_rate: 256B", "without a rate": "body_rate: off"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, func(c *peer) { c.request(); c.body(400 * 100); c.send(ok) })
			l := startLab(t, labOptions{}, bounded(limits, "timeout: { idle: 3s }", o.addr))
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 40000\r\n\r\n")
			writeSlowly(c, strings.Repeat("x", 100), 400)
			c.response().want(t, "200", "ok")
		})
	}
}

func TestH2SlowRequestBodiesGetA408(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, bounded("body_rate: 1MiB", "timeout: { idle: 200ms }", o.addr))
	from, to := io.Pipe()
	go func() { // ends when the peer no longer reads
		for {
			if _, err := io.WriteString(to, "x"); err != nil {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	res, body := l.do(l.h2c(), "POST", "/", from)
	from.Close()
	if res.StatusCode != 408 || body != "408 Request Timeout: slow_client\n" {
		t.Errorf("got %d %q", res.StatusCode, body)
	}
}

// A window that opens by a single byte now and then is progress, but too slow.
func TestH2SlowWindowUpdatesEndTheStream(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n"+strings.Repeat("x", 100)))
	l := startLab(t, labOptions{}, bounded("body_rate: 1MiB", "", o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Stall = 200 * time.Millisecond })
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200 content-length=100", `DATA 1 "x"`)
	for range 90 {
		r.fr.WriteWindowUpdate(1, 1)
		f, err := r.fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.Header().Type == http2.FrameRSTStream {
			return
		}
		time.Sleep(10 * time.Millisecond)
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

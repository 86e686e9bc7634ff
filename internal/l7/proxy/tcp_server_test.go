package proxy

import (
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func tcpTo(backends ...string) string {
	return "listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: app } }\npools:\n  app: { backends: [\"" +
		strings.Join(backends, `", "`) + "\"] }\n"
}

func TestTCPForwardsBytesAndFINsInBothDirections(t *testing.T) {
	t.Parallel()
	big := strings.Repeat("0123456789abcdef", 100_000)
	o := startOrigin(t, func(c *peer) {
		c.send("welcome\n")
		if got := c.readAll(); got != "hello "+big {
			t.Errorf("the backend got %q", shorten(got))
		}
		c.send(big)
	})
	l := startLab(t, labOptions{}, tcpTo(closedPort(t), o.addr)) // the first backend refuses the connection
	for range 4 {
		c := l.dial()
		if got := c.line(); got != "welcome" {
			t.Fatalf("got %q", got)
		}
		c.send("hello ").send(big)
		c.closeWrite()
		if got := c.readAll(); got != big {
			t.Errorf("got %q", shorten(got))
		}
	}
	for l.proxy.Stats().Connections > 0 {
	}
	runOnLoop(l, func() {})
	for _, b := range l.proxy.Stats().Backends {
		if b.Active != 0 || b.Connections != 0 {
			t.Errorf("got %+v", b)
		}
	}
}

// The backend has sent everything, or waits for the proxy. The client reads from the socket's buffer for longer than the timeout.
func TestAConnectionIsNotIdleWhileItsClientReads(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "the kernel measures the idle time")
	const upgrade = "Connection: upgrade\r\nUpgrade: x\r\n\r\n"
	for _, tunnel := range []bool{false, true} {
		for _, size := range []int{100 << 10, 1 << 20} {
			t.Run(fmt.Sprint(tunnel, size), func(t *testing.T) {
				t.Parallel()
				o := startOrigin(t, func(c *peer) {
					c.request()
					c.send("HTTP/1.1 101 Switching Protocols\r\n" + upgrade + strings.Repeat("x", size))
					io.Copy(c, c.Conn)
				})
				document := strings.Replace(tcpTo(o.addr), "tcp,", "tcp, idle_timeout: 1s,", 1)
				if tunnel {
					document = strings.Replace(pool(o.addr), "pool: app", "pool: app, timeout: { tunnel: 1s }", 1)
				}
				c := dialWithBuffer(t, startLab(t, labOptions{}, document).addr, 2<<10)
				io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n"+upgrade)
				for range 15 {
					before := time.Now()
					io.CopyN(io.Discard, c, 4<<10)
					time.Sleep(100 * time.Millisecond)
					if time.Since(before) > 400*time.Millisecond {
						return // on a stalled machine the connection is idle
					}
				}
				start := time.Now()
				io.WriteString(c, "ping")
				if rest, err := io.ReadAll(c); !strings.HasSuffix(string(rest), "xping") && time.Since(start) < 500*time.Millisecond {
					t.Errorf("got %d more bytes without the echo, and %v", len(rest), err)
				}
			})
		}
	}
}

func TestTCPClosesWithoutABackend(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, tcpTo(closedPort(t)))
	l.dial().wantClosed(t)
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{l.proxy.Stats().Backends[0].ID: terms.Down}})
	l.dial().wantClosed(t)
}

// A paused connection may have received FINs in both directions and still hold unread data.
func TestTCPSlowClientsGetEverythingAfterBothFINs(t *testing.T) {
	t.Parallel()
	const size = 8 << 20
	o := startOrigin(t, func(c *peer) {
		c.readAll()
		c.send(strings.Repeat("x", size))
	})
	c := startLab(t, labOptions{}, tcpTo(o.addr)).dial()
	c.Conn.(*net.TCPConn).SetReadBuffer(256 << 10)
	c.send("ask").closeWrite()
	if n, err := c.readSlowly(); n != size || err != nil {
		t.Errorf("got %d bytes of %d: %v", n, size, err)
	}
}

// readSlowly reads until the end of the connection.
func (p *peer) readSlowly() (n int64, err error) {
	p.SetReadDeadline(time.Now().Add(patience))
	time.Sleep(200 * time.Millisecond)
	for err == nil {
		var m int64
		m, err = io.CopyN(io.Discard, p.r, 64<<10)
		n += m
		time.Sleep(time.Millisecond)
	}
	if err == io.EOF {
		err = nil
	}
	return n, err
}

func TestUnixSocketBackendsAreReadToTheEnd(t *testing.T) {
	t.Parallel()
	const size = 8 << 20
	path := t.TempDir() + "/s"
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				c := newPeer(t, conn)
				c.request()
				c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", size, strings.Repeat("x", size)))
				conn.Close()
			}()
		}
	}()
	c := startLab(t, labOptions{}, pool("unix:"+path)).dial()
	c.Conn.(*net.TCPConn).SetReadBuffer(256 << 10)
	c.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n").head()
	if n, err := c.readSlowly(); n != size || err != nil {
		t.Errorf("got %d bytes of %d: %v", n, size, err)
	}
}

// The configuration applies that is current when the PROXY header is complete.
func TestReloadsBeforeThePROXYHeader(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) { c.send("db\n") })
	stranger := startOrigin(t, func(c *peer) { c.send("stranger\n") })
	document := func(pools string) string {
		return "listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: db, proxy_protocol: { from: [127.0.0.0/8] } } }\npools:\n" +
			pools + "  db: { backends: [\"" + o.addr + "\"] }\n"
	}
	more := "  a: { backends: [\"" + stranger.addr + "\"] }\n  b: { backends: [\"" + stranger.addr + "\"] }\n"
	for name, x := range map[string][2]string{"pool removed": {more, ""}, "pool added": {"", more}} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{}, document(x[0]))
			c := l.dial()
			l.await(func() bool { return l.proxy.Stats().Connections == 1 })
			l.configure(document(x[1]))
			if got := c.send(v1line).line(); got != "db" {
				t.Errorf("got %q", got)
			}
		})
	}
}

// Partial data must not look complete.
func TestTCPForwardsResets(t *testing.T) {
	ends := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		c.send(c.line() + "\n")
		ends <- c.readAll()
	})
	l := startLab(t, labOptions{}, tcpTo(o.addr))
	c := l.dial().send("begin\nhalf of it")
	if got := c.line(); got != "begin" { // the echo shows that the data has arrived
		t.Fatalf("the client got %q", got)
	}
	c.Conn.(*net.TCPConn).SetLinger(0)
	c.Close()
	if got := <-ends; !strings.HasSuffix(got, "<reset>") {
		t.Errorf("the backend got %q", got)
	}
}

// dialSmall connects with a receive buffer of 8 KiB.
func dialSmall(l *lab) *peer {
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 8<<10) })
	}}
	c, err := d.Dial("tcp", l.addr)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { c.Close() })
	return newPeer(l.t, c)
}

// A backend may respond and then close the connection with unread input. The resulting RST
// must not discard the response.
func TestTCPForwardsDataBeforeAReset(t *testing.T) {
	answer := strings.Repeat("x", 100<<10)
	greeted := make(chan struct{})
	o := startOrigin(t, func(c *peer) {
		c.line()
		c.send(answer)
		close(greeted)
		c.Conn.Read(make([]byte, 1)) // the rest of "QUIT" stays unread, so the close sends a RST
		time.Sleep(100 * time.Millisecond)
	})
	l := startLab(t, labOptions{}, tcpTo(o.addr))
	l.letTimeFlow() // the proxy polls until its output is acknowledged
	c := dialSmall(l).send("hello\n")
	<-greeted
	c.send("QUIT\n")
	time.Sleep(300 * time.Millisecond) // a slow client
	if got := c.readAll(); got != answer+"<reset>" {
		t.Errorf("%d bytes of %d, then %q", strings.Count(got, "x"), len(answer), strings.TrimLeft(got, "x"))
	}
}

package proxy

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// A tunnel that opens while its worker hands connections over must be handed over as well.
// Otherwise it would close at the end of the drain.
func TestTunnelsThatOpenDuringAHandoverAreHandedOver(t *testing.T) {
	t.Parallel()
	asked, release := make(chan bool, 1), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		asked <- true
		<-release
		c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
		io.Copy(c, c.Conn)
	})
	a, b := startLab(t, labOptions{}, pool(o.addr)), startLab(t, labOptions{}, pool(o.addr))
	c, err := net.Dial("tcp", a.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, upgradeToEcho)
	<-asked
	handOver(t, a, b)
	a.drainUntil(time.Now().Add(patience))
	close(release)
	k := &handoverClient{Conn: c, r: bufio.NewReader(c)}
	if res, err := http.ReadResponse(k.r, nil); err != nil || res.StatusCode != 101 {
		t.Fatalf("got %v, %v", res, err)
	}
	if err := k.echo(); err != nil {
		t.Error(err)
	}
	select {
	case <-a.proxy.Done():
	case <-time.After(patience):
		t.Errorf("%d connections stayed", a.proxy.Stats().Connections)
	}
	if err := k.echo(); err != nil {
		t.Error(err)
	}
}

// A new client gets GOAWAY after its first request, not before.
func TestH2DrainWaitsForTheFirstRequest(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
	l.drainUntil(time.Now().Add(patience))
	for range 2 {
		r.fr.WritePing(false, [8]byte{})
		r.want("PONG")
	}
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "ok" end`, "GOAWAY 2147483647 NO_ERROR", "GOAWAY 1 NO_ERROR", "EOF")
}

// A client without any request gets GOAWAY after the idle grace.
func TestH2DrainWaitsForALimitedTime(t *testing.T) {
	l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(ok)).addr))
	r := l.raw()
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
	const grace = 10 * time.Second
	l.drainUntil(time.Now().Add(time.Hour))
	l.advance(grace - loop.Tick)
	r.wantSilence()
	l.outlast(loop.Tick)
	r.want("GOAWAY 2147483647 NO_ERROR")
	l.outlast(timeoutsH2.GoawayDelay)
	r.want("GOAWAY 0 NO_ERROR", "EOF")
}

// A request that has arrived when the loop handles the timeout of its connection gets a response, although the loop has
// not read it yet.
func TestRequestsThatArriveInTimeAreServed(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	// hold blocks the loop from its next turn until release is called.
	hold := func() (held chan bool, release func()) {
		held, done := make(chan bool), make(chan bool)
		l.proxy.server.Threads[0].Loop.Post(func() {
			close(held)
			<-done
		})
		return held, func() { close(done) }
	}
	c := l.dial()
	c.get("/").want(t, "200", "ok")
	held, release := hold()
	<-held
	l.clock.passed.Add(int64(2 * keepAliveTimeout))
	// The next turn begins after the timeout. The request arrives during that turn, when the loop has already
	// polled its sockets but has not yet run its timers.
	heldAgain, releaseAgain := hold()
	release()
	<-heldAgain
	c.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	releaseAgain()
	c.response().want(t, "200", "ok")
}

// A TLS client is about to send its first request after the handshake. The response to it
// closes the connection, no matter when the drain began.
func TestDrainsKeepConnectionsBeforeTheirFirstRequest(t *testing.T) {
	a := newAuthority("ca")
	o := startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", o.addr))
	const grace = headTimeout / 2
	fresh, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	idle, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
	idle.get("/").want(t, "200", "ok")
	l.proxy.server.OnEachThread(func(th *server.Thread) { th.Drain(grace) })
	l.outlast(grace)
	idle.wantClosed(t)
	last := fresh.get("/")
	last.want(t, "200", "ok")
	if field(last.head, "connection") != "close" {
		t.Errorf("the response does not close the connection: %s", last.head)
	}
	fresh.wantClosed(t)
}

// muchSize is more than the kernel accepts at once.
const muchSize = 4 << 20

// much responds to requests for /much. Because of the trailer the proxy queues the whole body, and the request ends at once.
var much = l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
	if s.Request.Target != "/much" {
		return nil, nil
	}
	return &l7.Response{Status: 200, Length: muchSize, Body: make([]byte, muchSize), Trailer: l7.Header{{Name: "A", Value: "b"}}}, nil
}}

// getLargeResponse connects a slow client and returns the head of the response to /much.
func (l *lab) getLargeResponse() *http.Response {
	l.t.Helper()
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 8<<10) })
	}}
	c, err := d.Dial("tcp", l.addr)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { c.Close() })
	io.WriteString(c, "GET /much HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		l.t.Fatal(err)
	}
	return res
}

// A draining worker must not exit before slow clients have the end of their responses.
func TestDrainsWaitForSlowClients(t *testing.T) {
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"much": much}}, routeWithFilters([]string{"much"}, "127.0.0.1:9"))
	res := l.getLargeResponse()
	l.drainUntil(time.Now().Add(2 * patience))
	go func() {
		<-l.proxy.Done()
		l.stop() // as if the process ended
	}()
	slowly := make([]byte, 64<<10)
	for got := 0; got < muchSize; {
		n, err := res.Body.Read(slowly)
		got += n
		if err != nil && got < muchSize {
			t.Fatalf("%d of %d bytes, then %v", got, muchSize, err)
		}
		time.Sleep(100 * time.Microsecond)
	}
	select {
	case <-l.proxy.Done():
	case <-time.After(patience):
		t.Error("the drain does not end")
	}
}

// An HTTP/2 client may send a request before it has read the GOAWAY. A RST would make it
// lose the GOAWAY, which says that the request was not processed.
func TestH2DrainWaitsForTheClientToClose(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	quick := server.DefaultClientTimeouts
	quick.Linger = 20 * time.Millisecond
	l.setTimeouts(quick)
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	for f := r.next(); f != `DATA 1 "ok" end`; f = r.next() {
	}
	l.drainUntil(time.Now().Add(patience))
	l.letTimeFlow() // until the last GOAWAY
	for f := r.next(); f != "EOF"; f = r.next() {
	}
	l.advance(5 * quick.Linger) // longer than without a GOAWAY
	if n := l.proxy.Stats().Connections; n != 1 {
		t.Errorf("%d connections are open, want the one whose client has not closed", n)
	}
	r.c.Close()
	select {
	case <-l.proxy.Done():
	case <-time.After(patience):
		t.Error("the drain does not end")
	}
}

// A draining worker only waits for a slow client when another worker hands a connection
// over to it. The request on that connection still gets its response. After the drain, the
// next connection stays in its process.
func TestDrainsWaitForHandovers(t *testing.T) {
	t.Parallel()
	asked, release := make(chan bool, 2), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		asked <- true
		<-release
		c.send(ok)
	})
	a := startLab(t, labOptions{}, pool(o.addr))
	b := startLab(t, labOptions{filters: map[string]l7.Filter{"much": much}}, routeWithFilters([]string{"much"}, o.addr))
	slow := b.getLargeResponse()
	b.drainUntil(time.Now().Add(2 * patience))
	b.await(func() bool { return b.proxy.Stats().Connections == 0 })

	c := a.dial()
	handOver(t, a, b)
	b.await(func() bool { return b.proxy.Stats().Connections == 1 })
	c.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	io.Copy(io.Discard, slow.Body)
	b.await(func() bool { return b.proxy.server.Threads[0].Loop.Flushing() == 0 })
	b.proxy.server.FinishAfterSends(0) // the check that waited for the slow client ends as well
	select {
	case <-b.proxy.Done():
		t.Error("the drain ended with a request in progress")
	default:
	}
	close(release)
	c.response().want(t, "200", "ok")
	c.Close()
	select {
	case <-b.proxy.Done():
	case <-time.After(patience):
		t.Fatal("the drain does not end")
	}

	a.proxy.EndExport() // its next pass would offer the late connection
	late, refused := a.dial(), make(chan error, 1)
	a.await(func() bool { return a.proxy.Stats().Connections == 1 })
	a.proxy.Export(SupportedFormats, func(h *Handover) {
		refused <- b.proxy.Reserve(overTheWire(t, h, SupportedFormats))
		a.proxy.Reclaim(h, true)
	})
	if err := <-refused; err == nil {
		t.Error("a connection is accepted after the end")
	}
	late.get("/").want(t, "200", "ok")
}

// drain.timeout may be 0.
func TestDrainsWithoutTimeEndAtOnce(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(ok)).addr))
	idle := l.dial()
	idle.get("/").want(t, "200", "ok")
	l.drainUntil(time.Now())
	select {
	case <-l.proxy.Done():
	case <-time.After(patience):
		t.Error("the drain does not end")
	}
	idle.wantClosed(t)
}

// drainUntil drains the proxy without lingering.
func (l *lab) drainUntil(deadline time.Time) { l.proxy.Drain(deadline, deadline) }

package proxy

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// closedPort returns an address that refuses connections. No parallel test can take it.
func closedPort(t testing.TB) string { return porttest.Address(t) }

// closeReused responds to the first request on each connection, and closes the connection
// after it has read the second one. It counts the requests.
func closeReused(requests *atomic.Int64) func(*peer) {
	return func(c *peer) {
		for range 2 {
			head := c.request()
			if head == "" {
				return
			}
			requests.Add(1)
			n := 0
			fmt.Sscan(field(head, "content-length"), &n)
			body := c.body(n)
			c.requestCount++
			if c.requestCount == 2 {
				return
			}
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body))
		}
	}
}

func TestOnlySafeRequestsAreRetried(t *testing.T) {
	t.Parallel()
	big := strings.Repeat("x", 65<<10)
	small := big[:60<<10]
	for _, c := range []struct {
		name, route, request string
		status, body         string
		requests             int64 // that the backend reads, with the first one
	}{
		{"GET", "", "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "200", "", 3},
		{"HEAD", "", "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n", "200", "", 3},
		{"DELETE", "", "DELETE / HTTP/1.1\r\nHost: a\r\n\r\n", "200", "", 3},
		{"POST", "", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab", "502", "502 Bad Gateway: upstream_reset\n", 2},
		{"PUT with a buffered body", "", "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 61440\r\n\r\n" + small, "200", small, 3},
		{"PUT with a body that is too large to buffer", "", "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 66560\r\n\r\n" +
			big, "502", "502 Bad Gateway: upstream_reset\n", 2},
		{"a single attempt", "retry: { attempts: 1 }", "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "502", "502 Bad Gateway: upstream_reset\n", 2},
		{"retry.on without reset", "retry: { on: [connect] }", "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
			"502", "502 Bad Gateway: upstream_reset\n", 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			var requests atomic.Int64
			o := startOrigin(t, closeReused(&requests))
			p := startLab(t, labOptions{}, routed(c.route, o.addr)).dial()
			p.get("/").want(t, "200", "")
			go p.send(c.request)
			var r response
			if strings.HasPrefix(c.request, "HEAD") {
				r.status, r.head, _ = strings.Cut(p.head(), "\n")
			} else {
				r = p.response()
			}
			r.want(t, c.status, c.body)
			if n := requests.Load(); n != c.requests {
				t.Errorf("the backend read %d requests, want %d", n, c.requests)
			}
		})
	}
}

func TestARefusedConnectionIsRetriedAtAnotherBackend(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, echo)
	l := startLab(t, labOptions{}, pool(closedPort(t), o.addr))
	for range 8 {
		l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab").response().want(t, "200", "POST / HTTP/1.1|ab")
	}
}

func TestErrorResponsesHaveAReason(t *testing.T) {
	silent := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	for _, c := range []struct{ name, document, status, body string }{
		{"a refused connection", pool(closedPort(t)), "502", "502 Bad Gateway: connect_failed\n"},
		{"the backend is silent", pool(silent.addr), "504", "504 Gateway Timeout: upstream_timeout\n"},
		{"no route", "listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { match: { host: [b] }, pool: app }\npools:\n  app: { backends: [\"127.0.0.1:1\"] }\n",
			"404", "404 Not Found: no_route\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := startLab(t, labOptions{}, c.document)
			p := l.dial()
			for range 2 { // an error of the proxy does not close the client connection
				p.send(asking)
				l.outlast(requestTimeout)
				p.response().want(t, c.status, c.body)
			}
		})
	}
}

func TestBackendsThatAreDownGetNoRequests(t *testing.T) {
	t.Parallel()
	a, b := startOrigin(t, respondWith(ok)), startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(a.addr, b.addr))
	down := func(addrs ...string) {
		s := state.State{Health: map[terms.BackendID]terms.Health{}}
		for _, addr := range addrs {
			s.Health[terms.BackendID{Pool: "app", Address: addr}] = terms.Down
		}
		l.proxy.SetState(s)
	}
	down(a.addr)
	c := l.dial()
	for range 4 {
		c.get("/").want(t, "200", "ok")
	}
	if a.conns.Load() != 0 || b.conns.Load() != 1 {
		t.Errorf("%d and %d connections, want 0 and 1", a.conns.Load(), b.conns.Load())
	}
	down(a.addr, b.addr)
	c.send(asking)
	l.outlast(queueTimeout)
	c.response().want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
	down()
	for range 4 {
		c.get("/").want(t, "200", "ok")
	}
	if a.conns.Load() != 1 {
		t.Errorf("%d connections to the one that came back, want 1", a.conns.Load())
	}
}

func TestRetriesHaveABudget(t *testing.T) {
	silent := func(c *peer) { c.request(); c.readAll() }
	l := startLab(t, labOptions{}, routed("timeout: { request: 10ms }", startOrigin(t, silent).addr, startOrigin(t, silent).addr))
	c := l.dial()
	for range 30 {
		l.advanceUntil(loop.Tick, c.send(asking).hasInput)
		c.response().want(t, "504", "504 Gateway Timeout: upstream_timeout\n")
	}
	// Ten retries in ten seconds are always allowed, and a share of the requests beyond
	// that.
	if n := l.count("lbd_retries_total"); n < 10 || n > 20 {
		t.Errorf("%d retries of 30 requests", n)
	}
}

// count returns the sum of the samples with a name.
func (l *lab) count(name string) int {
	n := 0.0
	for _, s := range l.proxy.Stats().Samples {
		if string(s.Name) == name {
			n += s.Value
		}
	}
	return int(n)
}

func TestASlowRequestHeadGetsA408(t *testing.T) {
	l := startLab(t, labOptions{}, pool(closedPort(t)))
	c := l.dial().send("GET / HTTP/1.1\r\nHo")
	l.expire(headTimeout, c)
	c.response().want(t, "408", "408 Request Timeout: client_timeout\n")
	c.wantClosed(t)
}

func TestIdleConnectionsAreClosedWithoutAResponse(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	l.expire(headTimeout, c)
	if rest := c.readAll(); rest != "" {
		t.Errorf("got %q", rest)
	}
	c = l.dial()
	c.get("/").want(t, "200", "ok")
	l.expire(keepAliveTimeout, c)
	if rest := c.readAll(); rest != "" {
		t.Errorf("got %q", rest)
	}
}

func TestAnIncompleteRequestBodyGetsA408(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nabc")
	l.expire(idleTimeout, c)
	c.response().want(t, "408", "408 Request Timeout: client_timeout\n")
}

func TestAnIncompleteResponseBodyIsAborted(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
		c.readAll()
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send(asking)
	c.head()
	if got := c.body(3); got != "abc" {
		t.Errorf("got %q", got)
	}
	l.expire(idleTimeout, c)
	c.wantClosed(t)
}

func TestAClosedClientConnectionClosesThatToTheBackend(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{"while it thinks": "", "in a body": "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc"} {
		t.Run(name, func(t *testing.T) {
			reached, gone := make(chan bool, 1), make(chan string, 1)
			o := startOrigin(t, func(c *peer) {
				c.request()
				c.send(response)
				reached <- true
				gone <- c.readAll()
			})
			c := startLab(t, labOptions{}, pool(o.addr)).dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			<-reached
			c.Reset()
			if got := <-gone; got == "<timeout>" {
				t.Error("the backend's connection lives on")
			}
		})
	}
}

func TestATruncatedRequestClosesBothConnections(t *testing.T) {
	t.Parallel()
	reached, gone := make(chan string, 1), make(chan string, 1)
	o := startOrigin(t, func(c *peer) { c.request(); reached <- c.body(3); gone <- c.readAll() })
	c := startLab(t, labOptions{}, pool(o.addr)).dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nabc")
	<-reached
	c.closeWrite()
	if got := <-gone; got != "" && got != "<reset>" {
		t.Errorf("the backend got %q", got)
	}
	c.wantClosed(t)
}

// If a receiver does not read, the proxy pauses the sender and buffers a limited amount.
func TestASlowReceiverPausesTheSender(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const chunk, enough = 64 << 10, 64 << 20
	t.Run("response", func(t *testing.T) {
		var sent atomic.Int64
		o := startOrigin(t, func(c *peer) {
			c.request()
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", enough))
			c.sendPieces(&sent, chunk, enough)
		})
		l := startLab(t, labOptions{}, pool(o.addr))
		c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		awaitPause(t, &sent, enough)
		if r := c.response(); len(r.body) != enough {
			t.Errorf("got %d bytes", len(r.body))
		}
	})
	t.Run("request", func(t *testing.T) {
		var sent atomic.Int64
		read := make(chan bool)
		o := startOrigin(t, func(c *peer) {
			c.request()
			<-read
			c.body(enough)
			c.send(ok)
		})
		l := startLab(t, labOptions{}, pool(o.addr))
		c := l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", enough))
		go c.sendPieces(&sent, chunk, enough)
		awaitPause(t, &sent, enough)
		close(read)
		c.response().want(t, "200", "ok")
	})
}

// sendPieces writes n bytes and counts those that were sent.
func (p *peer) sendPieces(sent *atomic.Int64, chunk, n int) {
	p.SetWriteDeadline(time.Now().Add(2 * patience))
	b := make([]byte, chunk)
	for n > 0 {
		m, err := p.Conn.Write(b[:min(chunk, n)])
		sent.Add(int64(m))
		n -= m
		if err != nil {
			return
		}
	}
}

// awaitPause waits until a sender has made no progress for some time.
func awaitPause(t *testing.T, sent *atomic.Int64, enough int64) {
	t.Helper()
	last, since := int64(-1), time.Now()
	for time.Since(since) < 300*time.Millisecond {
		if n := sent.Load(); n != last {
			last, since = n, time.Now()
		}
		time.Sleep(time.Millisecond) // to measure progress over time
	}
	if last >= enough {
		t.Fatalf("the sender sent all %d bytes although the client does not read", last)
	}
}

func TestThreadsShareIdleConnections(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{threads: 4}, pool(o.addr))
	for range 40 { // new connections, which any thread may accept
		c := l.dial()
		c.get("/").want(t, "200", "ok")
		c.Close()
	}
	if n := o.conns.Load(); n != 1 {
		t.Errorf("%d connections to the backend for one request at a time, want 1", n)
	}
	if n := l.count("lbd_upstream_connections_taken_over_total"); n == 0 {
		t.Skip("all clients met the same thread")
	}
}

func TestClosedIdleConnectionsAreNotUsed(t *testing.T) {
	closeIt := make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send(ok)
		<-closeIt
	})
	l := startLab(t, labOptions{}, routed("retry: { attempts: 1 }", o.addr))
	c := l.dial()
	for range 3 {
		c.get("/").want(t, "200", "ok")
		stale := l.count("lbd_upstream_connections_stale_total")
		closeIt <- true
		for l.count("lbd_upstream_connections_stale_total") == stale {
			time.Sleep(time.Millisecond)
		}
	}
	if s := l.proxy.Stats().Backends[0]; s.Connections != 0 || s.Active != 0 || s.Requests != 3 {
		t.Errorf("got %+v", s)
	}
}

func TestRequestsAboveTheLimitOfABackendGetA503(t *testing.T) {
	reached, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) { c.request(); reached <- true; <-release; c.send(ok) })
	l := startLab(t, labOptions{}, strings.Replace(pool(o.addr), "app: {", "app: { connections: { per_backend: 1 },", 1))
	first := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-reached
	second := l.dial().send(asking)
	l.expire(queueTimeout, second)
	second.response().want(t, "503", "503 Service Unavailable: overload\n")
	close(release)
	first.response().want(t, "200", "ok")
}

func TestDrain(t *testing.T) {
	t.Parallel()
	reached, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.HasPrefix(head, "GET /slow") {
				reached <- true
				<-release
			}
			c.send(ok)
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	ln, err := net.Listen("tcp", porttest.Address(t)) // the test dials this port again after the drain has closed it
	if err != nil {
		t.Fatal(err)
	}
	l.addr = l.acceptOn("web", ln)
	busy, idle := l.dial(), l.dial()
	idle.get("/").want(t, "200", "ok")
	busy.send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-reached
	l.drainUntil(time.Now().Add(patience))
	r := idle.get("/") // the next response has Connection: close
	r.want(t, "200", "ok")
	if field(r.head, "connection") != "close" {
		t.Errorf("no Connection: close:\n%s", r.head)
	}
	idle.wantClosed(t)
	select {
	case <-l.proxy.Done():
		t.Error("done while a request runs")
	default:
	}
	close(release)
	r = busy.response()
	r.want(t, "200", "ok")
	if field(r.head, "connection") != "close" {
		t.Errorf("no Connection: close:\n%s", r.head)
	}
	select {
	case <-l.proxy.Done():
	case <-time.After(patience / 2):
		t.Error("the drain does not end without connections")
	}
	if c, err := net.Dial("tcp", l.addr); err == nil {
		c.Close()
		t.Error("still accepts")
	}
}

func TestDrainEndsAtItsDeadline(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.drainUntil(time.Now().Add(50 * time.Millisecond))
	select {
	case <-l.proxy.Done():
	case <-time.After(patience):
		t.Error("not done")
	}
}

func TestADrainingNodeAsksClientsToClose(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	c.get("/").want(t, "200", "ok")
	l.proxy.SetState(state.State{Draining: true})
	if r := c.get("/"); field(r.head, "connection") != "close" {
		t.Errorf("no Connection: close:\n%s", r.head)
	}
	l.dial().get("/").want(t, "200", "ok") // new connections are still served

	tunnel := startOrigin(t, func(c *peer) { c.request(); c.readAll() })
	l = startLab(t, labOptions{}, pool(tunnel.addr))
	c = l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	for l.proxy.Stats().Requests == 0 {
		time.Sleep(time.Millisecond)
	}
	l.proxy.SetState(state.State{Draining: true, Cut: true})
	c.wantClosed(t)
}

func TestAMovedConnectionClosesAfterAResponse(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(ok)).addr))
	moved, other := l.dial(), l.dial()
	moved.get("/").want(t, "200", "ok")
	l.proxy.SetState(state.State{Moved: []netip.AddrPort{netip.MustParseAddrPort(moved.LocalAddr().String())}})
	l.await(func() bool { return field(moved.get("/").head, "connection") == "close" })
	moved.wantClosed(t)
	if res := other.get("/"); field(res.head, "connection") == "close" {
		t.Errorf("another connection closes: %s", res.head)
	}
}

func TestBackendsCanListenOnUnixSockets(t *testing.T) {
	t.Parallel()
	path := t.TempDir() + "/s"
	ln, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		respondWith(ok)(newPeer(t, c))
	}()
	c := startLab(t, labOptions{}, pool("unix:"+path)).dial()
	c.get("/").want(t, "200", "ok")
	c.get("/").want(t, "200", "ok")
}

// Some clients repeat a POST after a 503, so only requests that no backend got may have this
// status.
func TestRequestsAtADisabledBackendGetNo503(t *testing.T) {
	t.Parallel()
	o, asked, _ := startGatedOrigin(t)
	l := startLab(t, labOptions{}, strings.Replace(pool(o.addr), "backends:", "connections: { requests: 1, wait: 5m }, backends:", 1))
	sent := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\norder")
	<-asked
	queued := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\norder")
	l.await(func() bool { return l.queued() == 1 })
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: o.addr}: {Disable: true}}})
	r := sent.response()
	r.want(t, "502", "502 Bad Gateway: backend_disabled\n")
	if strings.Contains(strings.ToLower(r.head), "retry-after") {
		t.Errorf("the response asks for a repetition: %q", r.head)
	}
	queued.response().want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
}

func TestConnectionsToADisabledBackendAreClosed(t *testing.T) {
	t.Parallel()
	reached := make(chan bool, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
		reached <- true
		c.readAll()
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-reached
	if head := c.head(); !strings.HasPrefix(head, "HTTP/1.1 200") {
		t.Fatalf("got %q", head)
	}
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: o.addr}: {Disable: true}}})
	if got := c.readAll(); got != "abc" && got != "abc<reset>" {
		t.Errorf("got %q", got)
	}
	l.dial().get("/").want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
}

// A turn of the event loop starts only a few connections, and queues the others. Here the turn lasts longer than
// connect_timeout, so the queued connections time out before the backend has heard of them.
func TestABusyProxyDoesNotBlameTheBackendForItsOwnDelay(t *testing.T) {
	t.Parallel()
	useRealClock(t, "its filter keeps the loop busy")
	o := startOrigin(t, respondWith(ok))
	var requests atomic.Int64
	busy := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) {
		if requests.Add(1) == 2 { // meanwhile the other requests arrive, so that one turn reads them all
			time.Sleep(300 * time.Millisecond)
		}
		time.Sleep(time.Millisecond)
		return nil, nil
	}}
	l := startLab(t, labOptions{threads: 1, filters: map[string]l7.Filter{"busy": busy}}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [busy], pool: app } ]
pools: { app: { connections: { connect_timeout: 20ms }, backends: [%q] } }
`, o.addr))
	client := l.h2c()
	var unavailable atomic.Int64
	get := func() {
		res, err := client.Get("http://" + l.addr + "/")
		if err != nil {
			t.Error(err)
			return
		}
		res.Body.Close()
		switch res.StatusCode {
		case 200:
		case 503:
			unavailable.Add(1)
		default:
			t.Errorf("got the status %d, want 200 or 503", res.StatusCode)
		}
	}
	get() // opens the connection that all requests share
	var all sync.WaitGroup
	for range 100 {
		all.Go(get)
	}
	all.Wait()
	if unavailable.Load() == 0 && !t.Failed() {
		t.Skip("the requests arrived too slowly to fill the queue")
	}
}

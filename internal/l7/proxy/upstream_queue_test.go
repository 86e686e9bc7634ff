package proxy

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// poolWithLimits returns a configuration with one backend and these limits.
func poolWithLimits(limits, backend string) string {
	return strings.Replace(pool(backend), "backends:", "connections: { "+limits+" }, backends:", 1)
}

// startGatedOrigin starts a backend that reports each request on asked, and responds
// after it has received from gate.
func startGatedOrigin(t *testing.T) (o *origin, asked, gate chan struct{}) {
	asked, gate = make(chan struct{}, 100), make(chan struct{})
	o = startOrigin(t, func(c *peer) {
		for c.request() != "" {
			asked <- struct{}{}
			<-gate
			c.send(ok)
		}
	})
	t.Cleanup(func() { close(gate) })
	return o, asked, gate
}

func (l *lab) queueOutcomes() map[string]float64 {
	got := map[string]float64{}
	for _, s := range l.proxy.Stats().Samples {
		if s.Name == "lbd_upstream_queued_requests_total" {
			got[s.Labels[3]] += s.Value
		}
	}
	return got
}

func TestRequestsWaitForAFullBackend(t *testing.T) {
	t.Parallel()
	for _, limits := range []string{"per_backend: 1", "requests: 1"} {
		o, asked, gate := startGatedOrigin(t)
		l := startLab(t, labOptions{}, poolWithLimits(limits, o.addr))
		first, second := l.dial(), l.dial()
		first.send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n")
		<-asked
		second.send("GET /2 HTTP/1.1\r\nHost: a\r\n\r\n")
		l.await(func() bool { return l.queued() == 1 })
		gate <- struct{}{}
		first.response().want(t, "200", "ok")
		<-asked
		gate <- struct{}{}
		second.response().want(t, "200", "ok")
		if got := l.queueOutcomes(); got["served"] != 1 || o.conns.Load() != 1 {
			t.Errorf("%s: %v with %d connections, want one served over the first", limits, got, o.conns.Load())
		}
	}
}

func TestTheTimeInAQueueIsLimited(t *testing.T) {
	for wait, outcome := range map[string]string{"10s": "timeout", "0s": "full"} {
		o, asked, _ := startGatedOrigin(t)
		l := startLab(t, labOptions{}, poolWithLimits("per_backend: 1, wait: "+wait, o.addr))
		l.dial().send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n")
		<-asked
		c := l.dial().send(asking)
		if outcome == "timeout" {
			l.expire(queueTimeout, c)
		}
		r := c.response()
		r.want(t, "503", "503 Service Unavailable: overload\n")
		if field(r.head, "retry-after") == "" {
			t.Errorf("no Retry-After:\n%s", r.head)
		}
		if got := l.queueOutcomes(); got[outcome] == 0 {
			t.Errorf("wait: %s: got %v, want %s", wait, got, outcome)
		}
	}
}

func TestAClosedClientLeavesTheQueue(t *testing.T) {
	t.Parallel()
	o, asked, gate := startGatedOrigin(t)
	l := startLab(t, labOptions{}, poolWithLimits("per_backend: 1", o.addr))
	first, second := l.dial(), l.dial()
	first.send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	second.send("GET /2 HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.queued() == 1 })
	second.Close()
	l.await(func() bool { return l.queued() == 0 })
	gate <- struct{}{}
	first.response().want(t, "200", "ok")
	if got := l.queueOutcomes(); got["gone"] != 1 {
		t.Errorf("got %v, want one gone", got)
	}
}

// A thread can use the connection that another thread has released.
func TestThreadsShareTheLimitOfABackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{threads: 3}, poolWithLimits("per_backend: 2, wait: 20s", o.addr))
	l.letTimeFlow() // the threads take turns by the time that their requests have waited
	var clients sync.WaitGroup
	for range 30 {
		c := l.dial()
		clients.Go(func() {
			for range 50 {
				if r := c.get("/"); r.body != "ok" {
					t.Errorf("got %q %q", r.status, r.body)
					return
				}
			}
		})
	}
	clients.Wait()
	if n := l.queued(); n != 0 {
		t.Errorf("%d wait still", n)
	}
	if got := l.queueOutcomes(); got["served"] == 0 || got["timeout"]+got["full"]+got["gone"] > 0 {
		t.Errorf("got %v, want all of those that waited served", got)
	}
}

// Some backends send a body after their response to HEAD, even some time later. It must
// not become the response to another request.
func TestALateBodyAfterHEADIsDropped(t *testing.T) {
	t.Parallel()
	late := make(chan *peer, 1)
	o := startOrigin(t, func(c *peer) {
		for {
			switch head := c.request(); {
			case head == "":
				return
			case strings.HasPrefix(head, "HEAD "):
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\n")
				late <- c
			default:
				c.send(ok)
			}
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	c.send("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").head()
	poison := <-late
	c.get("/at-once").want(t, "200", "ok")
	poison.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil")
	for range 20 {
		c.get("/after").want(t, "200", "ok")
	}
}

func (l *lab) queued() (n int64) {
	for _, p := range l.proxy.engine.View.Load().Pools {
		for _, b := range p.Members {
			n += b.Load.Pending.Load()
		}
	}
	return n
}

func (l *lab) await(f func() bool) {
	l.t.Helper()
	if !poll.Until(patience, time.Millisecond, f) {
		l.t.Fatal("it does not happen")
	}
}

// TCP connections above the limit of a backend wait, or go to another backend.
func TestTCPConnectionsWaitForAFullBackend(t *testing.T) {
	t.Parallel()
	for _, limits := range []string{"per_backend: 1", "requests: 1"} {
		o := startOrigin(t, func(c *peer) { c.send("hello\n"); c.readAll() })
		l := startLab(t, labOptions{}, strings.Replace(tcpTo(o.addr), "backends:", "connections: { "+limits+" }, backends:", 1))
		first, second := l.dial(), l.dial()
		if got := first.line(); got != "hello" {
			t.Fatalf("%s: got %q", limits, got)
		}
		l.await(func() bool { return l.queued() == 1 })
		first.Close()
		if got := second.line(); got != "hello" {
			t.Errorf("%s: who waited got %q", limits, got)
		}
		third := l.dial()
		l.await(func() bool { return l.queued() == 1 })
		third.Conn.(*net.TCPConn).SetLinger(0)
		third.Close() // with a RST, because after a FIN the client may still read
		l.await(func() bool { return l.queued() == 0 })
		second.Close()
		l.await(func() bool { return l.queued() == 0 && l.proxy.Stats().Connections == 0 })
		runOnLoop(l, func() {})
		if b := l.proxy.Stats().Backends[0]; b.Active != 0 || b.Connections != 0 {
			t.Errorf("%s: %+v is left", limits, b)
		}
		if got := l.queueOutcomes(); got["served"] != 1 || got["gone"] != 1 {
			t.Errorf("%s: %v", limits, got)
		}
	}
}

func TestTheTimeOfTCPConnectionsInAQueueIsLimited(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.send("hello\n"); c.readAll() })
	l := startLab(t, labOptions{},
		strings.Replace(tcpTo(o.addr), "backends:", "connections: { per_backend: 1 }, backends:", 1))
	l.dial().line()
	c := l.dial()
	l.expire(queueTimeout, c)
	c.wantClosed(t)
	if got := l.queueOutcomes(); got["timeout"] != 1 {
		t.Errorf("got %v", got)
	}
}

func TestATCPBackendThatRefusesAttractsNoConnections(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) { c.send("hello\n"); c.readAll() })
	l := startLab(t, labOptions{}, strings.Replace(tcpTo(o.addr, closedPort(t)), "backends:", "balance: ewma, backends:", 1))
	for range 20 {
		if got := l.dial().line(); got != "hello" {
			t.Fatalf("got %q", got)
		}
	}
	v := l.proxy.engine.View.Load()
	bad := v.ByName["app"].Members[1].Load
	if n := bad.Failures.Total(); n > 10 {
		t.Errorf("the dead one was tried %d times of 20", n)
	}
}

// Connections that were opened at the same time must not all end at the same time.
func TestMaxAgeHasJitter(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.readAll() })
	l := startLab(t, labOptions{}, poolWithLimits("max_age: 100s", o.addr))
	b := l.proxy.engine.View.Load().ByName["app"].Members[0]
	seen := map[time.Duration]bool{}
	for range 50 {
		runOnLoop(l, func() {
			x := l.proxy.server.Threads[0].NewExchange(engine.Discard{})
			x.Session.Request = &l7.Request{}
			c, err := l.proxy.server.Threads[0].DialH1(x, b)
			if err != nil {
				t.Error(err)
				return
			}
			if c.MaxAge < 90*time.Second || c.MaxAge > 100*time.Second {
				t.Errorf("%v of 100s", c.MaxAge)
			}
			seen[c.MaxAge] = true
			c.Close()
		})
	}
	if len(seen) < 40 {
		t.Errorf("%d ages of 50", len(seen))
	}
}

// Pools with the same backend have separate limits.
func TestTheLimitOfAPoolDoesNotDelayOtherPools(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	asked, gate := make(chan struct{}, 10), make(chan struct{})
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.HasPrefix(head, "GET /report") {
				asked <- struct{}{}
				<-gate
			}
			c.send(ok)
		}
	})
	for _, threads := range []int{1, 3} {
		l := startLab(t, labOptions{threads: threads}, `
listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - { match: { path: /report }, pool: reports }
  - { pool: app }
pools:
  reports: { connections: { requests: 1, wait: 20s }, backends: ["`+o.addr+`"] }
  app: { connections: { requests: 2, wait: 20s }, backends: ["`+o.addr+`"] }
`)
		var reports []*peer
		for range 3 {
			reports = append(reports, l.dial().send("GET /report HTTP/1.1\r\nHost: a\r\n\r\n"))
		}
		<-asked
		l.await(func() bool { return l.queued() == 2 })
		var clients sync.WaitGroup
		for range 10 {
			c := l.dial()
			clients.Go(func() {
				for range 20 {
					c.get("/").want(t, "200", "ok")
				}
			})
		}
		clients.Wait()
		for range reports {
			gate <- struct{}{}
		}
		for _, c := range reports {
			c.response().want(t, "200", "ok")
		}
		for range reports[1:] {
			<-asked
		}
	}
}

// A queue for the limit of another pool does not make the backend full.
func TestTheQueueOfAPoolDoesNotAffectOtherPools(t *testing.T) {
	t.Parallel()
	var hits [2]atomic.Int64
	gate, asked := make(chan bool), make(chan bool, 9)
	var addrs []string
	for i := range 2 {
		addrs = append(addrs, startOrigin(t, func(c *peer) {
			for head := c.request(); head != ""; head = c.request() {
				if strings.HasPrefix(head, "GET /report") {
					asked <- true
					<-gate
				} else {
					hits[i].Add(1)
				}
				c.send(ok)
			}
		}).addr)
	}
	l := startLab(t, labOptions{}, `
listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - { match: { path: /report }, pool: reports }
  - { pool: app }
pools:
  reports: { connections: { requests: 1, wait: 1m }, backends: ["`+addrs[0]+`"] }
  app: { backends: ["`+addrs[0]+`", "`+addrs[1]+`"] }
`)
	defer close(gate)
	l.dial().send("GET /report HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	l.dial().send("GET /report HTTP/1.1\r\nHost: a\r\n\r\n") // waits for the limit of its pool
	l.await(func() bool { return l.queued() == 1 })
	c := l.dial()
	for range 40 {
		c.get("/").want(t, "200", "ok")
	}
	if a, b := hits[0].Load(), hits[1].Load(); a < 10 {
		t.Errorf("round robin over two backends that have room: %d and %d", a, b)
	}
}

// Requests are served in the order of their arrival, over all connections and threads.
func TestQueuedRequestsAreServedInOrder(t *testing.T) {
	for _, threads := range []int{1, 3} {
		const n = 20
		served, gate := make(chan string, n+1), make(chan bool)
		o := startOrigin(t, func(c *peer) {
			for head := c.request(); head != ""; head = c.request() {
				served <- strings.Fields(head)[1]
				<-gate
				c.send(ok)
			}
		})
		l := startLab(t, labOptions{threads: threads}, poolWithLimits("per_backend: 1", o.addr))
		var clients sync.WaitGroup
		for i := range n + 1 {
			c := l.dial().send(fmt.Sprintf("GET /%02d HTTP/1.1\r\nHost: a\r\n\r\n", i))
			clients.Go(func() { c.response().want(t, "200", "ok") })
			l.await(func() bool { return l.queued() == int64(i) && len(served) == 1 })
			l.advance(connpool.OtherThreadDelay) // the advantage of requests on the same thread
		}
		close(gate)
		clients.Wait()
		for i := range n + 1 {
			if got, want := <-served, fmt.Sprintf("/%02d", i); got != want {
				t.Errorf("%d threads: request %s was served in place of %s", threads, got, want)
			}
		}
	}
}

// The time per request in the queue must not depend on the number of waiting requests.
func BenchmarkQueue(b *testing.B) {
	for _, waiting := range []int{10, 20_000} {
		b.Run(fmt.Sprint(waiting), func(b *testing.B) {
			l := startLab(b, labOptions{}, poolWithLimits("requests: 1, wait: 5m", "127.0.0.1:1"))
			backend := l.proxy.engine.View.Load().ByName["app"].Members[0]
			runOnLoop(l, func() {
				backend.Load.Active.Add(1)
				t := l.proxy.server.Threads[0]
				entries := make([]engine.QueueEntry, waiting)
				for i := range entries {
					t.Enqueue(nil, fairshare.Client{}, &entries[i], backend, false)
				}
				for i := 0; b.Loop(); i++ {
					p := &entries[i*7919%waiting]
					p.Leave("gone")
					t.Enqueue(nil, fairshare.Client{}, p, backend, false)
				}
			})
		})
	}
}

// If the backend of a queue goes down, its requests go to another backend, or wait for one.
func TestQueuedRequestsLeaveABackendThatGoesDown(t *testing.T) {
	t.Parallel()
	busy, asked, _ := startGatedOrigin(t)
	good := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{},
		strings.Replace(pool(busy.addr, good.addr), "backends:", "connections: { requests: 1, wait: 5m }, backends:", 1))
	l.letTimeFlow() // waiting requests poll for a backend
	state := func(down ...string) {
		s := state.State{Health: map[terms.BackendID]terms.Health{}}
		for _, addr := range down {
			s.Health[terms.BackendID{Pool: "app", Address: addr}] = terms.Down
		}
		l.proxy.SetState(s)
	}
	state(good.addr)
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	waits := func() *peer {
		c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		l.await(func() bool { return l.queued() == 1 })
		return c
	}
	c := waits()
	state(busy.addr)
	c.response().want(t, "200", "ok")
	state(good.addr)
	c = waits()
	state(good.addr, busy.addr)
	l.await(func() bool { return l.queued() == 0 })
	state(busy.addr)
	c.response().want(t, "200", "ok")
}

func TestQueuedRequestsLeaveABackendThatAReloadRemoves(t *testing.T) {
	t.Parallel()
	const document = `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { pool: app } ]
pools: { app: { %s connections: { requests: 1 }, backends: [%s] } }
`
	for _, keys := range []string{"", `balance: maglev, hash: { key: "{path}" },`} {
		removed, asked, _ := startGatedOrigin(t)
		l := startLab(t, labOptions{}, fmt.Sprintf(document, keys, strconv.Quote(removed.addr)))
		l.dial().send("GET /1 HTTP/1.1\r\nHost: a\r\n\r\n")
		<-asked
		var waiting []*peer
		for i := range 20 {
			waiting = append(waiting, l.dial().send(fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a\r\n\r\n", i)))
		}
		l.await(func() bool { return l.queued() == 20 })
		const named = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"
		a, b := startOrigin(t, respondWith(named+"a")), startOrigin(t, respondWith(named+"b"))
		l.reload(fmt.Sprintf(document, keys, fmt.Sprintf("%q, %q", a.addr, b.addr)))
		for i, c := range waiting {
			got := c.response()
			if !strings.Contains(got.status, " 200") {
				t.Fatalf("%s request %d got %s", keys, i, got.status)
			}
			if keys != "" { // a new request finds the owner of the path
				l.dial().get(fmt.Sprint("/", i)).want(t, "200", got.body)
			}
		}
	}
}

// Waiting requests must not occupy memory while it is short.
func TestQueuedRequestsWithABodyAreRejectedWhileMemoryIsShort(t *testing.T) {
	t.Parallel()
	o, asked, gate := startGatedOrigin(t)
	l := startLab(t, labOptions{}, poolWithLimits("requests: 1, wait: 5m", o.addr))
	first := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	bare := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	loaded := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n" + strings.Repeat("x", 50))
	l.await(func() bool { return l.queued() == 2 })
	l.proxy.server.SetMemoryLevel(memlimit.Exceeded)
	loaded.response().want(t, "503", "503 Service Unavailable: memory_limit\n")
	gate <- struct{}{}
	first.response().want(t, "200", "ok")
	<-asked
	gate <- struct{}{}
	bare.response().want(t, "200", "ok")
}

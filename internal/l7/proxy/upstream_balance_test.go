package proxy

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startCountingOrigins starts backends that respond with their number, and count their
// requests.
func startCountingOrigins(t testing.TB, n int) (origins []*origin, served []*atomic.Int64) {
	for i := range n {
		count := new(atomic.Int64)
		served = append(served, count)
		origins = append(origins, startOrigin(t, func(c *peer) {
			for c.request() != "" {
				count.Add(1)
				c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n%d", i))
			}
		}))
	}
	return origins, served
}

// poolWith returns a configuration with these keys in its pool.
func poolWith(pool string, origins ...*origin) string {
	var addrs []string
	for _, o := range origins {
		addrs = append(addrs, o.addr)
	}
	return strings.Replace(routed("", addrs...), "app: {", "app: { "+pool+",", 1)
}

func TestEveryBalancerServes(t *testing.T) {
	testenv.SkipIfShort(t)
	origins, served := startCountingOrigins(t, 3)
	for _, name := range []string{"round_robin", "least_request", "random", "ewma", "maglev", "ring_hash"} {
		keys := "balance: " + name
		if (&config.Pool{Balance: name}).Hashes() {
			keys += ", hash: { header: x-user }"
		}
		c := startLab(t, labOptions{}, poolWith(keys, origins...)).dial()
		for _, n := range served {
			n.Store(0)
		}
		for i := range 120 {
			c.send(fmt.Sprintf("GET / HTTP/1.1\r\nHost: a\r\nX-User: %d\r\n\r\n", i)).response()
		}
		for i, n := range served {
			if n.Load() < 10 && name != "ewma" { // ewma prefers the fastest backend
				t.Errorf("%s: backend %d served %d of 120", name, i, n.Load())
			}
		}
	}
}

func TestRequestsWithTheSameKeyGoToTheSameBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	origins, _ := startCountingOrigins(t, 5)
	for _, c := range []struct{ hash, field string }{
		{"header: x-user", "X-User: %d"},
		{"cookie: sid", "Cookie: a=b; sid=%d; sidx=c"},
		{"client: true", "X-Forwarded-For: 203.0.113.%d"},
	} {
		for _, name := range []string{"maglev", "ring_hash"} {
			l := startLab(t, labOptions{threads: 2}, "trusted: [127.0.0.0/8]\n"+
				poolWith("balance: "+name+", hash: { "+c.hash+" }", origins...))
			owners := map[string]bool{}
			for user := range 120 { // so many that no backend stays without a user by chance
				var first string
				for range 3 {
					got := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n" + fmt.Sprintf(c.field, user) + "\r\n\r\n").response().body
					if first == "" {
						first = got
					} else if got != first {
						t.Fatalf("%s by %s: user %d went to %s and to %s", name, c.hash, user, first, got)
					}
				}
				owners[first] = true
			}
			if len(owners) != len(origins) {
				t.Errorf("%s by %s: 120 users have only the backends %v", name, c.hash, owners)
			}
		}
	}
}

func TestRequestsWithoutAKeyGoToAllBackends(t *testing.T) {
	origins, served := startCountingOrigins(t, 3)
	c := startLab(t, labOptions{}, poolWith("balance: maglev, hash: { cookie: sid }", origins...)).dial()
	for range 60 {
		c.get("/")
	}
	for i, n := range served {
		if n.Load() < 5 {
			t.Errorf("backend %d served %d of 60", i, n.Load())
		}
	}
}

// The table of maglev must not be built again for each health change in other pools.
func TestChangesOfOtherPoolsKeepABalancer(t *testing.T) {
	origins, _ := startCountingOrigins(t, 2)
	document := poolWith("balance: maglev", origins...) + "  other: { backends: [\"127.0.0.1:1\"] }\n"
	l := startLab(t, labOptions{}, document)
	balancer := func() balance.Balancer {
		v := l.proxy.engine.View.Load()
		return v.PoolViews[v.ByName["app"].Index].Balancer
	}
	first := balancer()
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "other", Address: "127.0.0.1:1"}: terms.Down}})
	l.configure(document + "  third: { backends: [] }\n")
	if balancer() != first {
		t.Error("a change of other pools replaced the balancer")
	}
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: origins[0].addr}: terms.Down}})
	if balancer() == first {
		t.Error("the balancer still has the backend that is down")
	}
}

func TestAPoolInPanicIgnoresHealth(t *testing.T) {
	origins, served := startCountingOrigins(t, 4)
	l := startLab(t, labOptions{}, poolWith("panic: 50%", origins...))
	down := func(n int) {
		state := state.State{Health: map[terms.BackendID]terms.Health{}}
		for _, o := range origins[:n] {
			state.Health[terms.BackendID{Pool: "app", Address: o.addr}] = terms.Down
		}
		l.proxy.SetState(state)
		for _, s := range served {
			s.Store(0)
		}
		c := l.dial()
		for range 40 {
			if r := c.get("/"); !strings.HasPrefix(r.status, "HTTP/1.1 200") {
				t.Errorf("got %s", r.status)
			}
		}
	}
	down(2) // half of the backends are up, which is enough
	if served[0].Load() != 0 || l.count("lbd_pool_panic_requests_total") != 0 {
		t.Errorf("with half up: %d requests at one that is down, %v picks in panic",
			served[0].Load(), l.count("lbd_pool_panic_requests_total"))
	}
	down(3)
	if served[0].Load() != 10 || l.count("lbd_pool_panic_requests_total") != 40 {
		t.Errorf("with a quarter up: %d requests at one that is down, %v picks in panic",
			served[0].Load(), l.count("lbd_pool_panic_requests_total"))
	}
}

func TestBackupsServeBeforeAPoolIgnoresHealth(t *testing.T) {
	origins, served := startCountingOrigins(t, 3)
	l := startLab(t, labOptions{}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { pool: app } ]
pools: { app: { panic: 60%%, backends: [%q, %q, { address: %q, backup: true }] } }
`, origins[0].addr, origins[1].addr, origins[2].addr))
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: origins[0].addr}: terms.Down}})
	c := l.dial()
	for range 10 {
		c.get("/")
	}
	if served[0].Load() != 0 || served[1].Load() != 5 || served[2].Load() != 5 {
		t.Errorf("got %d, %d, %d; want none, half, half", served[0].Load(), served[1].Load(), served[2].Load())
	}
}

// weights returns the weights that the balancer of a pool uses.
func (l *lab) weights(pool string) (out []int) {
	v := l.proxy.engine.View.Load()
	for _, c := range v.PoolViews[v.ByName[pool].Index].Candidates {
		out = append(out, c.Weight)
	}
	return out
}

func TestASlowStartBeginsWithATenthOfTheWeight(t *testing.T) {
	origins, _ := startCountingOrigins(t, 2)
	document := poolWith("slow_start: 1h", origins...)
	l := startLab(t, labOptions{}, document)
	want := func(when, weights string) {
		t.Helper()
		if got := fmt.Sprint(l.weights("app")); got != weights {
			t.Errorf("%s: weights %s, want %s", when, got, weights)
		}
	}
	want("all backends are new", "[1 1]")
	id := terms.BackendID{Pool: "app", Address: origins[0].addr}
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{id: terms.Down}})
	want("the first backend is down", "[1]")
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{id: terms.Up}})
	want("the first backend is up again", "[10 100]")
	l.proxy.SetState(state.State{
		Health: map[terms.BackendID]terms.Health{id: terms.Up},
		Admin:  map[terms.BackendID]state.Admin{{Pool: "app", Address: origins[1].addr}: {Drain: true}},
	})
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{id: terms.Up}})
	want("the second backend was drained", "[10 10]")

	l = startLab(t, labOptions{}, document)
	third, _ := startCountingOrigins(t, 1)
	l.configure(poolWith("slow_start: 1h", append(origins, third...)...))
	want("a third backend is added", "[100 100 10]")
}

func TestASlowStartEnds(t *testing.T) {
	origins, _ := startCountingOrigins(t, 2)
	l := startLab(t, labOptions{}, poolWith("slow_start: 50ms", origins...))
	id := terms.BackendID{Pool: "app", Address: origins[0].addr}
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{id: terms.Down}})
	l.proxy.SetState(state.State{})
	for deadline := time.Now().Add(patience); fmt.Sprint(l.weights("app")) != "[1 1]"; {
		if time.Now().After(deadline) {
			t.Fatalf("weights %v", l.weights("app"))
		}
	}
	if n := l.proxy.engine.StartingBackends(); n != 0 {
		t.Errorf("%d slow starts remain", n)
	}
}

// ejected returns the ejected backends, as the supervisor sees them.
func (l *lab) ejected() (out []string) {
	for _, b := range l.proxy.Stats().Backends {
		if b.Ejected != nil {
			out = append(out, fmt.Sprint(b.ID.Address, " ", b.Ejected.Reason, " ", b.Ejected.Times))
		}
	}
	return out
}

// awaitEjected waits until a number of backends is ejected.
func (l *lab) awaitEjected(want int) []string {
	l.t.Helper()
	for deadline := time.Now().Add(patience); ; {
		if got := l.ejected(); len(got) == want {
			return got
		} else if time.Now().After(deadline) {
			l.t.Fatalf("ejected: %v, want %d", got, want)
		}
	}
}

func TestAFailingBackendIsEjectedForATime(t *testing.T) {
	testenv.SkipIfShort(t)
	var ill atomic.Bool
	ill.Store(true)
	bad := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			if ill.Load() {
				c.send("HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n")
			} else {
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nwell")
			}
		}
	})
	good := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, poolWith("outlier: { consecutive_5xx: 3, eject: 3s, max_ejected: 100% }", bad, good))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	c, failures := l.dial(), 0
	for range 12 {
		if strings.HasPrefix(c.get("/").status, "HTTP/1.1 500") {
			failures++
		}
		if failures == 3 {
			l.awaitEjected(1)
		}
	}
	if got := l.awaitEjected(1); failures != 3 || got[0] != bad.addr+" outlier 1" {
		t.Errorf("%d failures, then ejected: %v", failures, got)
	}
	ill.Store(false)
	l.outlast(3 * time.Second)
	l.awaitEjected(0)
	for deadline := time.Now().Add(patience); c.get("/").body != "well"; {
		if time.Now().After(deadline) {
			t.Fatal("the restored backend gets no requests")
		}
	}
	if n := l.count("lbd_ejections_total"); n != 1 {
		t.Errorf("%v ejections counted, want 1", n)
	}
}

func TestABackendThatRefusesConnectionsIsEjected(t *testing.T) {
	t.Parallel()
	good := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{},
		poolWith("outlier: { consecutive_5xx: 2, eject: 1h, max_ejected: 100% }", &origin{addr: "127.0.0.1:1"}, good))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	c := l.dial()
	l.await(func() bool {
		c.get("/").want(t, "200", "ok") // after a retry at the other backend
		return len(l.ejected()) == 1
	})
	dialed := l.count("lbd_retries_total")
	for range 10 {
		c.get("/").want(t, "200", "ok")
	}
	if n := l.count("lbd_retries_total"); n != dialed {
		t.Errorf("%v more retries", n-dialed)
	}
}

func TestEjectionsEndWhenThePolicyIsRemoved(t *testing.T) {
	t.Parallel()
	good := startOrigin(t, respondWith(ok))
	refusing := &origin{addr: "127.0.0.1:1"}
	l := startLab(t, labOptions{}, poolWith("outlier: { consecutive_5xx: 1, eject: 1h, max_ejected: 100% }", refusing, good))
	c := l.dial()
	for range 2 {
		c.get("/")
	}
	l.awaitEjected(1)
	l.configure(poolWith("outlier: { consecutive_5xx: 1, eject: 2h, max_ejected: 100% }", refusing, good))
	l.awaitEjected(1) // a change of the policy keeps the ejection
	l.configure(poolWith("outlier: off", refusing, good))
	l.awaitEjected(0)
	l.configure(poolWith("outlier: { consecutive_5xx: 1, eject: 1h, max_ejected: 100% }", refusing, good))
	l.awaitEjected(0)
}

func TestErrorsOfTheProxyEjectNoBackend(t *testing.T) {
	slow, asked, gate := startGatedOrigin(t)
	l := startLab(t, labOptions{}, poolWith("connections: { per_backend: 1 }, outlier: { consecutive_5xx: 1, max_ejected: 100% }",
		slow, &origin{addr: "127.0.0.1:1"}))
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: "127.0.0.1:1"}: terms.Down}})
	first := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	late := l.dial().send(asking)
	l.expire(queueTimeout, late)
	late.response().want(t, "503", "503 Service Unavailable: overload\n")
	left := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.queued() == 1 })
	left.Close()
	l.await(func() bool { return l.queued() == 0 })
	gate <- struct{}{}
	first.response().want(t, "200", "ok")
	b := l.proxy.engine.View.Load().ByName["app"].Members[0]
	if n := b.Load.Failures.Total(); n != 0 {
		t.Errorf("%d failures are the backend's", n)
	}
}

func TestAnAbandonedLongPollIsNoFailureOfItsBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	reached := make(chan bool, 1)
	l := startLab(t, labOptions{}, poolWith("balance: round_robin", startOrigin(t, func(c *peer) {
		c.request()
		reached <- true
		c.request()
	})))
	b := l.proxy.engine.View.Load().ByName["app"].Members[0]
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-reached
	l.advance(1200 * time.Millisecond) // beyond Monitor.Late
	client.Close()
	l.advanceUntil(loop.Tick, func() bool { return l.active() == 0 })
	if n := b.Load.Failures.Total(); n != 0 {
		t.Errorf("%d failures are the backend's", n)
	}
}

func TestATCPBackendThatRefusesConnectionsIsEjected(t *testing.T) {
	t.Parallel()
	echo := startOrigin(t, func(c *peer) { c.send(c.line() + "\n") })
	l := startLab(t, labOptions{}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: app } }
pools: { app: { balance: maglev, outlier: { consecutive_5xx: 2, eject: 1h, max_ejected: 100%% }, backends: ["127.0.0.1:1", %q] } }
`, echo.addr))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	// The client's address is the key, so all connections go to the same backend, or
	// avoid the dead one.
	l.await(func() bool {
		if got := l.dial().send("hi\n").line(); got != "hi" {
			t.Fatalf("got %q", got)
		}
		return l.proxy.Stats().Backends[0].Failures == 0 || len(l.ejected()) == 1
	})
}

// If an operator drains the last healthy backend, the ejected one must serve. Otherwise a
// few errors that a client causes could empty the pool.
func TestAnEjectedBackendServesIfItIsTheLastOne(t *testing.T) {
	t.Parallel()
	bad := startOrigin(t, respondWith("HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n"))
	good := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, poolWith("outlier: { consecutive_5xx: 2, eject: 1h, max_ejected: 100% }", bad, good))
	c := l.dial()
	for range 4 {
		c.get("/")
	}
	l.awaitEjected(1)
	c.get("/").want(t, "200", "ok")
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: good.addr}: {Drain: true}}})
	c.get("/").want(t, "500", "")
}

func TestALowerLimitEjectsBackendsAboveIt(t *testing.T) {
	t.Parallel()
	bad := startOrigin(t, respondWith("HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n"))
	good := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, poolWith("outlier: { consecutive_5xx: 1000, eject: 1h, max_ejected: 100% }", bad, good))
	c := l.dial()
	for range 20 {
		c.get("/")
	}
	l.configure(poolWith("outlier: { consecutive_5xx: 5, eject: 1h, max_ejected: 100% }", bad, good))
	for range 8 { // one of them reaches it
		c.get("/")
	}
	l.awaitEjected(1)
}

// A request must not wait for a full backend while another one is idle.
func TestRequestsSkipFullBackends(t *testing.T) {
	t.Parallel()
	for name, document := range map[string]func(string, ...*origin) string{
		"http": poolWith,
		"tcp": func(keys string, o ...*origin) string {
			return strings.Replace(tcpTo(o[0].addr, o[1].addr), "app: {", "app: { "+keys+",", 1)
		},
	} {
		for _, limits := range []string{"requests: 1", "per_backend: 1"} {
			t.Run(name+", "+limits, func(t *testing.T) {
				full, asked, gate := startGatedOrigin(t)
				free := startOrigin(t, respondWith(ok))
				l := startLab(t, labOptions{}, document("connections: { connect_timeout: 20s, "+limits+" }", full, free))
				var stuck *peer
				for len(asked) == 0 { // it is its turn sooner or later
					if stuck != nil {
						stuck.Close() // a TCP connection to the other backend
					}
					stuck = l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
					l.await(func() bool { // until one of the backends has the request
						stuck.SetReadDeadline(time.Now().Add(time.Millisecond))
						_, err := stuck.r.Peek(1)
						return err == nil || len(asked) > 0
					})
				}
				l.await(func() bool { return l.proxy.Stats().Connections == 1 })
				for range 5 {
					c := l.dial()
					c.get("/").want(t, "200", "ok")
					c.Close()
					l.await(func() bool { return l.proxy.Stats().Connections == 1 })
				}
				if n := l.queueOutcomes(); len(n) > 0 {
					t.Errorf("a request waited: %v", n)
				}
				gate <- struct{}{}
				stuck.response().want(t, "200", "ok")
			})
		}
	}
}

// With consistent hashing a request waits for the backend of its key.
func TestRequestsWithAKeyWaitForTheirBackend(t *testing.T) {
	asked, gate := make(chan int, 9), make(chan bool)
	var addrs []string
	for i := range 2 {
		addrs = append(addrs, startOrigin(t, func(c *peer) {
			for c.request() != "" {
				asked <- i
				<-gate
				c.send(ok)
			}
		}).addr)
	}
	l := startLab(t, labOptions{},
		strings.Replace(pool(addrs...),
			"backends:", "balance: maglev, hash: { header: x-user }, connections: { requests: 1 }, backends:", 1))
	const get = "GET / HTTP/1.1\r\nHost: a\r\nX-User: u\r\n\r\n"
	a, b := l.dial().send(get), l.dial()
	first := <-asked
	b.send(get)
	l.advance(queueTimeout / 2)
	gate <- true
	a.response().want(t, "200", "ok")
	if second := <-asked; second != first {
		t.Errorf("one user's requests went to backends %d and %d", first, second)
	}
	gate <- true
	b.response().want(t, "200", "ok")
}

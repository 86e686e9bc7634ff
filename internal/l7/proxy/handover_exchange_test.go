package proxy

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// moveAll returns after the second proxy has taken all connections of the first.
func moveAll(t *testing.T, from, to *lab) {
	t.Helper()
	handOver(t, from, to)
	from.await(func() bool { return from.proxy.Stats().Connections == 0 })
}

// retryCase is a request whose first attempt fails after the backend has read all of it.
type retryCase struct {
	name, route, method string
	size                int
	reused              bool   // the connection to the backend has served a request before
	failure             string // that the backend sends before it closes
	attempts            int64
}

// run returns the status that the client gets, and how often backends have received the whole request.
func (c retryCase) run(t *testing.T, moves bool) (status string, attempts int64) {
	var seen atomic.Int64
	body, arrived, fail := strings.Repeat("x", c.size), make(chan bool, 1), make(chan bool)
	script := func(p *peer) {
		for head := p.request(); head != ""; head = p.request() {
			if strings.Contains(head, "/work") && p.body(c.size) == body && seen.Add(1) == 1 {
				arrived <- true
				<-fail
				p.send(c.failure)
				return
			}
			p.send(ok)
		}
	}
	document := routed(c.route, startOrigin(t, script).addr, startOrigin(t, script).addr)
	o := labOptions{filters: map[string]l7.Filter{"hold": {Name: "hold", ReadBody: 1 << 20}}}
	from, to := startLab(t, o, document), startLab(t, o, document)
	defer close(fail)
	client := from.dial()
	for c.reused && from.proxy.Stats().Backends[0].Connections*from.proxy.Stats().Backends[1].Connections == 0 {
		client.get("/").want(t, "200", "ok")
	}
	client.send(fmt.Sprintf("%s /work HTTP/1.1\r\nHost: a.example\r\nContent-Length: %d\r\n\r\n%s", c.method, c.size, body))
	<-arrived
	if moves {
		moveAll(t, from, to)
	}
	fail <- true
	return client.response().status, seen.Load()
}

func TestAMoveDoesNotChangeWhetherARequestIsRetried(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const unavailable, onStatus = "HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n", "retry: { status: 503 }"
	for _, c := range []retryCase{
		{"GET on a reused connection", "", "GET", 0, true, "", 2},
		{"GET on a new connection", "", "GET", 0, false, "", 2},
		{"GET with a part of a response", "", "GET", 0, true, "HTTP/1.1 2", 1},
		{"PUT on a reused connection", "", "PUT", 5000, true, "", 2},
		{"PUT beyond the buffer", "", "PUT", 100 << 10, true, "", 1},
		{"POST on a reused connection", "", "POST", 5000, true, "", 1},
		{"POST without a body", "", "POST", 0, true, "", 1},
		{"PUT with a listed status", onStatus, "PUT", 5000, false, unavailable, 2},
		{"POST with a listed status", onStatus, "POST", 5000, false, unavailable, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			want, unmoved := c.run(t, false)
			if got, moved := c.run(t, true); got != want || moved != c.attempts || unmoved != c.attempts {
				t.Errorf("got %q after %d attempts, and without a move %q after %d; want %d attempts",
					got, moved, want, unmoved, c.attempts)
			}
		})
	}
}

// A backend that closes with an unread request sends a reset behind its response.
func TestAMovedBackendMayResetAfterItsResponse(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	paused, resume := make(chan bool), make(chan bool)
	pause := l7.Filter{Name: "pause", Blocking: true, Response: func(*l7.Session, *l7.Response) error {
		paused <- true
		<-resume
		return nil
	}}
	p := startTwoProxies(t, labOptions{filters: map[string]l7.Filter{"pause": stock.Stateless(pause)}},
		routed("filters: [ pause: {} ]", addr))
	client := p.holder.dial().send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 9\r\n\r\n")
	backend := <-accepted
	backend.request()
	p.move()
	backend.send("HTTP/1.1 413 Content Too Large\r\nContent-Length: 3\r\n\r\n")
	<-paused
	backend.send("big").Reset()
	p.holder.finishTurn()
	close(resume)
	client.response().want(t, "413", "big")
}

func TestAnOwnLogPhaseSeesTheTrueEndOfItsRequest(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	logged := make(chan int64, 2)
	meter := l7.Filter{Name: "meter", Log: func(s *l7.Session, _ error) { logged <- s.Result().BytesOut }}
	p := startTwoProxies(t, labOptions{filters: map[string]l7.Filter{"meter": meter}}, routed("filters: [ meter: {} ]", addr))
	client := p.holder.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
	backend := <-accepted
	backend.request()
	backend.send("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\none")
	p.holder.dial() // when this idle connection has moved, the other one has had its chance
	p.holder.awaitClients(2)
	handOver(t, p.holder, p.far)
	p.far.await(func() bool { return p.far.proxy.Stats().Connections > 0 })
	p.holder.finishTurn()
	backend.send("two")
	client.response().want(t, "200", "onetwo")
	p.far.awaitClients(2)
	if got := <-logged; got != 6 || len(logged) > 0 {
		t.Errorf("Log saw %d of 6 bytes, and ran %d more times", got, len(logged))
	}
}

func TestAHeldBodyIsRetriedAfterAMove(t *testing.T) {
	t.Parallel()
	c := retryCase{route: "filters: [ hold: {} ]", method: "PUT", size: 100 << 10, reused: true}
	for _, moves := range []bool{false, true} {
		if status, attempts := c.run(t, moves); attempts != 2 {
			t.Errorf("moves %v: got %q after %d attempts, want 2", moves, status, attempts)
		}
	}
}

// The receiver would reject the group, and its clients would then stay until their worker exits.
func TestARequestWhoseFiltersHaveChangedMovesAfterItsResponseHead(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	changed := routed("filters: [ headers: { response: { set: { a: b } } }, request_id: {} ]", addr)
	from := startLab(t, labOptions{stock: true}, routed("filters: [ request_id: {} ]", addr))
	to := startLab(t, labOptions{stock: true}, changed)
	client := from.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
	backend := <-accepted
	backend.request()
	from.configure(changed)
	handOver(t, from, to)
	from.finishTurn()
	if t.Failed() {
		return
	}
	backend.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
	from.await(func() bool { return from.proxy.Stats().Connections == 0 })
	backend.send("ok")
	client.response().want(t, "200", "ok")
}

func TestAMovedRequestStillCountsAsInFlight(t *testing.T) {
	t.Parallel()
	for _, over := range []string{"node", "cluster"} {
		t.Run(over, func(t *testing.T) {
			memory, err := quota.Create()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { memory.Close() })
			accepted := make(chan *peer, 1)
			addr := startOrigin(t, func(c *peer) {
				if c.number > 1 {
					respondWith(ok)(c)
					return
				}
				accepted <- c
				<-t.Context().Done()
			}).addr
			p := startTwoProxies(t, labOptions{stock: true, limits: memory}, "cluster: { bind: \"127.0.0.1:7946\" }\n"+
				routed("filters: [ rate_limit: { in_flight: 1, over: "+over+" } ]", addr))
			client := p.holder.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
			backend := <-accepted
			backend.request()
			for range 2 {
				p.move()
				p.holder.finishTurn()
				p.holder.dial().get("/").want(t, "429", "429 Too Many Requests: rate_limited\n")
			}
			backend.send(ok)
			client.response().want(t, "200", "ok")
			client.get("/").want(t, "200", "ok")
		})
	}
}

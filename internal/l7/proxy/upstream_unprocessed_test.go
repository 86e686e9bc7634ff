package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// once are route settings that prevent the repetition of requests that a backend may have
// processed.
const once = "retry: { attempts: 1, budget: 0% }"

func TestCrashedBackendsFailNoRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		name, route, more string
		dead              int
	}{
		{"one of two", "", "", 1},
		{"one attempt and no budget", once, "", 1},
		{"seven of eight", once, "", 7},
		{"by least_request", once, "balance: least_request, ", 3},
		{"by a hash of the client", once, "balance: maglev, ", 3},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			good := startOrigin(t, echo)
			backends := []string{good.addr}
			for range c.dead {
				backends = append(backends, closedPort(t))
			}
			l := startLab(t, labOptions{threads: 2}, strings.Replace(routed(c.route, backends...), "backends:", c.more+"backends:", 1))
			l.letTimeFlow() // a backend that has failed is tried again after a pause
			var clients sync.WaitGroup
			for range 8 {
				clients.Go(func() {
					p := l.dial()
					for range 50 {
						p.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab").response().want(t, "200", "POST / HTTP/1.1|ab")
					}
				})
			}
			clients.Wait()
			// Concurrent requests may try each crashed backend once. Then it is avoided.
			if n := l.count("lbd_retries_total"); n > 8*2*c.dead {
				t.Errorf("%d of 400 requests met a dead backend", n)
			}
		})
	}
}

// A forwarder whose own backend is down accepts every connection and closes it.
func TestBackendsThatCloseEveryConnectionAreAvoided(t *testing.T) {
	t.Parallel()
	var serves atomic.Bool
	bad := startOrigin(t, func(c *peer) {
		c.request()
		if serves.Load() {
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nagain")
		}
	})
	good := startOrigin(t, echo)
	l := startLab(t, labOptions{}, poolWith("outlier: off", bad, good))
	l.letTimeFlow() // a backend that has failed is tried again after a pause
	c, failed := l.dial(), 0
	for range 200 {
		if strings.Contains(c.send(emptyPOST).response().status, "502") {
			failed++
		}
	}
	if failed == 0 || failed > 20 {
		t.Errorf("%d of 200 requests failed", failed)
	}
	serves.Store(true)
	l.await(func() bool { return c.get("/").body == "again" })
}

func TestRestartedBackendsGetRequestsAgain(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, protocol := range []config.PoolProtocol{config.HTTP1, config.HTTP2} {
		serve := func(addr string) (*http.Server, string) {
			server := &http.Server{
				Addr: addr, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, addr) }),
			}
			server.Protocols = new(http.Protocols)
			server.Protocols.SetHTTP1(true)
			server.Protocols.SetUnencryptedHTTP2(true)
			go server.ListenAndServe()
			return server, addr
		}
		a, first := serve(closedPort(t))
		defer a.Close()
		second := closedPort(t)
		l := startLab(t, labOptions{},
			strings.Replace(routed(once, first, second), "backends:", "protocol: "+string(protocol)+", backends:", 1))
		l.letTimeFlow() // a backend that has failed is tried again after a pause
		c := l.dial()
		l.await(func() bool { return c.get("/").body == first })
		for range 20 {
			if r := c.get("/"); r.body != first {
				t.Fatalf("%s: got %q %q", protocol, r.status, r.body)
			}
		}
		b, _ := serve(second)
		defer b.Close()
		l.await(func() bool { return c.get("/").body == second })
	}
}

// A body that exceeds the retry buffer is not lost as long as no backend has received any
// of it.
func TestLargeBodiesWaitForTheConnection(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			n := 0
			fmt.Sscan(field(head, "content-length"), &n)
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n%7d", len(c.body(n))))
		}
	})
	l := startLab(t, labOptions{}, routed(once, closedPort(t), closedPort(t), closedPort(t), o.addr))
	for range 8 {
		c := l.dial()
		go c.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n" + strings.Repeat("x", 1000000))
		c.response().want(t, "200", "1000000")
	}
}

// The responses to requests that cannot be repeated, because their body is no longer
// buffered when the backend refuses the stream or fails.
func TestOnlyUnprocessedRequestsAreRefusedToTheClient(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		fail func(r *raw, id uint32)
		want string
	}{
		{"REFUSED_STREAM", func(r *raw, id uint32) { r.fr.WriteRSTStream(id, http2.ErrCodeRefusedStream) }, "REFUSED_STREAM"},
		{"GOAWAY below the stream", func(r *raw, id uint32) { r.fr.WriteGoAway(0, http2.ErrCodeNo, nil) }, "REFUSED_STREAM"},
		{"a reset with INTERNAL_ERROR", func(r *raw, id uint32) { r.fr.WriteRSTStream(id, http2.ErrCodeInternal) }, "502"},
		{"the connection's end", func(r *raw, id uint32) { r.c.Close() }, "502"},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := startRawOrigin(t, func(r *raw, _ int) {
				r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
				r.fr.WriteWindowUpdate(0, 1<<20)
				for id := r.awaitData(100_000); id != 0; id = r.awaitData(100_000) { // more than the retry buffer holds
					c.fail(r, id)
				}
			})
			l := startLab(t, labOptions{}, poolH2("http2", o.addr))
			res, err := l.h2c().Post("http://"+l.addr+"/", "", struct{ io.Reader }{strings.NewReader(strings.Repeat("x", 200_000))})
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(res.StatusCode)
				res.Body.Close()
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("got %s, want %s", got, c.want)
			}
			p := l.dial()
			go p.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n" + strings.Repeat("x", 200_000))
			p.response().want(t, "502", "502 Bad Gateway: upstream_reset\n")
		})
	}
}

// awaitData reads until n bytes of a request's body have arrived, and returns its stream
// ID; 0 at the end of the connection.
func (r *raw) awaitData(n int) uint32 {
	for got := 0; ; {
		f, err := r.fr.ReadFrame()
		if err != nil {
			return 0
		}
		if d, ok := f.(*http2.DataFrame); ok {
			got += len(d.Data())
			if got >= n {
				return d.StreamID
			}
		}
	}
}

// refuseStreamsAfter serves HTTP/2 connections that end after n requests, like nginx with
// keepalive_requests: a GOAWAY refuses the streams behind the last one.
func refuseStreamsAfter(n int, refused *atomic.Int64) func(*raw, int) {
	return func(r *raw, _ int) {
		for served := 1; ; served++ {
			id := r.awaitRequest()
			switch {
			case id == 0:
				return
			case served > n:
				refused.Add(1)
				continue
			case served == n:
				r.fr.WriteGoAway(id, http2.ErrCodeNo, nil)
			}
			r.head(id, false, ":status", "200")
			r.fr.WriteData(id, true, []byte("ok"))
		}
	}
}

func TestBackendsMayCloseConnectionsAfterAnyNumberOfRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var refused atomic.Int64
	o := startRawOrigin(t, refuseStreamsAfter(100, &refused), http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 128})
	l := startLab(t, labOptions{threads: 2}, strings.Replace(routed(once, o.addr), "backends:", "protocol: http2, backends:", 1))
	const streams, each = 240, 25
	clients := make([]*http.Client, 4)
	for i := range clients {
		clients[i] = l.h2c()
	}
	var running sync.WaitGroup
	for i := range streams {
		running.Go(func() {
			for range each {
				if res, body := l.do(clients[i%len(clients)], "GET", "/", nil); res.StatusCode != 200 || body != "ok" {
					t.Errorf("got %d %q", res.StatusCode, body)
				}
			}
		})
	}
	running.Wait()
	// The limit is known after two connections have ended.
	if n := refused.Load(); n > streams*each/10 {
		t.Errorf("the backend refused %d streams of %d requests", n, streams*each)
	}
}

func TestRequestLimitsEndWithTheirBackend(t *testing.T) {
	t.Parallel()
	var refused, limit atomic.Int64
	limit.Store(2)
	o := startRawOrigin(t, func(r *raw, conn int) { refuseStreamsAfter(int(limit.Load()), &refused)(r, conn) })
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	c := l.dial()
	for range 8 {
		c.get("/").want(t, "200", "ok")
	}
	limit.Store(1000)
	before := o.conns.Load()
	for range 40 {
		c.get("/").want(t, "200", "ok")
	}
	if n := o.conns.Load() - before; n > 2 {
		t.Errorf("%d connections for 40 requests, one after the other", n)
	}
}

package proxy

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// handOverOrReclaim is handOver for a receiver that may reject groups.
func handOverOrReclaim(t *testing.T, from, to *lab) {
	from.letTimeFlow() // the sender polls for connections that can move
	from.proxy.Export(SupportedFormats, func(h *Handover) {
		got := overTheWire(t, h, SupportedFormats)
		if to.proxy.Reserve(got) != nil {
			from.proxy.Reclaim(h, true)
			return
		}
		from.proxy.Transferred(h, true)
		to.proxy.Import(got)
	})
}

func (l *lab) awaitClients(n int64) {
	l.t.Helper()
	l.await(func() bool { return l.proxy.server.Connections.Load() == n })
}

// panicCounter is a log that counts the panics of handovers.
type panicCounter struct{ atomic.Int32 }

func (c *panicCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "connections panicked") {
		c.Add(1)
	}
	return len(line), nil
}

func (c *panicCounter) logger() *slog.Logger { return slog.New(slog.NewTextHandler(c, nil)) }

func TestAPanicInAHandoverAffectsOnlyItsGroup(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, step := range []string{"explore", "copy", "reserve", "resume"} {
		t.Run(step, func(t *testing.T) {
			t.Parallel()
			addr, accepted := startPassiveOrigin(t)
			document := fmt.Sprintf(`{ listeners: { web: { bind: "127.0.0.1:1" } },
  routes: [{ match: { path: /faulty }, filters: [look], pool: own }, pool: app],
  pools: { own: { backends: [%q] }, app: { backends: [%q] } } }`, addr, startEchoServer(t))
			var panics panicCounter
			sessions := make(chan *l7.Session, 1)
			look := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) { sessions <- s; return nil, nil }}
			p := startTwoProxies(t, labOptions{filters: map[string]l7.Filter{"look": stock.Borrowing(look)}, log: panics.logger()}, document)
			from, to := p.holder, p.far
			before := dialHandoverClient(t, from.addr, upgradeToEcho)
			// The sweep of the loop would read the damaged pool of a request that can be retried.
			faulty, backend := from.dial().send("POST /faulty HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"), <-accepted
			backend.request()
			after := dialHandoverClient(t, from.addr, upgradeToEcho)

			var repair func()
			switch s := <-sessions; step {
			case "explore":
				from.reload(document)
				repair = damage(from, &from.proxy.engine.View.Load().Routes[0].Config, nil)
			case "copy":
				repair = damage(from, &s.Pool, nil)
			case "reserve":
				repair = damage(to, &to.proxy.engine.View.Load().Routes[0].Config, nil)
			case "resume":
				repair = damage(to, &to.proxy.engine.View.Load().ByName["own"].Index, -1)
			}
			handOverOrReclaim(t, from, to)
			from.await(func() bool { return panics.Load() > 0 })
			from.finishTurn()
			to.awaitClients(2)
			repair()
			if step == "resume" {
				faulty.wantClosed(t)
			} else {
				backend.send(ok)
				faulty.response().want(t, "200", "ok")
				from.awaitClients(1)
			}
			if err := errors.Join(before.echo(), after.echo()); err != nil || panics.Load() != 1 {
				t.Errorf("after %d panics, the other connections have the error %v; want 1 and none", panics.Load(), err)
			}
			before.Close()
			after.Close()
			faulty.Close()
			p.wantEmpty()
		})
	}
}

// damage replaces a value that the first loop of l uses, until the result is called.
func damage[T any](l *lab, at *T, value T) (repair func()) {
	swap := func() {
		l.proxy.server.Threads[0].Loop.Post(func() { *at, value = value, *at })
		l.finishTurn()
	}
	swap()
	return swap
}

// openLargeHeads opens an HTTP/2 connection with n requests in progress, whose heads have 60 KB each.
func (l *lab) openLargeHeads(n int) {
	l.t.Helper()
	transport := &http.Transport{Protocols: protocols(false, false, true), DisableCompression: true}
	for range n {
		req, _ := http.NewRequestWithContext(l.t.Context(), "GET", "http://"+l.addr, nil)
		for range 20 {
			req.Header.Add("X-A", strings.Repeat("~", 3000)) // no encoder spends time on its Huffman code
		}
		if res, err := transport.RoundTrip(req); err != nil || res.StatusCode != 200 {
			l.t.Fatalf("got %v, %v", res, err)
		}
	}
}

// dialIdle opens a connection that stays without a request.
func (l *lab) dialIdle() {
	n := l.proxy.server.Connections.Load()
	l.dial()
	l.awaitClients(n + 1)
}

// startPatientStreams is startStreams without timeouts for the clients of the first proxy.
func startPatientStreams(t *testing.T) (from, to *lab, release chan bool) {
	from, to, release = startStreams(t)
	from.setTimeouts(server.ClientTimeouts{Head: time.Hour, KeepAlive: time.Hour, Linger: patience, Handshake: patience})
	return from, to, release
}

func TestLargeHeadsHoldOnlyTheirGroupUntilTheLastCall(t *testing.T) {
	t.Parallel()
	from, to, release := startPatientStreams(t)
	held := from.openStream("identity")
	from.openLargeHeads(75)
	from.dialIdle()
	from.proxy.engine.Memory.Limit.Store(0) // the smallest bound; a real limit would apply to the memory of all tests
	handOver(t, from, to)
	from.finishTurn()
	if to.proxy.Stats().Connections != 1 {
		t.Fatalf("%d connections have moved, want only the idle one", to.proxy.Stats().Connections)
	}
	from.proxy.Drain(time.Now(), time.Now().Add(1990*time.Millisecond))
	<-from.proxy.Done()
	close(release)
	if body, _ := held.chunks(); body != "first\nlast\n" {
		t.Errorf("the stream that they held has %q", body)
	}
}

func TestTheBytesInTransitAreBounded(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	from, _, _ := startPatientStreams(t)
	from.dialIdle()
	from.openLargeHeads(75) // the scan begins with the newest client
	exported := make(chan *Handover, 2)
	from.proxy.Export(SupportedFormats, func(h *Handover) { exported <- h })
	for range 2 {
		from.await(func() bool { return len(exported) > 0 })
		h := <-exported
		from.finishTurn()
		if len(exported) > 0 {
			t.Error("another group is detached while 4 MiB are in transit")
		}
		h.Close()
		from.proxy.Transferred(h, true)
	}
}

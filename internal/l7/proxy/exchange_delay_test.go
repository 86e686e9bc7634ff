package proxy

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l7"
)

func startDelaying(t *testing.T, d time.Duration) *lab {
	delay := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) { s.Delay(d); return nil, nil }}
	return startLab(t, labOptions{filters: map[string]l7.Filter{"delay": delay}},
		"listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes: [ { filters: [delay], respond: {} } ]\n")
}

func (l *lab) awaitDelayed(t *testing.T, want int) {
	t.Helper()
	if delayed := &l.proxy.engine.Delayed; !poll.Until(patience, time.Millisecond, func() bool { return delayed.Load() == want }) {
		t.Fatalf("%d requests wait, want %d", delayed.Load(), want)
	}
}

func TestAClientThatLeavesEndsItsDelay(t *testing.T) {
	l := startDelaying(t, time.Hour)
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.awaitDelayed(t, 1)
	if got := l.summary(stats.ConnectionSelector{}); got != "http/1 delayed" {
		t.Errorf("the list of connections has %q", got)
	}
	c.Close()
	l.advance(time.Minute) // a client that has sent only a FIN may still want its response
	l.awaitDelayed(t, 0)
}

func TestADelayedRequestAvoidsABackendThatWentDownMeanwhile(t *testing.T) {
	t.Parallel()
	first := startOrigin(t, respondWith("HTTP/1.1 500 Sick\r\nContent-Length: 0\r\n\r\n")).addr
	var running atomic.Pointer[lab]
	delay := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		running.Load().proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: first}: terms.Down}})
		s.Delay(time.Millisecond)
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"delay": delay}}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [delay], pool: app } ]
pools: { app: { backends: [%q, { address: %q, backup: true }] } }
`, first, startOrigin(t, respondWith(ok)).addr))
	l.letTimeFlow() // the filter delays the request
	running.Store(l)
	l.dial().get("/").want(t, "200", "ok")
}

func TestADelayedRequestAvoidsABackendThatAReloadRemovedMeanwhile(t *testing.T) {
	t.Parallel()
	const document = `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [delay], pool: app } ]
pools: { app: { backends: [%q] } }
`
	entered, reloaded := make(chan struct{}), make(chan struct{})
	delay := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		close(entered)
		<-reloaded
		s.Delay(time.Millisecond)
		return nil, nil
	}}
	removed := startOrigin(t, respondWith("HTTP/1.1 500 Removed\r\nContent-Length: 0\r\n\r\n")).addr
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"delay": delay}}, fmt.Sprintf(document, removed))
	l.letTimeFlow() // the filter delays the request
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-entered
	l.reload(fmt.Sprintf(document, startOrigin(t, respondWith(ok)).addr))
	close(reloaded)
	c.response().want(t, "200", "ok")
}

func TestDelaysAreBoundedInNumberAndByTheDeadline(t *testing.T) {
	l := startDelaying(t, time.Hour)
	c := l.dial()
	owner := fairshare.Of(c.LocalAddr().(*net.TCPAddr).AddrPort())
	for range engine.MaxDelayed {
		l.proxy.engine.Delayed.Add(owner)
	}
	for _, c := range []*peer{c, startDelaying(t, 25*time.Hour).dial()} {
		if r := c.get("/"); !strings.Contains(r.status, " 429") {
			t.Errorf("got %s", r.status)
		}
	}
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.awaitDelayed(t, engine.MaxDelayed+1)
}

// Of the 80 requests, 10 are within the burst and 5 within the wait.
func TestNodesDelayRequestsByTheCountOfTheOwner(t *testing.T) {
	s := startLimiting(t, 3, stock.Rate{Interval: time.Hour, Tolerance: 9*time.Hour + 15*time.Minute, Wait: 5 * time.Hour, DryRun: true},
		"routes: [ { filters: [limit], respond: {} } ]\n")
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	passed := s.burst("a", 0, 1, 2)
	events := func(event string) (sum int) {
		for _, l := range s.labs {
			sum += max(0, int(l.proxy.count("lbd_filter_events_total", "filter", "limit", "event", event)))
		}
		return sum
	}
	if got := fmt.Sprint(passed, events("would_delay"), events("would_reject")); got != "80 5 65" {
		t.Errorf("passed, delayed and rejected: got %s, want 80 5 65", got)
	}
}

func TestADelayedRequestSurvivesAReloadThatChangesItsPool(t *testing.T) {
	t.Parallel()
	const document = `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [%s], pool: %s } ]
pools: { %[2]s: { protocol: %s, backends: [%q] } }
`
	old := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold")).addr
	other := startOrigin(t, respondWith(ok)).addr
	delay := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) { s.Delay(time.Hour); return nil, nil }}
	for _, filters := range []string{"delay", "delay, cache"} {
		for _, c := range []struct{ name, pool, protocol, backend, body string }{
			{"removed", "next", "http1", other, "old"},
			{"another protocol", "app", "http2", old, "old"},
			{"another protocol and backend", "app", "http2", other, "old"},
			{"renamed", "next", "http1", old, "old"},
			{"another backend", "app", "http1", other, "ok"},
		} {
			t.Run(filters+", "+c.name, func(t *testing.T) {
				o := labOptions{stock: true, filters: map[string]l7.Filter{"delay": delay}}
				l := startLab(t, o, fmt.Sprintf(document, filters, "app", "http1", old))
				client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
				l.awaitDelayed(t, 1)
				// The new filter keeps the request from following its route.
				l.reload(fmt.Sprintf(document, filters+", request_id", c.pool, c.protocol, c.backend))
				l.proxy.Stats() // closes the deleted pools that nobody needs
				l.advance(time.Hour - time.Second)
				l.outlast(time.Second)
				client.response().want(t, "200", c.body)
			})
		}
	}
}

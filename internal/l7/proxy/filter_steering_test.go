package proxy

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

func TestAFilterSetsTheTimeoutOfOneRequest(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.readAll() })
	options := labOptions{filters: map[string]l7.Filter{"f": {Request: func(s *l7.Session) (*l7.Response, error) {
		d, _ := time.ParseDuration(s.Request.Target[1:])
		s.SetTimeout(d)
		return nil, nil
	}}}}
	for request, timeout := range map[string]time.Duration{
		"GET /1h":  time.Hour,
		"GET /0s":  requestTimeout,
		"POST /1s": time.Second, // by default, a POST may take 10 min
	} {
		l := startLab(t, options, routed("filters: [f: {}]", o.addr))
		c := l.dial().send(request + " HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
		l.expire(timeout, c)
		c.response().want(t, "504", "504 Gateway Timeout: upstream_timeout\n")
	}
}

func TestAFilterSetsTheHashKeyOfOneRequest(t *testing.T) {
	t.Parallel()
	f := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) { s.SetHashKey(s.Request.Query()); return nil, nil }}
	document := routeWithFilters([]string{"f"}, startNamedHTTP(t, "a", nil), startNamedHTTP(t, "b", nil))
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
		withPoolKeys("balance: maglev, hash: { header: x-key }", document)).dial()
	seen := map[string]bool{}
	for i := range 64 {
		byFilter := c.get(fmt.Sprint("/?", i)).body
		if byHeader := c.send(fmt.Sprintf("GET / HTTP/1.1\r\nHost: a\r\nX-Key: %d\r\n\r\n", i)).response().body; byFilter != byHeader {
			t.Fatalf("key %d: backend %s by the filter, %s by the pool's key", i, byFilter, byHeader)
		}
		seen[byFilter] = true
	}
	if len(seen) != 2 {
		t.Errorf("all keys went to %v", seen)
	}
}

func TestPickSeesTheUsableBackendsWithTheirLoad(t *testing.T) {
	t.Parallel()
	slow, seen := make(chan bool), make(chan string, 10)
	dead, a, b, down := closedPort(t), startNamedHTTP(t, "a", slow), startNamedHTTP(t, "b", nil), closedPort(t)
	leastLoaded := l7.Filter{Pick: func(s *l7.Session) (best *l7.Backend, _ error) {
		least, all := 1<<30, ""
		for backend, active := range s.Backends(s.Pool) {
			all += fmt.Sprintf("%d:%d ", slices.Index(s.Pool.Backends, backend), active)
			if active < least {
				best, least = backend, active
			}
		}
		seen <- all
		return best, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": leastLoaded}},
		routeWithFilters([]string{"f"}, dead, a, b, "127.0.0.2"+down[9:]))
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: "127.0.0.2" + down[9:]}: terms.Down}})
	c := l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-slow
	if first, second := <-seen, <-seen; first != "0:0 1:0 2:0 " || second != "1:0 2:0 " {
		t.Errorf("the attempts saw %q and %q", first, second)
	}
	l.dial().get("/").want(t, "200", "b")
	if got := <-seen; !strings.HasSuffix(got, "1:1 2:0 ") { // the avoidance of the first one may have ended
		t.Errorf("the second request saw %q", got)
	}
	slow <- true
	c.response().want(t, "200", "a")
}

func TestAFilterRepeatsAPostAfterAStatus(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("X-Path", r.URL.Path)
		if attempts.Add(1) == 1 || r.URL.Path == "/always" {
			w.WriteHeader(429)
		}
		w.Write(body)
	})
	c := bodyLab(t, l7.Filter{RetryStatus: func(_ *l7.Session, res *l7.Response) bool {
		if res.Header.Get("x-path") == "/panic" {
			panic("in a test")
		}
		return res.Header.Get("x-path") != "/final"
	}}, backend).dial()
	for _, test := range []struct {
		path, body, status string
		attempts           int64
	}{
		{"/once", "data", "200", 2},
		{"/always", "data", "429", 2},
		{"/final", "data", "429", 1},
		{"/panic", "data", "429", 1},
		{"/once", strings.Repeat("d", 70_000), "429", 1},
	} {
		attempts.Store(0)
		c.send(fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", test.path, len(test.body), test.body))
		c.response().want(t, test.status, test.body)
		if attempts.Load() != test.attempts {
			t.Errorf("%s: %d attempts, want %d", test.path, attempts.Load(), test.attempts)
		}
	}
}

package proxy

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

func TestEveryRequestFailsOverToTheNextPick(t *testing.T) {
	t.Parallel()
	good := startNamedHTTP(t, "g", nil)
	first := map[string]string{
		"/dead":    "127.0.0.1:1",
		"/unknown": "no..name:80",
		"/resets":  startOrigin(t, func(c *peer) { c.request(); c.Reset() }).addr,
		"/503":     startBackend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }),
		"/hangs":   startOrigin(t, func(c *peer) { c.readAll() }).addr,
	}
	l := startLab(t, withF(l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) {
		if s.Attempt == 1 {
			return &l7.Backend{Address: first[s.Request.Target]}, nil
		}
		return &l7.Backend{Address: good}, nil
	}}), oneListener+"routes: [ { filters: [f], retry: { status: 503 }, timeout: { attempt: 2s } } ]")
	c := l.dial()
	for range 15 { // more than the budget would allow
		for _, path := range []string{"/dead", "/unknown", "/resets", "/503"} {
			c.get(path).want(t, "200", "g")
		}
	}
	c.send("GET /hangs HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.proxy.Stats().Requests == 1 })
	l.outlast(3 * time.Second)
	c.response().want(t, "200", "g")
}

func TestARetryThatTheBudgetDeniesIsListed(t *testing.T) {
	t.Parallel()
	fails := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }
	l := startLab(t, labOptions{}, routed("retry: { status: 503 }", startBackend(t, fails), startBackend(t, fails)))
	c := l.dial()
	for range 32 {
		l.advance(100 * time.Millisecond)
		c.get("/").want(t, "503", "")
	}
	l.finishTurn()
	if !slices.ContainsFunc(l.proxy.FailedRequests(), func(f stats.FailedRequest) bool { return strings.Contains(f.Error, "retry.budget") }) {
		t.Error("no failure names the budget")
	}
}

func TestATenantReachesNoSocketNoPrivateServiceAndNoLoop(t *testing.T) {
	t.Parallel()
	socket, private := fmt.Sprint("@tenant-", rand.Uint64()), startNamedHTTP(t, "p", nil)
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "p") }))
	var choice atomic.Pointer[l7.Backend]
	l := startLab(t, withF(l7.Filter{
		Pick:     func(*l7.Session) (*l7.Backend, error) { return choice.Load(), nil },
		Upstream: func(_ *l7.Session, r *l7.Request) error { r.Header = nil; return nil },
	}), routed("filters: [f]", private))
	get := func(b l7.Backend) response { choice.Store(&b); return l.dial().get("/") }
	for _, b := range []l7.Backend{{Socket: socket}, {Address: private}, {Address: strings.Replace(private, "127.0.0.1", "localhost", 1)}} {
		get(b).want(t, "200", "p") // this leaves a connection that the next request must not get
		b.PublicOnly = true
		get(b).want(t, "503", notFollowed)
	}
	get(l7.Backend{Address: "unix:" + socket}).want(t, "503", notFollowed)
	get(l7.Backend{Address: l.addr}).want(t, "508", "508 Loop Detected: proxy_loop\n")
}

func TestTenantsShareNoCachedResponse(t *testing.T) {
	t.Parallel()
	for _, blocking := range []bool{false, true} {
		origins := map[string]*l7.Backend{}
		for _, tenant := range []string{"a", "b", "default"} {
			var served atomic.Int32
			origins[tenant] = &l7.Backend{Address: startBackend(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Cache-Control", "max-age=600")
				fmt.Fprint(w, tenant, served.Add(1))
			})}
		}
		document := routed("filters: [f, cache]", origins["default"].Address)
		if blocking { // also try the filter on the listener
			document = strings.NewReplacer("f, cache", "cache", "bind:", "filters: [f], bind:").Replace(document)
		}
		l := startLab(t, withF(l7.Filter{Blocking: blocking, Pick: func(s *l7.Session) (*l7.Backend, error) {
			return origins[s.Request.Header.Get("x-tenant")], nil
		}}), document)
		c := l.dial()
		ask := func(method, tenant string) response {
			return c.send(method + " / HTTP/1.1\r\nHost: a\r\nX-Tenant: " + tenant + "\r\n\r\n").response()
		}
		for range 2 {
			ask("GET", "a").want(t, "200", "a1")
			ask("GET", "b").want(t, "200", "b1")
			ask("GET", "none").want(t, "200", "default1")
		}
		ask("DELETE", "a").want(t, "200", "a2")
		ask("GET", "a").want(t, "200", "a3")
	}
}

func TestALoopNeitherMultipliesNorWaitsForItself(t *testing.T) {
	t.Parallel()
	for _, route := range []string{"filters: [f], retry: {attempts: 3, status: 500-599}", "filters: [f, cache]", "filters: [cache, f]"} {
		var picks atomic.Int32
		l := startLab(t, withF(l7.Filter{Cacheable: true, Pick: func(s *l7.Session) (*l7.Backend, error) {
			picks.Add(1)
			return &l7.Backend{Address: s.Request.Host}, nil
		}}), routed(route, "127.0.0.1:9"))
		l.dial().send("GET / HTTP/1.1\r\nHost: "+l.addr+"\r\n\r\n").response().want(t, "508", "508 Loop Detected: proxy_loop\n")
		if picks.Load() != 9 {
			t.Errorf("%s: Pick has run %d times, want 9", route, picks.Load())
		}
	}
}

func TestExplainDoesNotGuessAPickedBackend(t *testing.T) {
	t.Parallel()
	pick := func(*l7.Session) (*l7.Backend, error) { return &l7.Backend{Address: "127.0.0.1:8"}, nil }
	l := startLab(t, withF(l7.Filter{Pick: pick}), routed("filters: [f, cache]", "127.0.0.1:9"))
	got, err := l.proxy.ExplainCache(t.Context(), api.CacheQuery{Listener: "web", Method: "GET", Scheme: "http", Host: "a", Target: "/"})
	if err != nil || got.Result != "unknown" || got.URL != "http://a/" || !strings.Contains(got.Verdict, "a filter picks") {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestAPurgeFollowsARewriteOnARouteThatPicksBeforeItsCache(t *testing.T) {
	t.Parallel()
	var version atomic.Int32
	backend := startBackend(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, version.Add(1)) })
	pick := func(*l7.Session) (*l7.Backend, error) { return &l7.Backend{Address: backend}, nil }
	l := startLab(t, withF(l7.Filter{Pick: pick}),
		routed("filters: [f, rewrite: { prefix: /a, to: /b }, cache: { ttl: 1h }]", "127.0.0.1:9"))
	c := l.dial()
	c.get("/a/x").want(t, "200", "1")
	c.get("/a/x").want(t, "200", "1")
	if err := l.proxy.PurgeCache(t.Context(), api.CachePurge{URL: "http://a.example/a/x"}); err != nil {
		t.Fatal(err)
	}
	c.get("/a/x").want(t, "200", "2")
}

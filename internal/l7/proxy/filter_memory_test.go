package proxy

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

// If the proxy reused such an array, the filter would send one client's cookies in the name of the next.
func TestTheProxyNeverWritesToAHeaderThatAFilterSupplies(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/page", []byte("ok"), 0o644); err != nil {
		t.Fatal(err)
	}
	backend := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n")).addr
	supplying := func(h l7.Header) map[string]l7.Filter {
		return map[string]l7.Filter{
			"request":  {Request: func(s *l7.Session) (*l7.Response, error) { s.Request.Header = h; return nil, nil }},
			"upstream": {Upstream: func(_ *l7.Session, r *l7.Request) error { r.Header = h; return nil }},
			"response": {Response: func(_ *l7.Session, r *l7.Response) error { r.Header = h; return nil }},
			"body":     {Response: func(_ *l7.Session, r *l7.Response) error { r.Header, r.Body = h, []byte("ok"); return nil }},
			"trailer":  {ResponseBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) { s.Trailer = h; return p, nil }},
		}
	}
	edits := l7.Filter{ResponseBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) { s.Trailer.Del("x-a"); return p, nil }}
	for name := range supplying(nil) {
		for _, route := range []string{"filters: [edits: {}, f: {}]", "filters: [f: {}, cache: {}]", "filters: [cache: {}, f: {}]",
			"filters: [f: {}], files: " + strconv.Quote(dir)} {
			want := l7.Header{{Name: "Host", Value: "a"}, {Name: "X-A", Value: "1"}, {Name: "X-B", Value: "2"}}
			supplied := slices.Clone(want)
			f := supplying(supplied)[name]
			f.Cacheable = true
			l := startLab(t, labOptions{stock: true, filters: map[string]l7.Filter{"f": f, "edits": edits}}, routed(route, backend))
			l.dial().get("/page").want(t, "200", "ok")
			l.do(l.h2c(), "GET", "/page", nil)
			l.waiting(0)
			l.finishTurn()
			if !slices.Equal(supplied, want) {
				t.Errorf("%s, %s: the filter's header has become %q", name, route, supplied)
			}
		}
	}
}

// A filter after the cache fails, and passes the backend's fields on in its error.
func TestOnlyTheClientThatCausedAFetchGetsTheCookieInItsError(t *testing.T) {
	t.Parallel()
	addr, accepted := startPassiveOrigin(t)
	fails := l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { return &l7.Error{Status: 502, Header: r.Header} }}
	l := startLab(t, withF(fails), routed("filters: [cache: {}, f: {}]", addr))
	var clients []*peer
	for i := range 3 {
		clients = append(clients, l.dial().send(fmt.Sprintf("GET / HTTP/1.1\r\nHost: a\r\nX-User: %d\r\n\r\n", i)))
	}
	l.waiting(len(clients) + 1) // and the fetch
	var fetchedFor []string
	for range 2 { // the cache tries once more for those who wait
		backend := <-accepted
		user := field(backend.request(), "x-user")
		fetchedFor = append(fetchedFor, user)
		backend.send(message("200 OK", "Connection: close\r\nX-Why: broken\r\nSet-Cookie: "+user+"\r\n", "ok"))
	}
	for i, c := range clients {
		want := ""
		if slices.Contains(fetchedFor, strconv.Itoa(i)) {
			want = strconv.Itoa(i)
		}
		r := c.response()
		if !strings.Contains(r.status, "502") || field(r.head, "x-why") != "broken" || field(r.head, "set-cookie") != want {
			t.Errorf("client %d got %s\n%s", i, r.status, r.head)
		}
	}
}

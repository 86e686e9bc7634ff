package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
)

// explain returns what a GET request with these fields would get from the cache.
func (l *lab) explain(path string, fields map[string]string) api.CacheExplanation {
	l.t.Helper()
	e, err := l.proxy.ExplainCache(l.t.Context(),
		api.CacheQuery{Listener: "web", Scheme: "http", Host: "a.example", Target: path, Method: "GET", Header: fields})
	if err != nil {
		l.t.Fatal(err)
	}
	return e
}

// The next request confirms each explanation by its Cache-Status.
func TestTheExplanationOfTheCacheIsWhatARequestGets(t *testing.T) {
	t.Parallel()
	responses := map[string]string{
		"/fresh":  "Cache-Control: max-age=60\r\n",
		"/late":   "Cache-Control: max-age=50, stale-while-revalidate=600\r\nAge: 100\r\n",
		"/old":    "Cache-Control: max-age=50\r\nAge: 100\r\nETag: \"1\"\r\n",
		"/cookie": "Cache-Control: max-age=60\r\nSet-Cookie: a=b\r\n",
		"/secret": "Cache-Control: no-store\r\n",
	}
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send("HTTP/1.1 200 OK\r\n" + responses[strings.Fields(head)[1]] + "Content-Length: 2\r\n\r\nok")
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for _, test := range []struct{ path, result, reason, status string }{
		{"/fresh", "hit", "", "edge; hit; ttl="},
		{"/late", "stale", "", "edge; hit; ttl=-"},
		{"/old", "refreshed", "", "edge; fwd=stale"},
		{"/cookie", "pass", "set_cookie", "edge; fwd=bypass"},
		{"/secret", "pass", "no_store", "edge; fwd=bypass"},
	} {
		if e := l.explain(test.path, nil); e.Result != "miss" || len(e.Stored) > 0 {
			t.Errorf("%s before the first request: %+v, want a miss", test.path, e)
		}
		c.get(test.path).want(t, "200", "ok")
		e := l.explain(test.path, nil)
		if e.Result != test.result || e.Reason != test.reason || e.URL != "http://a.example"+test.path || e.Pool != "app" {
			t.Errorf("%s: %+v, want %s %s", test.path, e, test.result, test.reason)
		}
		if status := field(c.get(test.path).head, "cache-status"); !strings.HasPrefix(status, test.status) {
			t.Errorf("%s: explained as %s, and the next request got %q", test.path, e.Result, status)
		}
	}
	if e, err := l.proxy.ExplainCache(t.Context(), api.CacheQuery{
		Listener: "web", Scheme: "http", Host: "a.example", Target: "/fresh", Method: "POST",
	}); err != nil || e.Reason != "method" {
		t.Errorf("POST: %+v, %v", e, err)
	}
	if _, err := l.proxy.ExplainCache(t.Context(), api.CacheQuery{Listener: "none"}); err == nil {
		t.Error("a listener that does not exist is accepted")
	}
}

func TestTheStoredVariantsOfAURLAreListed(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t,
		"Cache-Control: max-age=60\r\nVary: Accept-Encoding, Cookie\r\nETag: \"1\"\r\nSurrogate-Key: red blue\r\nCache-Groups: \"g\"\r\n",
		"hello")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for _, fields := range []string{"Accept-Encoding: gzip, br\r\n", "Accept-Encoding: gzip\r\nCookie: a=secret\r\n"} {
		for range 2 {
			c.send("GET / HTTP/1.1\r\nHost: a.example\r\n"+fields+"\r\n").response().want(t, "200", "hello")
		}
	}
	for range 5 { // explanations count as no hits
		l.explain("/", nil)
	}
	e := l.explain("/", map[string]string{"accept-encoding": "br, gzip"})
	got := map[string]string{}
	for _, s := range e.Stored {
		got[strings.Join(s.Vary, " ")] = fmt.Sprint(s.Selected, s.Status, s.Length, s.StoredSlices,
			s.Slices, s.Complete, s.ETag, s.Tags, s.Hits, s.TTL > 50)
	}
	want := map[string]string{
		"accept-encoding: br,gzip cookie: (none)": `true 200 5 1 1 true"1"[red blue g] 1 true`,
		"accept-encoding: gzip cookie: (hidden)":  `false 200 5 1 1 true"1"[red blue g] 1 true`,
	}
	if fmt.Sprint(got) != fmt.Sprint(want) || e.Result != "hit" || asked.Load() != 2 {
		t.Errorf("%d requests to the backend, %s\n got %v\nwant %v", asked.Load(), e.Verdict, got, want)
	}
}

func TestTheStoredSlicesOfALargeFileAreCounted(t *testing.T) {
	const size = 3 << 20
	o := startFileServer(t, pattern(size), `"1"`)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	l.dial().getRange("0-99")
	all := (size + cachestore.SliceSize - 1) / cachestore.SliceSize
	var stored []api.CacheObject
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) { // the slice may still be arriving
		stored = l.explain("/", nil).Stored
		if len(stored) == 1 && stored[0].Length == size && stored[0].StoredBytes == cachestore.SliceSize &&
			stored[0].StoredSlices == 1 && stored[0].Slices == all {
			return
		}
	}
	t.Errorf("got %+v, want 1 of %d slices", stored, all)
}

func TestEachReasonHasAnExplanation(t *testing.T) {
	t.Parallel()
	for _, reason := range httpcache.Reasons() {
		if reason.Explain() == "" {
			t.Errorf("%s has no explanation", reason)
		}
	}
}

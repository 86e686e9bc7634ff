package proxy

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/l7"
)

func TestAPurgeOfTheOperatorRemovesStoredResponses(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nSurrogate-Key: red blue\r\n", "hello")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	for _, test := range []struct {
		purge   api.CachePurge
		removes bool
	}{
		{api.CachePurge{Tag: "blue"}, true},
		{api.CachePurge{Tag: "green"}, false},
		{api.CachePurge{URL: "HTTP://A.example:80/a"}, true},
		{api.CachePurge{URL: "http://a.example/"}, false},
		{api.CachePurge{Prefix: "http://a.example"}, true},
		{api.CachePurge{Host: "A.example"}, true},
		{api.CachePurge{Host: "b.example"}, false},
		{api.CachePurge{All: true}, true},
	} {
		c.get("/a").want(t, "200", "hello")
		before := asked.Load()
		if err := l.proxy.PurgeCache(t.Context(), test.purge); err != nil {
			t.Fatal(err)
		}
		c.get("/a").want(t, "200", "hello")
		if got := asked.Load() > before; got != test.removes {
			t.Errorf("%+v removes the response: %v, want %v", test.purge, got, test.removes)
		}
	}
	for _, wrong := range []api.CachePurge{{}, {Tag: "a", All: true}, {URL: "a.example/"}} {
		if l.proxy.PurgeCache(t.Context(), wrong) == nil {
			t.Errorf("%+v is accepted", wrong)
		}
	}
}

// The first response with Vary, and a public one to an identified user, are stored under another key
// than their fetch has claimed.
func TestAPurgeRemovesTheResponseOfAFetchInProgress(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ name, request, response string }{
		{"plain", "", ""},
		{"Vary", "", "Vary: Accept-Encoding\r\n"},
		{"Authorization", "Authorization: alice\r\n", ""},
	} {
		for _, by := range []string{"tag", "POST"} {
			t.Run(test.name+" by "+by, func(t *testing.T) {
				lines := "Cache-Control: public, max-age=60\r\nSurrogate-Key: news\r\n" + test.response
				asked, purged := make(chan bool, 1), make(chan bool)
				o := startOrigin(t, func(c *peer) {
					for head := c.request(); head != ""; head = c.request() {
						body := "new"
						if field(head, "x-first") != "" {
							asked <- true
							<-purged
							body = "old"
						}
						c.send(message("200 OK", lines, body))
					}
				})
				l := cached(t, labOptions{}, []string{"cache"}, o.addr)
				first := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nX-First: 1\r\n" + test.request + "\r\n")
				<-asked
				if by == "POST" {
					l.dial().send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response()
				} else if err := l.proxy.PurgeCache(t.Context(), api.CachePurge{Tag: "news"}); err != nil {
					t.Error(err)
				}
				close(purged)
				first.response().want(t, "200", "old")
				first.get("/").want(t, "200", "new")
				first.get("/").has(t, "cache-status", "edge; hit; ttl=60")
			})
		}
	}
}

// The list of the variants of a URL can be evicted before a variant.
func TestAVariantWithoutItsListIsReplaced(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\nVary: Accept-Encoding\r\n", "hello")
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/")
	runOnLoop(l, func() {
		th := l.proxy.server.Threads[0]
		cache := &cache.RouteCache{Store: l.proxy.cache.Memory.Store}
		cache.Forget(l.proxy.cache.Threads[th.Index],
			[]byte("http://a.example/"+l.proxy.cache.IndexOf(l.proxy.engine.View.Load().Snapshot).KeyEnds[0]),
			0, time.Time{}, httpcache.None)
	})
	c.get("/").has(t, "cache-status", "edge; fwd=uri-miss; ttl=60; stored")
	r := c.get("/")
	r.has(t, "cache-status", "edge; hit; ttl=60")
	r.has(t, "x-number", "2")
}

func TestAPurgeOfAHostOrAPrefixIncludesTheKeysThatFiltersMove(t *testing.T) {
	t.Parallel()
	o, asked := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	options := labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(nil), "moves": movesToInner}}
	c := startLab(t, options, smallCache+routed("match: { path: /old/ }, filters: [{moves: {}}, {cache: {}}]", o.addr))
	for purge, removes := range map[api.CachePurge]bool{
		{Host: "a.example"}:              true,
		{Prefix: "http://a.example"}:     true,
		{Prefix: "http://a.example/"}:    true,
		{Prefix: "http://a.example/ol"}:  true,
		{Prefix: "http://a.example/odd"}: false,
	} {
		c.dial().get("/old/a").want(t, "200", "hello")
		before := asked.Load()
		if err := c.proxy.PurgeCache(t.Context(), purge); err != nil {
			t.Fatal(err)
		}
		c.dial().get("/old/a")
		if asked.Load() > before != removes {
			t.Errorf("%+v removes the response: %v, want %v", purge, !removes, removes)
		}
	}
}

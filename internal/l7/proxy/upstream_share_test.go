package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

func TestOneClientCannotKeepAllPermitsOfABackend(t *testing.T) {
	t.Parallel()
	upload := "POST /slow HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.1\r\nContent-Length: 9\r\n\r\nx"
	for name, c := range map[string]struct{ limits, request string }{
		"stalled uploads": {"per_backend: 4, wait: 5s", upload},
		"slow responses":  {"requests: 4, wait: 2s", requestFor("192.0.2.1", "/slow")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != "" && !strings.Contains(head, "/slow"); head = c.request() {
					c.send(ok)
				}
				c.readAll()
			})
			l := startLab(t, labOptions{threads: 2}, "trusted: [127.0.0.1/32]\n"+poolWithLimits(c.limits, o.addr))
			l.letTimeFlow() // preemption runs on its own goroutine, which advance cannot wait for
			load := l.proxy.engine.View.Load().ByName["app"].Members[0].Load
			for range 12 {
				l.dial().send(c.request)
			}
			l.await(func() bool { return load.Active.Load()+load.Pending.Load() == 12 && load.Pending.Load() > 0 })
			l.dial().send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
		})
	}
}

func TestUnreadDownloadsThroughACacheLoseTheirPermits(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	piece := strings.Repeat("x", 1<<20)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != "" && !strings.Contains(head, "/large"); head = c.request() {
			c.send(ok)
		}
		c.send("HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 67108864\r\n\r\n")
		for range 64 {
			c.send(piece)
		}
	})
	document := strings.Replace(routeWithFilters([]string{"cache"}, o.addr), "app: { ",
		"app: { connections: { per_backend: 2, wait: 5s }, ", 1)
	l := startLab(t, labOptions{
		filters: map[string]l7.Filter{"cache": stock.Extend(l7.Filter{}, stock.Extras{Cache: &stock.CacheSettings{}})},
	}, "trusted: [127.0.0.1/32]\n"+document)
	for _, path := range []string{"/large1", "/large2"} {
		l.dial().send(requestFor("192.0.2.1", path)).head()
	}
	l.dial().send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
}

func TestAnUploadThatMakesProgressKeepsItsPermit(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const length = 100
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.HasPrefix(head, "POST") {
				c.body(length)
			}
			c.send(ok)
		}
	})
	l := startLab(t, labOptions{}, "trusted: [127.0.0.1/32]\n"+poolWithLimits("per_backend: 2, wait: 1m", o.addr))
	l.letTimeFlow() // preemption runs on its own goroutine, which advance cannot wait for
	upload := "POST / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.1\r\nContent-Length: 100\r\n\r\n"
	uploads := []*peer{l.dial().send(upload), l.dial().send(upload)}
	l.await(func() bool { return o.conns.Load() == 2 })
	waiter := l.dial().send(requestFor("192.0.2.2", "/"))
	for range length { // twice as long as a stalled upload keeps its place
		time.Sleep(20 * time.Millisecond)
		for _, c := range uploads {
			c.send("x")
		}
	}
	for _, c := range append(uploads, waiter) {
		c.response().want(t, "200", "ok")
	}
}

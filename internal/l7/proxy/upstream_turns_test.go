package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/connpool"
	"github.com/cirque-lb/lb/internal/l7/engine"
)

// requestFor returns the request of a client behind a trusted proxy.
func requestFor(client, path string) string {
	return "GET " + path + " HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: " + client + "\r\n\r\n"
}

func TestClientsTakeTurnsInTheQueueOfABackend(t *testing.T) {
	const greedy = 20
	asked, gate := make(chan string, greedy+1), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			asked <- head
			<-gate
			c.send(ok)
		}
	})
	l := startLab(t, labOptions{threads: 2}, "trusted: [127.0.0.1/32]\n"+poolWithLimits("requests: 1, wait: 5m", o.addr))
	pending := &l.proxy.engine.View.Load().ByName["app"].Members[0].Load.Pending
	for range greedy {
		l.dial().send(requestFor("192.0.2.1", "/greedy"))
	}
	l.await(func() bool { return pending.Load() == greedy-1 })
	l.dial().send(requestFor("192.0.2.2", "/other"))
	l.await(func() bool { return pending.Load() == greedy })
	defer close(gate)
	for before := 0; !strings.HasPrefix(<-asked, "GET /other"); before++ {
		if before > 5 {
			t.Fatal("the request waits for more than a few requests of the other client")
		}
		l.advance(connpool.OtherThreadDelay) // the advantage of the thread with the room
		gate <- true
	}
}

func TestOneClientCannotTakeAllCopiesOfAMirror(t *testing.T) {
	t.Parallel()
	app, shadow := startOrigin(t, respondWith(ok)), startOrigin(t, func(c *peer) { c.readAll() })
	l := startLab(t, labOptions{filters: mirrorFilters}, "trusted: [127.0.0.1/32]\n"+mirrorConfig(app.addr, shadow.addr))
	c := l.dial()
	for range engine.MaxCopies + 5 {
		c.send(requestFor("192.0.2.1", "/")).response().want(t, "200", "ok")
	}
	c.send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
	if n := l.proxy.server.Threads[0].Copies.Load(); n != engine.MaxCopies+1 {
		t.Errorf("%d copies are under way, want %d", n, engine.MaxCopies+1)
	}
}

package l7

import (
	"net/netip"
	"strings"
	"testing"
	"time"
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
	pending := &l.proxy.engine.view.Load().byName["app"].members[0].load.pending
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
		time.Sleep(otherThreadDelay) // the advantage of the thread with the room
		gate <- true
	}
}

func TestOneClientCannotUseUpTheRetriesOfOthers(t *testing.T) {
	var b retryBudget
	for range 1000 {
		b.request(0)
	}
	granted := map[int]int{}
	for i := range 2000 {
		host := max(0, i-999) // one client, then many
		if b.retry(0, netip.AddrFrom4([4]byte{10, 0, byte(host >> 8), byte(host)}), 0.2) {
			granted[min(host, 1)]++
		}
	}
	if granted[0] != 200 || granted[1] != 200 {
		t.Errorf("one client gets %d retries, and all others %d", granted[0], granted[1])
	}
}

func TestOneClientCannotTakeAllCopiesOfAMirror(t *testing.T) {
	app, shadow := startOrigin(t, respondWith(ok)), startOrigin(t, func(c *peer) { c.readAll() })
	l := startLab(t, labOptions{filters: mirrorFilters}, "trusted: [127.0.0.1/32]\n"+mirrorConfig(app.addr, shadow.addr))
	c := l.dial()
	for range maxCopies + 5 {
		c.send(requestFor("192.0.2.1", "/")).response().want(t, "200", "ok")
	}
	c.send(requestFor("192.0.2.2", "/")).response().want(t, "200", "ok")
	if n := l.proxy.server.threads[0].copies.Load(); n != maxCopies+1 {
		t.Errorf("%d copies are under way, want %d", n, maxCopies+1)
	}
}

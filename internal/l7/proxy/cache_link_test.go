package proxy

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// A POST removes the response that Alice's request revalidates, and another request stores a new one.
func TestAnotherFetchDoesNotSeparateARequestFromItsOwn(t *testing.T) {
	t.Parallel()
	began, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			switch field(head, "from") {
			case "":
				c.send(message("200 OK", "Cache-Control: public, no-cache\r\nETag: \"1\"\r\n", "for all"))
			case "alice":
				if field(head, "if-none-match") == "" || c.number > 1 {
					c.send(message("200 OK", "Cache-Control: private\r\n", "second fetch"))
					continue
				}
				close(began)
				<-release
				c.send(message("200 OK", "Cache-Control: private\r\n", "for alice"))
			}
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/").want(t, "200", "for all")
	alice := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nFrom: alice\r\n\r\n")
	<-began
	c.send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response()
	c.get("/").want(t, "200", "for all")
	c.get("/other").want(t, "200", "for all")
	close(release)
	alice.response().want(t, "200", "for alice")
}

// The thread of a waiting request has a slow fetch of the same key, whose response is not stored.
func TestARequestDoesNotWaitForAFetchThatHasLostItsKey(t *testing.T) {
	t.Parallel()
	memory, err := cachestore.Create(64 << 20)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	began, release := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			switch field(head, "from") {
			case "slow":
				c.SetDeadline(time.Time{}) // the end of this fetch would wake the request
				c.send("HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 9\r\n\r\nhalf")
				continue
			case "fetches":
				close(began)
				<-release
			}
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n", "for all"))
		}
	})
	a, b := cached(t, labOptions{cache: memory, threads: 1}, []string{"cache"}, o.addr), cached(t,
		labOptions{cache: memory}, []string{"cache"}, o.addr)
	slow := a.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nFrom: slow\r\n\r\n")
	defer slow.Close()
	slow.head()
	a.dial().get("/").want(t, "200", "for all") // the key may be stored again
	b.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nFrom: fetches\r\n\r\n")
	<-began
	waiting, count := a.dial().send(asking), &a.proxy.cache.Threads[0].Counts.Waiting
	if !poll.Until(patience, time.Millisecond, func() bool { return count.Load() == 1 }) {
		t.Error("the request does not wait")
	}
	close(release)
	if !poll.Until(patience/3, time.Millisecond, func() bool { return count.Load() == 0 }) { // before a timeout wakes it
		t.Fatal("the request still waits")
	}
	waiting.response().want(t, "200", "for all")
}

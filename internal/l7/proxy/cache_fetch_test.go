package proxy

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l7"
)

// stepped is a backend that sends each response in steps of the test: a head and pieces of
// the body, each when the test allows it.
type stepped struct {
	*origin
	requests chan string // heads
	say      chan string // "": close the connection
}

func startStepped(t testing.TB) *stepped {
	s := &stepped{requests: make(chan string, 1000), say: make(chan string)}
	s.origin = startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			s.requests <- head
			for text := range s.say {
				if text == "" {
					return
				}
				c.send(text)
				if strings.HasSuffix(text, "end") {
					break
				}
			}
		}
	})
	t.Cleanup(func() { close(s.say) })
	return s
}

// waiting waits until n requests are in progress.
func (l *lab) waiting(n int) {
	l.t.Helper()
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.Stats().Requests == n }) {
		l.t.Fatalf("%d requests, want %d", l.proxy.Stats().Requests, n)
	}
}

// waitingInCache returns the number of requests that wait for a fetch.
func (l *lab) waitingInCache() (n float64) {
	for _, x := range l.proxy.Stats().Samples {
		if x.Name == "lbd_cache_waiting_requests" {
			n += x.Value
		}
	}
	return n
}

const asking = "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n"

// All clients that request an object while it is fetched get its bytes as they arrive.
func TestOneFetchServesAllClientsWhileItRuns(t *testing.T) {
	t.Parallel()
	for _, threads := range []int{1, 3} {
		t.Run(fmt.Sprint(threads, " threads"), func(t *testing.T) {
			o := startStepped(t)
			l := cached(t, labOptions{threads: threads}, []string{"cache"}, o.addr)
			var clients []*peer
			for range 20 {
				clients = append(clients, l.dial().send(asking))
			}
			<-o.requests
			l.waiting(21) // with the fetch
			o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 9\r\n\r\n"
			for i, c := range clients {
				if head := c.head(); !strings.HasPrefix(head, "HTTP/1.1 200") {
					t.Fatalf("client %d got %q", i, head)
				}
			}
			late := l.dial().send(asking)
			late.head()
			for _, piece := range []string{"ab", "cd", "ef"} {
				o.say <- piece
				for i, c := range append(clients, late) {
					if got := c.body(2); got != piece {
						t.Fatalf("client %d got %q, want %q", i, got, piece)
					}
				}
			}
			o.say <- "end"
			for _, c := range clients {
				if got := c.body(3); got != "end" {
					t.Errorf("got %q at the end", got)
				}
			}
			if n := len(o.requests); n != 0 {
				t.Errorf("%d more requests", n)
			}
		})
	}
}

// Requests that wait for a response that may not be stored go to the backend at once, all
// at the same time.
func TestAnUncacheableResponseReleasesTheRequestsThatWait(t *testing.T) {
	t.Parallel()
	const clients = 10
	first, all := make(chan bool), make(chan bool)
	var mu sync.Mutex
	n := 0
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			mu.Lock()
			n++
			me := n
			if n == clients {
				close(all)
			}
			mu.Unlock()
			if me == 1 {
				<-first
			} else {
				<-all // only if the others arrive together
			}
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 2\r\n\r\n%02d", me))
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	var peers []*peer
	for range clients {
		peers = append(peers, l.dial().send(asking))
	}
	l.waiting(clients + 1)
	close(first)
	bodies := map[string]bool{}
	for _, c := range peers {
		bodies[c.response().body] = true
	}
	if len(bodies) != clients {
		t.Errorf("the clients got %d different responses, want %d: %v", len(bodies), clients, bodies)
	}
	r := peers[0].get("/")
	r.want(t, "200", fmt.Sprint(clients+1))
	r.has(t, "cache-status", "edge; fwd=bypass; detail=uncacheable_before")
}

// The backend responds with errors for longer than the stale response may replace them.
// Then no request waits for the error of another one.
func TestAnErrorOfARefreshReleasesTheRequestsThatWait(t *testing.T) {
	const clients = 8
	first, all := make(chan bool), make(chan bool)
	var n atomic.Int64
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			switch me := n.Add(1); me {
			case 1:
				c.send(message("200 OK", "Cache-Control: max-age=1, stale-if-error=0\r\nAge: 5\r\n", "old"))
				continue
			case 2:
				<-first
			case clients + 1:
				close(all)
			default:
				select {
				case <-all: // the others arrived as well
				case <-time.After(patience):
					return
				}
			}
			c.send(message("503 Service Unavailable", "", "down"))
		}
	})
	l := cached(t, labOptions{threads: 3}, []string{"cache"}, o.addr)
	l.dial().get("/").want(t, "200", "old")
	var peers []*peer
	for range clients {
		peers = append(peers, l.dial().send(asking))
	}
	l.waiting(clients + 1)
	close(first)
	for _, c := range peers {
		c.response().want(t, "503", "down")
	}
}

// The client that caused the fetch goes away, before the head or in the body. The others
// get everything.
func TestTheFirstClientMayGoAway(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the head", "in the body"} {
		t.Run(when, func(t *testing.T) {
			o := startStepped(t)
			l := cached(t, labOptions{}, []string{"cache"}, o.addr)
			first := l.dial().send(asking)
			<-o.requests
			second := l.dial().send(asking)
			l.waiting(3)
			if when == "before the head" {
				first.Reset()
				l.waiting(2)
			}
			o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 6\r\n\r\nabc"
			second.head()
			if second.body(3) != "abc" {
				t.Fatal("no body")
			}
			if when != "before the head" {
				first.Reset()
				l.waiting(2)
			}
			o.say <- "end"
			if got := second.body(3); got != "end" {
				t.Errorf("got %q", got)
			}
			l.dial().get("/").want(t, "200", "abcend")
			if n := len(o.requests); n != 0 {
				t.Errorf("%d more requests", n)
			}
		})
	}
}

// A fetch without a client goes on only if its response is stored.
func TestAResponseThatIsNotStoredEndsWithItsClient(t *testing.T) {
	t.Parallel()
	ended := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 1000000\r\n\r\nabc")
		ended <- c.readAll()
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial().send(asking)
	c.head()
	c.body(3)
	c.Reset()
	<-ended
	l.waiting(0)
}

// A client that reads slowly holds up neither the fetch nor the others.
func TestASlowFirstClientDelaysNoOtherClient(t *testing.T) {
	t.Parallel()
	body := pattern(6 << 20)
	o, asked := numbered(t, "Cache-Control: max-age=60\r\n", body)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	slow := l.dial().send(asking)
	slow.head()
	l.dial().get("/").want(t, "200", body)
	if got := slow.body(len(body)); got != body {
		t.Errorf("the slow client got %s", shorten(got))
	}
	if asked.Load() != 1 {
		t.Errorf("the backend got %d requests, want 1", asked.Load())
	}
}

// A response that ends early must not look complete to any client, nor be stored.
func TestABrokenFetchBreaksTheResponsesOfAll(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	clients := []*peer{l.dial().send(asking), l.dial().send(asking)}
	<-o.requests
	l.waiting(3)
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 8\r\n\r\nabc"
	for _, c := range clients {
		c.head()
		c.body(3)
	}
	o.say <- ""
	<-o.requests // for a copy
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 8\r\n\r\nab"
	o.say <- ""
	for _, c := range clients {
		c.wantClosed(t)
	}
	c := l.dial().send(asking)
	<-o.requests
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 3\r\n\r\nend"
	c.response().want(t, "200", "end")
}

// After a failed fetch one of the requests that waited tries again. If that fails as well,
// all get the error.
func TestAFailedFetchIsTriedOnceMore(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	var clients []*peer
	for range 5 {
		clients = append(clients, l.dial().send(asking))
	}
	l.waiting(6)
	for range 2 {
		<-o.requests
		o.say <- ""
	}
	failed := 0
	for _, c := range clients {
		r := c.response()
		if r.status != "HTTP/1.1 502 Bad Gateway" || !strings.Contains(r.body, "upstream_reset") {
			t.Errorf("got %s %s", r.status, r.body)
		}
		failed++
	}
	if len(o.requests) != 0 || failed != 5 {
		t.Errorf("%d more requests", len(o.requests))
	}
}

func TestARequestWaitsNoLongerThanForABackend(t *testing.T) {
	o := startOrigin(t, func(c *peer) { io.Copy(io.Discard, c.Conn) })
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(nil)}},
		"cache: { memory: 64MiB }\n"+routed("filters: [cache]", o.addr))
	clients := []*peer{l.dial().send(asking), l.dial().send(asking)}
	l.outlast(requestTimeout)
	for _, c := range clients {
		if r := c.response(); r.status != "HTTP/1.1 504 Gateway Timeout" {
			t.Errorf("got %s", r.status)
		}
	}
}

// A fetch goes on without its client, but not for a body without an end.
func TestAnEndlessResponseEndsWithItsClients(t *testing.T) {
	ended := make(chan bool, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n")
		for err := error(nil); err == nil; time.Sleep(time.Millisecond) {
			_, err = io.WriteString(c.Conn, "1000\r\n"+strings.Repeat("x", 4096)+"\r\n")
		}
		ended <- true
	})
	l := cached(t, labOptions{
		filters: map[string]l7.Filter{"cache": cacheFilter(func(s *stock.CacheSettings) { s.MaxObject = 64 << 10 })},
	}, []string{"cache"}, o.addr)
	c := l.dial().send(asking)
	c.head()
	c.Close()
	select {
	case <-ended:
	case <-time.After(patience):
		t.Error("the backend still sends")
	}
}

func TestTheNumberOfRequestsThatWaitForAResponseIsCounted(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{threads: 2}, []string{"cache"}, o.addr)
	clients := []*peer{l.dial().send(asking), l.dial().send(asking), l.dial().send(asking)}
	<-o.requests
	l.waiting(4)
	l.await(func() bool { return l.waitingInCache() == 3 }) // a request counts as active just before it begins to wait
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 6\r\n\r\nabc"
	for _, c := range clients {
		c.head()
	}
	if n := l.waitingInCache(); n != 0 {
		t.Errorf("%v requests wait after the head, want 0", n)
	}
	o.say <- "end"
	for _, c := range clients {
		c.body(6)
	}
	l.waiting(0)
	if n := l.waitingInCache(); n != 0 {
		t.Errorf("%v requests wait after the end, want 0", n)
	}
}

// The fetch of a body above the limit waits for its readers. It must find the first one also if the
// response gets another key because of Vary.
func TestTheFirstClientFollowsAFetchToTheKeyOfItsVariant(t *testing.T) {
	t.Parallel()
	o := startStepped(t)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial().send(asking)
	<-o.requests
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nVary: Accept-Encoding\r\nTransfer-Encoding: chunked\r\n\r\n"
	c.head()
	runOnLoop(l, func() {
		th := l.proxy.server.Threads[0]
		for key, w := range l.proxy.cache.Threads[th.Index].Flights {
			if w.Fetch == nil || len(w.Readers) != 1 {
				t.Errorf("the flight of %q has %d readers; it has a fetch: %v", key, len(w.Readers), w.Fetch != nil)
			}
		}
	})
}

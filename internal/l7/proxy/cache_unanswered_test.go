package proxy

import (
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestAPOSTWithoutAResponseInvalidatesItsURL(t *testing.T) {
	t.Parallel()
	for _, ends := range []string{"client", "backend"} {
		t.Run("the "+ends+" closes", func(t *testing.T) {
			executed, body := make(chan *peer, 1), make(chan string, 2)
			body <- "old"
			body <- "new"
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != ""; head = c.request() {
					if strings.HasPrefix(head, "POST") {
						executed <- c
					} else {
						c.send(message("200 OK", "Cache-Control: max-age=60\r\n", <-body))
					}
				}
			})
			l := cached(t, labOptions{}, []string{"cache"}, o.addr)
			c := l.dial()
			c.get("/").want(t, "200", "old")
			poster := l.dial().send(postTo("/"))
			map[string]*peer{"client": poster, "backend": <-executed}[ends].Close()
			if !poll.Until(patience, time.Millisecond, func() bool { return c.get("/").body == "new" }) {
				t.Error("the cache still serves the old response")
			}
		})
	}
}

func TestAPOSTThatReachesNoBackendLeavesThePageInTheCache(t *testing.T) {
	t.Parallel()
	w := startLateWriter(t)
	doc := routeWithFilters([]string{"cache"}, w.addr)
	l := startLab(t, labOptions{stock: true}, strings.Replace(doc, "app: {", "app: { connections: { requests: 1, wait: 1s },", 1))
	l.dial().get("/").want(t, "200", "0")
	l.dial().send(postTo("/other"))
	<-w.written
	c := l.dial().send(postTo("/"))
	l.await(func() bool { return l.queued() == 1 })
	l.outlast(time.Second)
	if head := c.head(); !strings.HasPrefix(head, "HTTP/1.1 503") {
		t.Fatalf("the POST got %q", head)
	}
	c = l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nCache-Control: only-if-cached\r\n\r\n")
	c.response().want(t, "200", "0")
}

// lateWriter is a backend with a page that may be cached for a day. It passes the connection of the first write to the
// test, and rejects further writes.
type lateWriter struct {
	*origin
	written  chan *peer
	version  atomic.Int64
	requests atomic.Int64 // GETs
}

func startLateWriter(t *testing.T) *lateWriter {
	w := &lateWriter{written: make(chan *peer, 1)}
	var writes atomic.Int64
	w.origin = startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			version := fmt.Sprint(w.version.Load())
			fields := fmt.Sprintf("Cache-Control: max-age=86400\r\nETag: %q\r\nX-Number: %d\r\n", version, w.requests.Load())
			switch {
			case strings.HasPrefix(head, "GET"):
				w.requests.Add(1)
				if field(head, "If-None-Match") == strconv.Quote(version) {
					c.send("HTTP/1.1 304 Not Modified\r\n" + fields + "\r\n")
				} else {
					c.send(message("200 OK", fields, version))
				}
			case writes.Add(1) == 1:
				w.written <- c
			default:
				c.send(message("409 Conflict", "", ""))
			}
		}
	})
	return w
}

// refill waits until the write has removed the first response from the cache, and the same version is stored again.
func refill(l *lab) {
	c := l.dial()
	l.await(func() bool { return field(c.get("/").head, "X-Number") != "0" })
}

func TestAWriteThatEndsAfterItsAttemptReachesTheCache(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(*lab, *lateWriter){
		"the client leaves": func(l *lab, w *lateWriter) {
			c := l.dial().send(postTo("/"))
			<-w.written
			c.Close()
		},
		"the client leaves during its upload": func(l *lab, w *lateWriter) {
			c := l.dial().send("PUT / HTTP/1.1\r\nHost: a.example\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n")
			l.await(func() bool { return l.member(0).Load.Active.Load() == 1 })
			l.advance(time.Millisecond)
			c.Close()
		},
		"the client resets its stream": func(l *lab, w *lateWriter) {
			r := l.raw()
			r.head(1, true, ":method", "POST", ":scheme", "http", ":authority", "a.example", ":path", "/")
			<-w.written
			r.fr.WriteRSTStream(1, http2.ErrCodeCancel)
		},
		"the attempt times out": func(l *lab, w *lateWriter) {
			l.dial().send(postTo("/"))
			<-w.written
			l.outlast(10 * time.Minute)
		},
		"the connection breaks": func(l *lab, w *lateWriter) {
			l.dial().send(postTo("/"))
			(<-w.written).Close()
		},
		"a retry is rejected": func(l *lab, w *lateWriter) {
			c := l.dial().send("DELETE / HTTP/1.1\r\nHost: a.example\r\n\r\n")
			(<-w.written).Close()
			c.response().want(l.t, "409", "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := startLateWriter(t)
			l := cached(t, labOptions{}, []string{"cache"}, w.addr)
			l.dial().get("/").want(t, "200", "0")
			interrupt(l, w)
			refill(l)
			w.version.Add(1)
			l.advance(11 * time.Minute) // the store dates the write by the real clock, which the timeout has outrun
			l.dial().get("/").want(t, "200", "1")
		})
	}
}

func TestAnUnansweredWriteCostsOnlyAFewRevalidations(t *testing.T) {
	t.Parallel()
	w := startLateWriter(t)
	l := cached(t, labOptions{}, []string{"cache"}, w.addr)
	l.dial().get("/").want(t, "200", "0")
	l.dial().send(postTo("/"))
	(<-w.written).Close()
	refill(l)
	for _, step := range []struct {
		after    time.Duration
		requests int64
	}{{0, 0}, {2 * time.Second, 1}, {20 * time.Minute, 1}, {time.Minute, 0}, {time.Hour, 1}, {10 * time.Hour, 0}} {
		before := w.requests.Load()
		l.advance(step.after)
		l.dial().get("/").want(t, "200", "0")
		if got := w.requests.Load() - before; got != step.requests {
			t.Errorf("after another %v, the backend got %d requests, want %d", step.after, got, step.requests)
		}
	}
}

func TestAShortenedLifetimeCoversAnOutageUntilASoftPurge(t *testing.T) {
	t.Parallel()
	var isDown atomic.Bool
	var requests atomic.Int64
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); strings.HasPrefix(head, "GET"); head = c.request() {
			if isDown.Load() {
				c.send(message("500 Internal Server Error", "", "down"))
			} else {
				fields := fmt.Sprintf("Cache-Control: max-age=86400, must-revalidate\r\nX-Number: %d\r\n", requests.Add(1)-1)
				c.send(message("200 OK", fields, "page"))
			}
		}
		c.Close()
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	l.dial().get("/").want(t, "200", "page")
	l.dial().send(postTo("/"))
	refill(l)
	isDown.Store(true)
	for range 2 { // a failed refresh stores the head again
		l.advance(10 * time.Minute)
		l.dial().get("/").want(t, "200", "page")
	}
	if err := l.proxy.PurgeCache(t.Context(), api.CachePurge{All: true, Soft: true}); err != nil {
		t.Fatal(err)
	}
	l.advance(10 * time.Minute)
	l.dial().get("/").want(t, "500", "down")
}

func TestALateWriteReachesTheCachesOfAllNodes(t *testing.T) {
	t.Parallel()
	w := startLateWriter(t)
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, w.addr)
	for _, l := range s.labs {
		l.dial().get("/").want(t, "200", "0")
	}
	s.labs[0].dial().send(postTo("/"))
	(<-w.written).Close()
	for _, l := range s.labs {
		refill(l)
	}
	w.version.Add(1)
	s.labs[0].advance(2 * time.Second)
	for _, l := range s.labs {
		l.dial().get("/").want(t, "200", "1")
	}
}

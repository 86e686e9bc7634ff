package proxy

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// Requests are much smaller than their responses. A client that pipelines thousands of
// requests gets the responses as fast as it reads them.
func TestPipelinedRequestsWaitForTheClientToRead(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const requests = 3000
	page := strings.Repeat("x", 8<<10)
	l := startLab(t, labOptions{},
		"listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { respond: { status: 200, body: "+page+" } }\n")
	c := l.dial()
	sent := make(chan bool)
	go func() {
		io.WriteString(c.Conn, strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n", requests))
		close(sent)
	}()
	<-sent // they fit into the buffers of the kernel and the proxy
	most := 0
	for i := range requests {
		if r := c.response(); r.body != page {
			t.Fatalf("response %d: %q %q", i, r.status, shorten(r.body))
		}
		if i%50 == 0 {
			runOnLoop(l, func() {
				if clients := &l.proxy.server.Threads[0].Clients; clients.Length > 0 {
					most = max(most, (*clients.At(0)).(*server.ServerH1).Transport.Buffered())
				}
			})
		}
	}
	if most > engine.HighWater+2*len(page) {
		t.Errorf("%d bytes waited for the client", most)
	}
}

// The bytes behind the first request of a connection must not be in the memory in which the
// next request is parsed.
func TestFirstRequestsOfAConnectionKeepTheirMemory(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, "listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { redirect: { scheme: https, host: b } }\n")
	l.dial().get("/"+strings.Repeat("x", 300)).want(t, "308", "") // leaves a buffer with room for all requests
	c := l.dial()
	all := ""
	for i := range 6 {
		all += fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: a\r\n\r\n", i)
	}
	c.send(all)
	for i := range 6 {
		if got, want := field(c.response().head, "location"), fmt.Sprintf("https://b/%d", i); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// The keep-alive timeout begins after the client has read the last response.
func TestSlowClientsGetTheWholeLastResponse(t *testing.T) {
	testenv.SkipIfShort(t)
	large := strings.Repeat("x", 9<<20)
	f := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Status: 200, Body: []byte(large)}, nil }}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, "127.0.0.1:1"))
	l.setTimeouts(server.ClientTimeouts{
		Head: patience, KeepAlive: 50 * time.Millisecond, Linger: 50 * time.Millisecond, Handshake: patience,
	})
	for name, ends := range map[string]bool{"kept alive": false, "ended by the client": true} {
		t.Run(name, func(t *testing.T) {
			c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			if ends {
				c.closeWrite()
			}
			c.r.Peek(1)
			l.advance(300 * time.Millisecond) // the client does not read
			c.response().want(t, "200", large)
		})
	}
}

func TestEmptyChunkedBodiesAreForwardedWithALength(t *testing.T) {
	t.Parallel()
	heads := make(chan string, 1)
	o := startOrigin(t, func(c *peer) { heads <- c.request(); c.send(ok) })
	l := startLab(t, labOptions{}, pool(o.addr))
	l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n").response().want(t, "200", "ok")
	if head := <-heads; field(head, "content-length") != "0" {
		t.Errorf("the backend got\n%s", head)
	}
}

func TestFiltersMayRejectResponsesWithTrailers(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{filters: map[string]l7.Filter{
		"outer": {ResponseBody: func(*l7.Session, []byte, bool) ([]byte, error) { return nil, io.ErrUnexpectedEOF }},
		"inner": {Request: func(*l7.Session) (*l7.Response, error) {
			return &l7.Response{Status: 200, Body: []byte("x"), Trailer: l7.Header{{Name: "x-a", Value: "1"}}}, nil
		}},
	}}, routeWithFilters([]string{"outer", "inner"}, "127.0.0.1:1"))
	for range 3 {
		l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").readAll()
	}
}

// A client that expects a 100 sends no body before it, so the timeout of the response
// applies.
func TestWaitingForA100UsesTheResponseTimeout(t *testing.T) {
	waited := make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		<-waited
		c.send("HTTP/1.1 100 Continue\r\n\r\n")
		c.body(2)
		c.send(ok)
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
	l.advance(requestTimeout - loop.Tick)
	close(waited)
	c.response().want(t, "100", "")
	c.send("hi").response().want(t, "200", "ok")
}

// Old clients send an empty line behind a body.
func TestEmptyLinesAreNotRequests(t *testing.T) {
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	c.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n\r\n").response().want(t, "200", "ok")
	l.expire(keepAliveTimeout, c)
	c.wantClosed(t)
}

func TestPipelinedRequestsBeforeAFINGetResponses(t *testing.T) {
	t.Parallel()
	page := strings.Repeat("x", 8<<10)
	l := startLab(t, labOptions{},
		"listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { respond: { status: 200, body: "+page+" } }\n")
	c, busy := dialSmall(l), make(chan bool)
	l.proxy.server.Threads[0].Loop.Post(func() { <-busy }) // so that it sees the requests and the FIN together
	c.send(strings.Repeat("GET / HTTP/1.1\r\nHost: a\r\n\r\n", 100)).closeWrite()
	close(busy)
	if n := strings.Count(c.readAll(), "HTTP/1.1 200"); n != 100 {
		t.Errorf("%d responses of 100, then a clean end", n)
	}
}

package l7

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/poison"
)

// Benchmarks measure the proxy without poison.
func init() {
	poisonRecycled = !slices.ContainsFunc(os.Args, func(arg string) bool { return strings.HasPrefix(arg, "-test.bench=") })
	poison.Enabled = poisonRecycled
}

func TestAFreeListRejectsAnObjectThatItHas(t *testing.T) {
	var list freelist[requestTrace, *requestTrace]
	o := list.get()
	if list.put(o); list.get() == o {
		t.Error("the list reused an object without a quarantine")
	}
	defer func() {
		if recover() == nil {
			t.Error("the list accepted an object twice")
		}
	}()
	list.put(o)
}

func TestTheMemoryOfAFinishedRequestIsPoisoned(t *testing.T) {
	var target string
	var buffer []byte
	keep := Filter{Request: func(s *Session) (*Response, error) { target = s.Request.Target; return &Response{Status: 204}, nil }}
	l := startLab(t, labOptions{filters: map[string]Filter{"keep": keep}}, routeWithFilters([]string{"keep"}, "127.0.0.1:1"))
	l.dial().get("/secret")
	runOnLoop(l, func() {
		loop := l.proxy.server.threads[0].loop
		buffer = loop.Append(nil, []byte("secret"))
		loop.Recycle(buffer)
		if got := target + " " + string(buffer); got != "!!!!!!! !!!!!!" {
			t.Errorf("got %q", got)
		}
	})
}

// The resets end the connection in the codec, which reports that to the owners of its streams.
func TestAClosedHTTP2ConnectionKeepsNoRecycledStream(t *testing.T) {
	arrived := make(chan string)
	o := startOrigin(t, func(c *peer) { arrived <- c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	l.raw().head(1, true, request("GET", "/")...)
	<-arrived
	runOnLoop(l, func() {
		st := l.proxy.server.threads[0].active[0].downstream.(*streamH2)
		for range 10_000 {
			st.countAsReset()
		}
		st.c.forceClose()
	})
	runOnLoop(l, func() {})
}

func TestAnExchangeOutlivesAPhaseOffTheLoop(t *testing.T) {
	for name, disturb := range map[string]func(*exchange){
		"its backend leaves the pool": func(x *exchange) { x.reselect(x.view) },
		"the proxy ends it":           func(x *exchange) { x.finish(errorFull()) },
	} {
		t.Run(name, func(t *testing.T) {
			arrived, entered, proceed := make(chan string, 1), make(chan *exchange), make(chan struct{})
			o := startOrigin(t, func(c *peer) { arrived <- c.request(); c.readAll() })
			slow := Filter{Blocking: true, RequestBody: func(s *Session, p []byte, _ bool) ([]byte, error) {
				entered <- exchangeOf(s)
				<-proceed
				return p, nil
			}}
			once := Filter{Pick: func(s *Session) (*Backend, error) {
				if s.Attempt > 1 {
					return nil, errorFull()
				}
				return nil, nil
			}}
			document := strings.Replace(routeWithFilters([]string{"slow", "once"}, o.addr), "app: { ", "app: { connections: { requests: 1, wait: 30s }, ", 1)
			l := startLab(t, labOptions{filters: map[string]Filter{"slow": slow, "once": once}}, document)
			l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			<-arrived
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx")
			x := <-entered
			runOnLoop(l, func() {
				serial := x.serial
				if disturb(x); x.serial != serial {
					t.Error("the exchange was recycled during its phase")
				}
			})
			close(proceed)
			if got := c.readAll(); strings.Contains(got, "<timeout>") {
				t.Errorf("the request did not end: %s", got)
			}
		})
	}
}

func TestAnEntryOfAWaitingHTTP2RequestEndsWithTheRequest(t *testing.T) {
	var th thread
	c := &clientH2{thread: &th}
	r := c.newRequest(new(exchange))
	r.enqueue()
	first := c.pending[0]
	r.detach()
	r.recycle()
	r.c = c
	if r.enqueue(); first.waits() || !c.pending[1].waits() {
		t.Error("the entry of a recycled request refers to its successor")
	}
}

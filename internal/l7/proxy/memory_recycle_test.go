package proxy

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/poison"
	"github.com/cirque-lb/lb/l7"
)

// Benchmarks measure the proxy without poison.
func init() {
	freelist.Poison = !slices.ContainsFunc(os.Args, func(arg string) bool { return strings.HasPrefix(arg, "-test.bench=") })
	poison.Enabled = freelist.Poison
}

func TestTheMemoryOfAFinishedRequestIsPoisoned(t *testing.T) {
	t.Parallel()
	var target string
	var buffer []byte
	keep := stock.Borrowing(l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		target = s.Request.Target
		return &l7.Response{Status: 204}, nil
	}})
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"keep": keep}}, routeWithFilters([]string{"keep"}, "127.0.0.1:1"))
	l.dial().get("/secret")
	runOnLoop(l, func() {
		loop := l.proxy.server.Threads[0].Loop
		buffer = loop.Append(nil, []byte("secret"))
		loop.Recycle(buffer)
		if got := target + " " + string(buffer); got != "!!!!!!! !!!!!!" {
			t.Errorf("got %q", got)
		}
	})
}

// The resets end the connection in the codec, which reports that to the owners of its streams.
func TestAClosedHTTP2ConnectionKeepsNoRecycledStream(t *testing.T) {
	t.Parallel()
	arrived := make(chan string)
	o := startOrigin(t, func(c *peer) { arrived <- c.request(); c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	l.raw().head(1, true, request("GET", "/")...)
	<-arrived
	runOnLoop(l, func() {
		st := l.proxy.server.Threads[0].Active[0].Downstream.(*server.StreamH2)
		for range 10_000 {
			st.CountAsReset()
		}
		st.Conn.ForceClose()
	})
	runOnLoop(l, func() {})
}

func TestAnExchangeOutlivesAPhaseOffTheLoop(t *testing.T) {
	t.Parallel()
	for name, disturb := range map[string]func(*engine.Exchange){
		"its backend leaves the pool": func(x *engine.Exchange) { x.Reselect() },
		"the proxy ends it":           func(x *engine.Exchange) { x.Finish(engine.ErrorFull()) },
	} {
		t.Run(name, func(t *testing.T) {
			arrived, entered, proceed := make(chan string, 1), make(chan bool), make(chan struct{})
			o := startOrigin(t, func(c *peer) { arrived <- c.request(); c.readAll() })
			slow := l7.Filter{Blocking: true, RequestBody: func(s *l7.Session, p []byte, _ bool) ([]byte, error) {
				entered <- true
				<-proceed
				return p, nil
			}}
			once := l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) {
				if s.Attempt > 1 {
					return nil, engine.ErrorFull()
				}
				return nil, nil
			}}
			document := strings.Replace(routeWithFilters([]string{"slow", "once"}, o.addr), "app: { ",
				"app: { connections: { requests: 1, wait: 30s }, ", 1)
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"slow": slow, "once": once}}, document)
			l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			<-arrived
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx")
			<-entered
			runOnLoop(l, func() {
				x := l.proxy.engine.Threads[0].Active[1]
				serial := x.Serial
				disturb(x)
				if x.Serial != serial {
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

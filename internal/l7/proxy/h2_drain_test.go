package proxy

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// tasks sends requests like concurrent tasks over one HTTP/2 connection: each task sends
// its next request shortly after its response has ended.
type tasks struct {
	*raw
	id   uint32          // next stream
	open map[string]bool // streams in progress
}

func (r *raw) tasks(n int) *tasks {
	k := &tasks{raw: r, id: 1, open: map[string]bool{}}
	k.send("/last") // keeps the connection busy
	for range n - 1 {
		k.send("/")
	}
	return k
}

func (k *tasks) send(path string) {
	k.open[fmt.Sprint(k.id)] = true
	k.head(k.id, true, request("GET", path)...)
	k.id += 2
}

// untilGoaway runs the tasks until GOAWAY arrives. After some requests it begins the drain.
// When the proxy withholds the ends of responses and has all requests, it calls finish. A
// PONG shows that the proxy has read everything that was sent before the PING.
func (k *tasks) untilGoaway(begin func(), withheld func() bool, finish func()) {
	ready, final := 0, false
	k.fr.WritePing(false, [8]byte{})
	for {
		switch f := k.next(); {
		case strings.HasPrefix(f, "GOAWAY") || f == "EOF":
			return
		case strings.HasSuffix(f, " end"):
			delete(k.open, strings.Fields(f)[1])
			ready++
		case f == "PONG":
			if final && ready == 0 {
				finish()
				continue
			}
			for ; ready > 0; ready-- {
				k.send("/")
			}
			if k.id > 100 && begin != nil {
				begin()
				begin = nil
			}
			final = withheld()
			time.Sleep(2 * time.Millisecond) // a PING costs the peer work, so their number is limited
			k.fr.WritePing(false, [8]byte{})
		}
	}
}

// withholdsEnds reports whether a client's connection withholds the ends of its responses.
func (l *lab) withholdsEnds() bool {
	result := make(chan bool)
	l.proxy.server.Threads[0].Loop.Post(func() {
		withheld := false
		l.proxy.server.Threads[0].Clients.Each(func(c server.ClientConn) {
			h, ok := c.(*server.ServerH2)
			withheld = withheld || ok && h.EndsHeldUntil > 0
		})
		result <- withheld
	})
	return <-result
}

// httpx loses the responses in progress when GOAWAY arrives, and its connection is never
// without one when many tasks share it.
func TestH2DrainWaitsForResponsesOfBusyClients(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, response := range map[string]string{
		"bodies":   "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
		"heads":    "HTTP/1.1 204 No Content\r\n\r\n",
		"trailers": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: x\r\n\r\n2\r\nok\r\n0\r\nx: y\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			last := make(chan struct{})
			finish := sync.OnceFunc(func() { close(last) })
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != ""; head = c.request() {
					if strings.HasPrefix(head, "GET /last ") {
						<-last
					}
					time.Sleep(time.Duration(10+10*c.number) * time.Millisecond)
					c.send(response)
				}
			})
			l := startLab(t, labOptions{}, pool(o.addr))
			l.letTimeFlow() // the proxy first waits for the client to pause
			k := l.raw().tasks(20)
			k.untilGoaway(func() {
				l.proxy.server.OnEachThread(func(th *server.Thread) {
					th.Drain(time.Second)
					th.BusyGrace, th.H2.Timeouts.EndDelay = 2*patience, patience // only the last response ends the wait
				})
			}, l.withholdsEnds, finish)
			finish() // if GOAWAY came too early
			if len(k.open) > 0 {
				t.Errorf("GOAWAY arrived with %d requests in progress", len(k.open))
			}
			k.c.Close()
		})
	}
}

// The fetch of Node.js fails its next request if GOAWAY directly follows a response.
func TestH2DrainSendsGoawayToNodeBeforeTheEndsOfResponses(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, test := range []struct {
		name, field, value string
		idle, silent       bool
	}{
		{name: "own language", field: "user-agent", value: "node"},
		{name: "axios", field: "user-agent", value: "axios/1.23.0"},
		{name: "got", field: "user-agent", value: "got (https://github.com/sindresorhus/got)"},
		{name: "own user agent", field: "accept-language", value: "*"},
		{name: "first request during the drain", field: "user-agent", value: "node", idle: true},
		{name: "no acknowledgement", field: "user-agent", value: "node", silent: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			draining := make(chan struct{})
			o := startOrigin(t, func(c *peer) {
				c.request()
				<-draining
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
			})
			l := startLab(t, labOptions{}, pool(o.addr))
			r := l.raw()
			defer r.c.Close()
			if !test.idle {
				r.head(1, true, request("GET", "/", test.field, test.value)...)
			}
			r.fr.WritePing(false, [8]byte{})
			r.want("PONG")
			l.proxy.server.OnEachThread(func(th *server.Thread) {
				th.Drain(8 * patience)
				th.IdleGrace = 2 * patience
			})
			l.withholdsEnds() // returns after the drain has begun
			close(draining)
			if test.idle {
				r.head(1, true, request("GET", "/", test.field, test.value)...)
			}
			if test.silent { // otherwise only the acknowledgement can end the wait
				l.letTimeFlow()
			}
			if got := r.goawayAndEnd(!test.silent); got != "GOAWAY end" {
				t.Errorf("got %q, want GOAWAY before the end of the response", got)
			}
		})
	}
}

// goawayAndEnd reads up to the end of a response, and returns the order of that end and the first
// GOAWAY. It can acknowledge the first PING, but only after the response has begun.
func (r *raw) goawayAndEnd(acknowledge bool) (order string) {
	var ping *[8]byte
	for begun := false; ; {
		switch f, _ := r.fr.ReadFrame(); f := f.(type) {
		case nil:
			return order + "EOF"
		case *http2.PingFrame:
			ping = new(f.Data)
		case *http2.MetaHeadersFrame:
			begun = true
		case *http2.GoAwayFrame:
			order = "GOAWAY "
		case *http2.DataFrame:
			if f.StreamEnded() {
				return order + "end"
			}
		}
		if acknowledge && begun && ping != nil {
			acknowledge = false
			r.fr.WritePing(true, *ping)
		}
	}
}

func TestAListenerCanSetTheOrderOfGoaway(t *testing.T) {
	t.Parallel()
	for order, c := range map[string]struct{ agent, want string }{"first": {"curl", "GOAWAY end"}, "last": {"node", "end"}} {
		t.Run(order, func(t *testing.T) {
			t.Parallel()
			draining := make(chan struct{})
			o := startOrigin(t, func(c *peer) {
				c.request()
				<-draining
				c.send(ok)
			})
			l := startLab(t, labOptions{}, listening("goaway: "+order, pool(o.addr)))
			r := l.raw()
			defer r.c.Close()
			r.head(1, true, request("GET", "/", "user-agent", c.agent)...)
			r.fr.WritePing(false, [8]byte{})
			r.want("PONG")
			l.proxy.server.OnEachThread(func(th *server.Thread) { th.Drain(8 * patience) })
			l.withholdsEnds() // returns after the drain has begun
			close(draining)
			if got := r.goawayAndEnd(true); got != c.want {
				t.Errorf("the client got %q, want %q", got, c.want)
			}
		})
	}
}

// skipTo reads up to a frame whose description begins with prefix.
func (r *raw) skipTo(t *testing.T, prefix string) {
	t.Helper()
	for f := r.next(); !strings.HasPrefix(f, prefix); f = r.next() {
		if f == "EOF" {
			t.Fatalf("the connection ended without %s", prefix)
		}
	}
}

func TestANodeDrainSendsGoawayAndThenResetsWhatIsLeft(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n"))
	l := startLab(t, labOptions{}, pool(o.addr))
	idle, streaming := l.raw(), l.raw()
	idle.fr.WritePing(false, [8]byte{})
	idle.want("PONG")
	streaming.head(1, true, request("GET", "/")...)
	streaming.skipTo(t, "DATA 1")

	l.proxy.SetState(state.State{Draining: true})
	l.finishTurn()
	l.outlast(l.proxy.engine.View.Load().Config.Drain.Timeout / 2)
	idle.skipTo(t, "GOAWAY")
	streaming.skipTo(t, "GOAWAY")

	l.proxy.SetState(state.State{Draining: true, Cut: true})
	streaming.skipTo(t, "RST 1 INTERNAL_ERROR")
	l.finishTurn()
	l.outlast(time.Second)
	l.waitForNoClients()
}

func TestH2DrainSendsGoawayAtOnceIfAFolderFails(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, "listeners: { web: { bind: '127.0.0.1:1' } }\nroutes: [files: "+t.TempDir()+"/missing]")
	r := l.raw()
	defer r.c.Close()
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG")
	l.proxy.server.OnEachThread(func(th *server.Thread) {
		th.Drain(8 * patience)
		th.IdleGrace = 2 * patience
	})
	l.withholdsEnds() // returns after the drain has begun
	r.head(1, true, request("GET", "/")...)
	if got := r.goawayAndEnd(false); got != "GOAWAY end" {
		t.Errorf("got %q, want GOAWAY before the end of the response", got)
	}
}

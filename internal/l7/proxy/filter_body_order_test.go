package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// await waits until the trace contains all of these calls.
func (tr *trace) await(t testing.TB, want ...string) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; {
		missing := ""
		for _, w := range want {
			if !strings.Contains(tr.String(), w) {
				missing = w
			}
		}
		if missing == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("waited for %s; the trace is\n%s", missing, tr)
		}
	}
}

// phases returns the calls of these phases.
func (tr *trace) phases(phases ...string) string {
	var kept []string
	for _, call := range strings.Fields(tr.String()) {
		for _, p := range phases {
			if strings.Contains(call, "."+p) {
				kept = append(kept, call)
				break
			}
		}
	}
	return strings.Join(kept, " ")
}

// blockingFilters has sets of blocking filters in a chain of a, b and c.
var blockingFilters = map[string]string{
	"no blocking filter": "", "all filters block": "abc", "the middle filter blocks": "b", "the outer filters block": "ac",
}

// tracedChain returns three filters that record their calls.
func tracedChain(tr *trace, blocking string, change func(map[string]l7.Filter)) map[string]l7.Filter {
	filters := map[string]l7.Filter{}
	for _, name := range []string{"a", "b", "c"} {
		filters[name] = tr.filter(name)
	}
	if change != nil {
		change(filters)
	}
	for name, f := range filters {
		f.Blocking = strings.Contains(blocking, name)
		filters[name] = f
	}
	return filters
}

// Every piece of a body passes all filters before the next piece reaches the first one:
// first to last for requests, last to first for responses.
func TestEachPieceOfABodyPassesTheFiltersInOrder(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, blocking := range blockingFilters {
		t.Run(name, func(t *testing.T) {
			tr, next := new(trace), make(chan string)
			o := startOrigin(t, func(c *peer) {
				c.request()
				c.chunks()
				c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
				for piece := range next {
					c.send(piece)
				}
			})
			t.Cleanup(func() { close(next) })
			l := startLab(t, labOptions{filters: tracedChain(tr, blocking, nil)}, routeWithFilters([]string{"a", "b", "c"}, o.addr))
			l.letTimeFlow() // the response head waits briefly for the body
			c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
			for _, piece := range []string{"1\r\n1\r\n", "1\r\n2\r\n"} {
				c.send(piece)
				tr.await(t, "c.RequestBody("+piece[3:4]+",false)")
				runOnLoop(l, func() {}) // the phases off the loop have returned
			}
			c.send("0\r\nX-Trailer: 1\r\n\r\n")
			tr.await(t, "a.Response")
			runOnLoop(l, func() {})
			for _, piece := range []string{"1\r\n3\r\n", "1\r\n4\r\n"} {
				next <- piece
				tr.await(t, "a.ResponseBody("+piece[3:4]+",false)")
				runOnLoop(l, func() {})
			}
			next <- "0\r\nX-Trailer: 2\r\n\r\n"
			r := c.response()
			r.want(t, "200", "34")
			if field(r.trailer, "x-trailer") != "2" {
				t.Errorf("got trailers %q", r.trailer)
			}
			want := "a.RequestBody(1,false) b.RequestBody(1,false) c.RequestBody(1,false) " +
				"a.RequestBody(2,false) b.RequestBody(2,false) c.RequestBody(2,false) " +
				"a.RequestBody(,true) b.RequestBody(,true) c.RequestBody(,true) " +
				"c.ResponseBody(3,false) b.ResponseBody(3,false) a.ResponseBody(3,false) " +
				"c.ResponseBody(4,false) b.ResponseBody(4,false) a.ResponseBody(4,false) " +
				"c.ResponseBody(,true) b.ResponseBody(,true) a.ResponseBody(,true)"
			if got := tr.phases("RequestBody", "ResponseBody"); got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}

// Pick and Upstream run for each attempt, and all other phases once. The retry sends the
// body that the filters returned.
func TestARetryRunsOnlyThePhasesOfAnAttempt(t *testing.T) {
	t.Parallel()
	for name, blocking := range blockingFilters {
		t.Run(name, func(t *testing.T) {
			tr, bodies := new(trace), make(chan string, 3)
			o := startOrigin(t, func(c *peer) {
				for c.request() != "" {
					body, _ := c.chunks()
					bodies <- body
					if c.number == 1 && len(bodies) > 1 {
						return // the reused connection fails
					}
					c.send(ok)
				}
			})
			filters := tracedChain(tr, blocking, func(fs map[string]l7.Filter) {
				for name, f := range fs {
					f.Retry = func(*l7.Session, error) bool { tr.add("%s.Retry", name); return true }
					f.RequestBody = func(_ *l7.Session, p []byte, end bool) ([]byte, error) {
						tr.add("%s.RequestBody", name)
						return append([]byte(name), p...), nil
					}
					fs[name] = f
				}
			})
			l := startLab(t, labOptions{filters: filters}, routeWithFilters([]string{"a", "b", "c"}, o.addr))
			c := l.dial()
			for range 2 {
				c.send(strings.Replace(post, "POST", "PUT", 1)).response().want(t, "200", "ok")
			}
			for range 3 {
				if body := <-bodies; body != "cbahi" {
					t.Errorf("the backend got %q", body)
				}
			}
			tr.awaitLog(l)
			first := "a.Request b.Request c.Request a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Upstream "
			_, second, _ := strings.Cut(tr.phases("Request", "Pick", "Upstream", "Retry", "RequestBody"), " a.Request b.Request c.Request ")
			second = strings.ReplaceAll(strings.ReplaceAll(strings.ReplaceAll(second, "a.RequestBody ", ""), "b.RequestBody ", ""),
				"c.RequestBody ", "")
			want := "a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Upstream a.Retry b.Retry c.Retry a.Pick b.Pick c.Pick a.Upstream b.Upstream c.Upstream"
			if second != want ||
				!strings.HasPrefix(tr.phases("Request", "Pick", "Upstream"),
					strings.TrimSuffix(first, " ")[:len("a.Request b.Request c.Request")]) {
				t.Errorf("got  %s\nwant %s", second, want)
			}
			if n := strings.Count(tr.String(), "a.RequestBody"); n != 2 {
				t.Errorf("the filters saw %d bodies of 2 requests", n)
			}
		})
	}
}

// Interim responses and the bytes after a 101 reach no filter.
func TestInterimResponsesAndTheBytesOfTunnelsPassNoPhase(t *testing.T) {
	t.Parallel()
	for name, blocking := range blockingFilters {
		t.Run(name, func(t *testing.T) {
			tr := new(trace)
			o := startOrigin(t, func(c *peer) {
				head := c.request()
				c.send("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
				if field(head, "upgrade") == "" {
					c.send(ok)
					return
				}
				c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
				c.send(c.line() + "\n")
				c.readAll()
			})
			l := startLab(t, labOptions{filters: tracedChain(tr, blocking, nil)},
				listening("early_hints: all", routeWithFilters([]string{"a", "b", "c"}, o.addr)))
			c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			if r := c.response(); !strings.HasPrefix(r.status, "HTTP/1.1 103") {
				t.Errorf("got %q", r.status)
			}
			c.response().want(t, "200", "ok")
			if got := tr.awaitLog(l); strings.Count(got, "Response") != 6 { // three heads, three bodies
				t.Errorf("got %s", got)
			}

			tr.mu.Lock()
			tr.calls = nil
			tr.mu.Unlock()
			c = l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
			c.response()
			if r := c.response(); !strings.HasPrefix(r.status, "HTTP/1.1 101") {
				t.Fatalf("got %q", r.status)
			}
			if got := c.send("hello\n").line(); got != "hello" {
				t.Errorf("got %q", got)
			}
			c.Close()
			if got := tr.awaitLog(l); strings.Contains(got, "Body") || strings.Count(got, "Response") != 3 ||
				!strings.Contains(got, "a.Log") {
				t.Errorf("got %s", got)
			}
		})
	}
}

// Whatever client and backend do during a Blocking phase, each request is logged once and
// no state remains.
func TestBlockingPhasesLeaveNoStateAfterAbortedRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	tr, entered, release := new(trace), make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
			if c.number%2 == 0 {
				return // truncates the response
			}
			c.send("world")
		}
	})
	for _, phase := range []string{"Request", "Pick", "Upstream", "Response", "ResponseBody", "RequestBody", "Log"} {
		stop := func() { entered <- true; <-release }
		f := l7.Filter{Blocking: true, Log: func(*l7.Session, error) { tr.add("Log") }}
		switch phase {
		case "Request":
			f.Request = func(*l7.Session) (*l7.Response, error) { stop(); return nil, nil }
		case "Pick":
			f.Pick = func(*l7.Session) (*l7.Backend, error) { stop(); return nil, nil }
		case "Upstream":
			f.Upstream = func(*l7.Session, *l7.Request) error { stop(); return nil }
		case "Response":
			f.Response = func(*l7.Session, *l7.Response) error { stop(); return nil }
		case "ResponseBody":
			f.ResponseBody = func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { stop(); return p, nil }
		case "RequestBody":
			f.RequestBody = func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { stop(); return p, nil }
		case "Log":
			f.Log = func(*l7.Session, error) { tr.add("Log"); stop() }
		}
		for _, closes := range []bool{false, true} {
			t.Run(fmt.Sprint(phase, ", the client closes: ", closes), func(t *testing.T) {
				tr.mu.Lock()
				tr.calls = nil
				tr.mu.Unlock()
				l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, o.addr))
				l.letTimeFlow() // timeouts are among the random events
				for range 2 {   // a complete and a truncated response
					c := l.dial().send(post)
					<-entered
					if closes {
						c.Close()
					}
					release <- true
					for l.proxy.Stats().Requests > 0 || l.proxy.Stats().Connections > 0 && closes {
						select {
						case <-entered: // further pieces of a body
							release <- true
						default:
						}
					}
					c.Close()
				}
				if got := tr.awaitLog(l); got != "Log Log" {
					t.Errorf("got %s", got)
				}
				l.await(func() bool { return l.blockingPhases() == 0 })
			})
		}
	}
}

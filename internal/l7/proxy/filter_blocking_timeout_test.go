package proxy

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// blockingPhases returns how many phases count in the MaxBlocking of the routes' filters.
func (l *lab) blockingPhases() (n int) {
	for _, r := range l.proxy.engine.View.Load().Routes {
		for i := range r.Chain.Filters {
			if counter := r.Chain.Filters[i].BlockingPhases(); counter != nil {
				n += counter.Load()
			}
		}
	}
	return n
}

// chargedBytes returns the memory that a usage scan attributes to the requests of all clients.
func (l *lab) chargedBytes() (sum int64) {
	held := map[fairshare.Client]int64{}
	runOnLoop(l, func() { l.proxy.engine.Threads[0].AddRequestMemory(held) })
	for _, n := range held {
		sum += n
	}
	return sum
}

// inPhase returns a filter that calls do in one phase.
func inPhase(phase string, do func(*l7.Session)) l7.Filter {
	body := func(s *l7.Session, p []byte, _ bool) ([]byte, error) { do(s); return p, nil }
	return map[string]l7.Filter{
		"Request":      {Request: func(s *l7.Session) (*l7.Response, error) { do(s); return nil, nil }},
		"RequestBody":  {RequestBody: body},
		"Pick":         {Pick: func(s *l7.Session) (*l7.Backend, error) { do(s); return nil, nil }},
		"Upstream":     {Upstream: func(s *l7.Session, _ *l7.Request) error { do(s); return nil }},
		"Retry":        {Retry: func(s *l7.Session, _ error) bool { do(s); return true }},
		"Response":     {Response: func(s *l7.Session, _ *l7.Response) error { do(s); return nil }},
		"ResponseBody": {ResponseBody: body},
		"Fail":         {Fail: func(s *l7.Session, _ error) *l7.Response { do(s); return nil }},
	}[phase]
}

func TestATimeoutEndsARequestWhosePhaseHangs(t *testing.T) {
	t.Parallel()
	for _, phase := range []string{"Request", "RequestBody", "Pick", "Upstream", "Retry", "Response", "ResponseBody", "Fail"} {
		for _, key := range []string{"request", "total"} {
			t.Run(phase+" "+key, func(t *testing.T) {
				var note l7.Local[string]
				entered, released, logged := make(chan struct{}), make(chan struct{}), make(chan string, 2)
				hangs := inPhase(phase, func(s *l7.Session) {
					close(entered)
					useWholeSession(s)
					<-released
					s.Request.Target, *note.Of(s) = "/edited", "late"
				})
				hangs.Blocking = true
				hangs.Log = func(s *l7.Session, err error) { logged <- fmt.Sprint(s.Request.Target, " ", *note.Of(s), " ", err) }
				outer := inPhase("Response", func(s *l7.Session) { s.Response.Header.Set("X-Outer", "yes"); *note.Of(s) = "outer" })
				outer.Log = hangs.Log
				backends := []string{startOrigin(t, echo).addr}
				if phase == "Retry" || phase == "Fail" {
					hangUp := func(c *peer) { c.request(); c.Close() }
					backends = []string{startOrigin(t, hangUp).addr, startOrigin(t, hangUp).addr}
				}
				l := startLab(t, labOptions{filters: map[string]l7.Filter{"outer": outer, "hangs": hangs}},
					routed("filters: [outer, hangs], timeout: { "+key+": 5s }", backends...))
				c := l.dial().send("PUT / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\nab")
				l.await(func() bool { return isClosed(entered) })
				l.outlast(6 * time.Second)
				got := c.readAll()
				isRight := strings.HasPrefix(got, "HTTP/1.1 504") && strings.Contains(got, "X-Outer: yes")
				if phase == "ResponseBody" {
					isRight = !strings.Contains(got, "|ab")
				}
				if !isRight || strings.Contains(got, "<timeout>") {
					t.Errorf("the client got %q", got)
				}
				l.waiting(0)
				if len(logged) != 0 || l.blockingPhases() != 1 || l.active() != 0 {
					t.Errorf("%d Log phases have run, %d phases count, and %d attempts are active", len(logged), l.blockingPhases(), l.active())
				}
				close(released)
				l.await(func() bool { return l.blockingPhases() == 0 && len(logged) == 2 })
				want := fmt.Sprintf("the %s phase of filter hangs after 5s (timeout.%s)", phase, key)
				for range 2 {
					if got := <-logged; !strings.HasPrefix(got, "/ late ") || !strings.HasSuffix(got, want) {
						t.Errorf("a Log phase saw %q", got)
					}
				}
			})
		}
	}
}

func TestAPhaseForTheErrorResponseTimesOutToo(t *testing.T) {
	t.Parallel()
	released := make(chan struct{})
	hang := func(*l7.Session) { <-released }
	outer, inner := inPhase("Fail", hang), inPhase("Request", hang)
	outer.Blocking, inner.Blocking = true, true
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"outer": outer, "inner": inner}},
		routed("filters: [outer, inner], timeout: { total: 5s }", closedPort(t)))
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	for i := range 2 {
		l.await(func() bool { return l.blockingPhases() > i })
		l.finishTurn()
		l.outlast(5 * time.Second)
	}
	c.response().want(t, "504", "504 Gateway Timeout: filter_error\n")
	close(released)
	l.await(func() bool { return l.blockingPhases() == 0 })
}

func TestAnOverduePhaseKeepsItsPermitAndItsMemoryAcrossAReload(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	entered, released := make(chan bool), make(chan struct{})
	hangs, other := inPhase("Request", func(*l7.Session) { entered <- true; <-released }), inPhase("Request", func(*l7.Session) {})
	hangs.Blocking, hangs.MaxBlocking, hangs.ReadBody = true, 1, size
	other.Blocking, other.MaxBlocking = true, 1
	document := strings.Replace(routed("filters: [hangs: { version: 1 }], timeout: { total: 5s }", startOrigin(t, respondWith(ok)).addr),
		"routes:\n", "routes:\n  - { match: { path: /other }, filters: [other], pool: app }\n", 1)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"hangs": hangs, "other": other}}, document)
	c := l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, pattern(size)))
	<-entered
	if n := l.chargedBytes(); n < 2*size {
		t.Errorf("the body and its copy count as %d bytes", n)
	}
	l.outlast(5 * time.Second)
	c.response().want(t, "504", "504 Gateway Timeout: filter_error\n")
	l.reload(strings.Replace(document, "version: 1", "version: 2", 1))
	l.dial().get("/").want(t, "503", "503 Service Unavailable: overload\n")
	l.dial().get("/other").want(t, "200", "ok")
	if n := l.chargedBytes(); n < size {
		t.Errorf("the copy of the body counts as %d bytes", n)
	}
	close(released)
	l.await(func() bool { return l.blockingPhases() == 0 && l.chargedBytes() == 0 })
}

func TestGoexitInABlockingPhaseFailsItsRequest(t *testing.T) {
	t.Parallel()
	f := inPhase("Request", func(*l7.Session) { runtime.Goexit() })
	f.Blocking = true
	startLab(t, withF(f), routed("filters: [f]", closedPort(t))).dial().get("/").want(t, "500", "500 Internal Server Error: filter_error\n")
}

func TestFiltersOfOneNameHaveTheirOwnMaxBlocking(t *testing.T) {
	t.Parallel()
	entered, released := make(chan bool), make(chan struct{})
	defer close(released)
	f := inPhase("Request", func(s *l7.Session) {
		if s.Request.Path() == "/slow" {
			entered <- true
			<-released
		}
	})
	f.Blocking, f.MaxBlocking = true, 1
	const filters = "filters: [{ f: { db: a }, when: { path: /slow } }, { f: { db: b }, when: { path: /quick } }]"
	l := startLab(t, withF(f), routed(filters, startOrigin(t, respondWith(ok)).addr))
	l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-entered
	l.dial().get("/quick").want(t, "200", "ok")
}

func TestAListingNamesTheRequestWhosePhaseHangs(t *testing.T) {
	t.Parallel()
	held := holdPhase("Request")
	defer close(held.released)
	l := startLab(t, withF(held.filter()), routed("filters: [f]", closedPort(t)))
	l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-held.entered
	runOnLoop(l, func() {
		if r, state := l.proxy.engine.Threads[0].Active[0].Describe(); r.Path != "/slow" || state != "filter" {
			t.Errorf("the listing has %+v in the state %q", r, state)
		}
	})
}

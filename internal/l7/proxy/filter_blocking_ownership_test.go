package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// heldPhase holds a request in one phase of a Blocking filter.
type heldPhase struct {
	phase             string
	entered, released chan struct{} // closed when the phase has begun, and to end it
	logged            atomic.Int32
}

func holdPhase(phase string) *heldPhase {
	return &heldPhase{phase: phase, entered: make(chan struct{}), released: make(chan struct{})}
}

// filter returns a filter that blocks once in h.phase. It uses the session between two signals, so the race detector
// sees no order between that use and anything that the test makes the loop do.
func (h *heldPhase) filter() l7.Filter {
	var once sync.Once
	hold := func(s *l7.Session) { once.Do(func() { close(h.entered); useWholeSession(s); <-h.released }) }
	holdBody := func(s *l7.Session, p []byte, _ bool) ([]byte, error) { hold(s); return p, nil }
	f := l7.Filter{Blocking: true, Cacheable: true, Log: func(*l7.Session, error) { h.logged.Add(1) }}
	switch h.phase {
	case "Request":
		f.Request = func(s *l7.Session) (*l7.Response, error) { hold(s); return nil, nil }
	case "RequestBody":
		f.RequestBody = holdBody
	case "Upstream":
		f.Upstream = func(s *l7.Session, _ *l7.Request) error { hold(s); return nil }
	case "Response":
		f.Response = func(s *l7.Session, _ *l7.Response) error { hold(s); return nil }
	case "ResponseBody":
		f.ResponseBody = holdBody
	case "Log":
		f.Log = func(s *l7.Session, _ error) { hold(s); h.logged.Add(1) }
	}
	return f
}

// useWholeSession writes the request, the response and the trailers without changing them, and reads the rest.
// The test's clock, which Backends reads, synchronises with the loop. So the writes come both before and after it.
func useWholeSession(s *l7.Session) {
	rewriteMessages(s)
	s.Body()
	s.LogField("seen", fmt.Sprint(s.Backend != nil, s.Attempt, s.FromBackend(), s.Result().Status, s.TLS() != nil))
	for range s.Backends(s.Pool) {
	}
	s.ClientNetwork()
	s.PoolNamed("none")
	rewriteMessages(s)
}

func rewriteMessages(s *l7.Session) {
	rewrite(&s.Request)
	rewrite(s.Request)
	rewrite(&s.Response)
	rewrite(&s.Trailer)
	headers := []l7.Header{s.Request.Header, s.Trailer}
	if s.Response != nil {
		rewrite(s.Response)
		headers = append(headers, s.Response.Header, s.Response.Trailer)
	}
	for _, h := range headers {
		for i := range h {
			rewrite(&h[i])
		}
	}
}

// rewrite stores the value that p has already. The indirection keeps the compiler from dropping the store.
func rewrite[T any](p *T) { *p = *[]*T{new(*p)}[0] }

// blockedRequest is a request in a heldPhase, with its proxy, its client and its backend.
type blockedRequest struct {
	*labH3
	*heldPhase
	backend, document string

	proceed func() // lets the backend complete its responses
	hangUp  func() // closes the backend's connections
	leave   func() // cancels the request
	upload  *io.PipeWriter
}

// startBackend starts a backend that sends a part of each response at once: "nothing", "some" or "all".
func (b *blockedRequest) startBackend(t *testing.T, atOnce, source string) {
	proceeds := make(chan struct{})
	s := startDualBackend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/plain/first" {
			return
		}
		if r.Method == "POST" && r.ProtoMajor == 1 {
			w.Header().Set("Connection", "close") // so that net/http responds without waiting for the body
		}
		w.Header().Set("Cache-Control", "max-age=60")
		w.Header().Set("Trailer", "X-Sum")
		if strings.Contains(source, "accel_redirect") {
			w.Header().Set("X-Accel-Redirect", "/files/page")
		}
		if atOnce == "nothing" {
			<-proceeds
		}
		io.WriteString(w, "hello")
		if atOnce == "some" {
			w.(http.Flusher).Flush()
			<-proceeds
		}
		w.Header().Set("X-Sum", "7")
	})
	b.backend, b.proceed, b.hangUp = s.Listener.Addr().String(), sync.OnceFunc(func() { close(proceeds) }), s.CloseClientConnections
	atEnd(t, func() { b.proceed(); b.hangUp() }) // before the server closes, which waits for its handlers
}

// send starts a request, and returns a channel that is closed once the client is done with it.
func (b *blockedRequest) send(ctx context.Context, client *http.Client, path string, body io.Reader) <-chan struct{} {
	r, _ := http.NewRequestWithContext(ctx, "GET", "https://"+b.addr+path, body)
	if body != nil {
		r.Method = "POST"
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if res, err := client.Do(r); err == nil {
			io.Copy(io.Discard, res.Body)
			res.Body.Close()
		}
	}()
	return done
}

// requests returns the number of requests in progress.
func (b *blockedRequest) requests() (n int) {
	runOnLoop(b.lab, func() { n = len(b.proxy.engine.Threads[0].Active) })
	return n
}

// inspect makes the loop look at all of its requests, as it does for its sweeps, its limits and its operator.
func (b *blockedRequest) inspect() {
	b.advance(2 * time.Second)
	b.proxy.Stats()
	b.connections(stats.ConnectionQuery{Limit: 10})
	runOnLoop(b.lab, func() { b.proxy.engine.Threads[0].AddRequestMemory(map[fairshare.Client]int64{}) })
}

// blockedState says where a request is when its phase begins.
type blockedState struct {
	phase  string
	waits  string // for "room" at a full backend, for a "restart", or ""
	atOnce string // see blockedRequest.startBackend
}

// existsWith reports whether a request can get into the state with a variant of the configuration.
func (at blockedState) existsWith(variant string) bool {
	switch at.phase {
	case "Upstream":
		return variant != "cache"
	case "RequestBody": // a file ends the request before its body arrives
		return variant != "folder" && (variant != "redirect" || at.atOnce == "nothing")
	}
	return true
}

// block brings a request into the state. source is the rest of its route, and poolKeys are added to its pool.
func block(t *testing.T, at blockedState, protocol, source, poolKeys string) (_ *blockedRequest, done <-chan struct{}) {
	b := &blockedRequest{heldPhase: holdPhase(at.phase)}
	b.startBackend(t, at.atOnce, source)
	b.document = fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] } } }
routes: [{ match: { path: /plain/ }, pool: app }, { %s }]
pools: { app: { %s, connections: { requests: 1 }, check: { tcp: true, down: close }, backends: [%q] } }
`, source, poolKeys, b.backend)
	b.labH3 = startLabH3(t, labOptions{stock: true, filters: map[string]l7.Filter{"f": b.filter()}}, b.document)
	b.proxy.SetState(healthOf(terms.Up, b.backend))
	clients := b.clientsOfAllVersions()
	<-b.send(t.Context(), clients[protocol], "/plain/first", nil)
	b.await(func() bool { return b.requests() == 0 })
	switch at.waits {
	case "room":
		b.send(t.Context(), clients["h1"], "/plain/occupant", nil)
		b.await(func() bool { return b.active() == 1 })
	case "restart":
		b.proxy.SetState(healthOf(terms.Down, b.backend))
	}
	ctx, cancel := context.WithCancel(t.Context())
	body, upload := io.Pipe()
	b.upload, b.leave = upload, func() { cancel(); body.Close() }
	atEnd(t, b.leave)
	if at.phase != "RequestBody" {
		upload.Close()
		return b, b.send(ctx, clients[protocol], "/page", nil)
	}
	before := b.requests()
	done = b.send(ctx, clients[protocol], "/page", body)
	b.advanceUntil(time.Millisecond, func() bool { return b.requests() > before })
	b.finishTurn()
	go io.WriteString(upload, "hello")
	return b, done
}

var eventsDuringAPhase = []struct {
	name   string
	happen func(*blockedRequest)
}{
	{"the backend proceeds", func(b *blockedRequest) { b.proceed() }},
	{"the backend hangs up", func(b *blockedRequest) { b.hangUp() }},
	{"the upload ends", func(b *blockedRequest) { b.upload.Close() }},
	{"the client leaves", func(b *blockedRequest) { b.leave() }},
	{"timeouts expire", func(b *blockedRequest) { b.outlast(requestTimeout) }},
	{"the backend is up", func(b *blockedRequest) { b.proxy.SetState(healthOf(terms.Up, b.backend)) }},
	{"the backend is down", func(b *blockedRequest) { b.proxy.SetState(healthOf(terms.Down, b.backend)) }},
	{"the backend is disabled", func(b *blockedRequest) {
		b.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: b.backend}: {Disable: true}}})
	}},
	{"the backend is replaced", func(b *blockedRequest) {
		b.reload(strings.Replace(strings.Replace(b.document, b.backend, "127.0.0.1:1", 1), "https,", "https, http3: true,", 1))
	}},
	{"the client is banned", func(b *blockedRequest) { b.ban("127.0.0.0/8") }},
	{"the proxy drains", func(b *blockedRequest) { b.drainUntil(b.clock.Now().Add(time.Hour)) }},
}

// A Blocking phase owns its session, while the request's attempt goes on in the loop. The race detector finds any use
// of that session there. Without it, the test shows that every request still ends, and gives back what it holds.
func TestTheLoopLeavesTheSessionToABlockingPhase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/page", []byte(pattern(200_000)), 0o644); err != nil {
		t.Fatal(err)
	}
	const pool, cached = "filters: [f: {}], pool: app", "filters: [f: {}, cache: {}], pool: app"
	folder := "filters: [f: {}], files: " + strconv.Quote(dir)
	variants := []struct{ name, source, poolKeys string }{
		{"http1", pool, "protocol: http1"}, {"http2", pool, "protocol: http2"}, {"hash", pool, "balance: maglev, hash: { header: x-key }"},
		{"redirect", pool + ", accel_redirect: { prefix: /files/, folder: " + strconv.Quote(dir) + " }", "protocol: http2"},
		{"buffer", pool, "buffer: true"}, {"cache", cached, "protocol: http1"}, {"folder", folder, "protocol: http1"},
	}
	number := 0
	for _, at := range []blockedState{
		{"Request", "", "nothing"}, {"Upstream", "", "nothing"}, {"Log", "", "all"},
		{"RequestBody", "room", "nothing"}, {"RequestBody", "restart", "nothing"}, {"RequestBody", "", "nothing"}, {"RequestBody", "", "some"},
		{"Response", "", "some"}, {"Response", "", "all"}, {"ResponseBody", "", "some"}, {"ResponseBody", "", "all"},
	} {
		for _, event := range eventsDuringAPhase {
			for _, v := range variants {
				for _, protocol := range []string{"h1", "h2", "h3"} {
					number++
					if !at.existsWith(v.name) || number%testenv.Amount(1, 17) != 0 {
						continue
					}
					t.Run(fmt.Sprintf("%v, %s, %s to %s", at, event.name, protocol, v.name), func(t *testing.T) {
						t.Parallel()
						b, done := block(t, at, protocol, v.source, v.poolKeys)
						b.survive(done, event.happen)
					})
				}
			}
		}
	}
}

// survive lets an event happen during the phase, and then lets the request end.
func (b *blockedRequest) survive(done <-chan struct{}, event func(*blockedRequest)) {
	b.advanceUntil(time.Millisecond, func() bool { return isClosed(b.entered) })
	b.inspect()
	event(b)
	b.inspect()
	close(b.released)
	b.proceed()
	b.upload.Close()
	b.advanceUntil(100*time.Millisecond, func() bool { return b.requests() == 0 && b.blockingPhases() == 0 })
	b.leave()
	<-done
	if logged, active, queued := b.logged.Load(), b.active(), b.queued(); logged != 1 || active != 0 || queued != 0 {
		b.t.Errorf("the request was logged %d times; %d attempts are active, and %d are queued", logged, active, queued)
	}
}

// In these cases, the event is already on its way when the phase begins.
func TestAnUnusualRequestLeavesTheSessionToItsBlockingPhase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/index.html", []byte("ok"), 0o644); err != nil {
		t.Fatal(err)
	}
	responds := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) {
		return &l7.Response{Body: []byte("ok"), Trailer: l7.Header{{Name: "X-Sum", Value: "7"}}}, nil
	}}
	const get, upload = "GET / HTTP/1.1\r\nHost: a\r\n", "PUT / HTTP/1.1\r\nHost: a\r\n"
	backend := startOrigin(t, func(c *peer) { c.request(); c.body(100_000); c.send(ok) }).addr
	for _, c := range []struct{ name, phase, document, request, status string }{
		{"generated trailers", "ResponseBody", routed("filters: [f: {}, responds: {}]", backend), get + "\r\n", "200"},
		{"a malformed chunk", "RequestBody", routed("filters: [f: {}]", backend),
			upload + "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\nno number\r\n", "400"},
		{"a folder's index", "RequestBody", routed("filters: [f: {}], files: "+strconv.Quote(dir), backend),
			get + "Content-Length: 2\r\n\r\nok", ""},
		{"a buffered upload", "Response", withPoolKeys("buffer: true", routed("filters: [f: {}], retry: { status: 503 }", backend)),
			upload + "Content-Length: 100000\r\n\r\n" + pattern(100_000), "200"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := holdPhase(c.phase)
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": h.filter(), "responds": responds}}, c.document)
			client := l.dial().send(c.request)
			l.await(func() bool { return isClosed(h.entered) })
			l.advance(time.Second)
			close(h.released)
			if got := client.line(); !strings.HasPrefix(got, "HTTP/1.1 "+c.status) {
				t.Errorf("got %q, want a response with the status %q", got, c.status)
			}
		})
	}
}

// A cache that is short of memory asks who reads each response that it is still storing.
func TestTheCacheLeavesTheSessionToABlockingPhase(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	addr, accepted := startPassiveOrigin(t)
	h := holdPhase("Response")
	l := startLab(t, withF(h.filter()), routed("filters: [f: {}, cache: {}]", addr))
	l.proxy.cache.Memory.Pinned.Total.Add(1 << 20) // as if slow clients pinned more than half of the store
	client, body := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n"), pattern(size)
	backend, response := <-accepted, message("200 OK", "Cache-Control: max-age=60\r\n", body)
	backend.request()
	backend.send(response[:len(response)-size+1])
	l.await(func() bool { return isClosed(h.entered) })
	go backend.send(body[1:])
	l.advance(time.Second)
	close(h.released)
	client.response().want(t, "200", body)
}

// The trailers of a response that the cache relays are in the memory of its fetch, which ends before the phase does.
func TestRelayedTrailersSurviveABlockingPhase(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send("HTTP/1.1 200 OK\r\nCache-Control: private\r\nTransfer-Encoding: chunked\r\n\r\n" +
				"2\r\nok\r\n0\r\nX-User: " + field(head, "x-user") + "\r\n\r\n")
		}
	})
	const request = "GET %s HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nX-User: %s\r\n\r\n"
	for _, phase := range []string{"Response", "ResponseBody"} {
		h := holdPhase(phase)
		l := startLab(t, withF(h.filter()), strings.Replace(routed("filters: [f: {}, cache: {}]", o.addr),
			"routes:\n", "routes:\n  - { match: { path: /other }, pool: app }\n", 1))
		alice, bobby := l.dial().send(fmt.Sprintf(request, "/", "alice")), l.dial()
		l.await(func() bool { return isClosed(h.entered) })
		for range 8 { // in tests, the free lists delay the reuse of memory
			bobby.send(fmt.Sprintf(request, "/other", "bobby")).response().want(t, "200", "ok")
		}
		close(h.released)
		if got := alice.response().trailer; got != "X-User: alice" {
			t.Errorf("%s: Alice got the trailer %q", phase, got)
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

package proxy

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// bodyLab runs a proxy with one filter and these backends.
func bodyLab(t *testing.T, f l7.Filter, backends ...string) *lab {
	return startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, routeWithFilters([]string{"f"}, backends...))
}

// echoWholeBody responds with the body and its trailer X-Sum, after the end of the request.
func echoWholeBody(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	w.Header()["X-Seen"] = r.Header["X-Seen"]
	w.Header().Set("X-Sum", r.Trailer.Get("X-Sum"))
	w.Header().Set("X-Length", fmt.Sprint(r.ContentLength))
	w.Write(body)
}

// bodyFilter describes a filter of the model test.
type bodyFilter struct {
	Read, Max        int64
	Blocking, Change bool
}

func (m bodyFilter) build() l7.Filter {
	f := l7.Filter{ReadBody: m.Read, MaxBody: m.Max, Blocking: m.Blocking, Request: func(s *l7.Session) (*l7.Response, error) {
		if body, complete := s.Body(); m.Read > 0 {
			s.Request.Header.Add("x-seen", fmt.Sprint(len(body), bytes.Count(body, []byte("a")), complete))
		}
		return nil, nil
	}}
	if m.Change {
		f.RequestBody = func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return bytes.ToUpper(p), nil }
	}
	return f
}

// wantForBody returns what the filters see of a body, and what the backend gets.
func wantForBody(filters []bodyFilter, body string) (seen []string, forwarded string, tooLarge bool) {
	forwarded = body
	for _, m := range filters {
		if n := min(len(body), int(m.Read)); m.Read > 0 {
			seen = append(seen, fmt.Sprint(n, strings.Count(body[:n], "a"), n == len(body)))
		}
		if m.Change {
			forwarded = strings.ToUpper(body)
		}
		tooLarge = tooLarge || m.Max > 0 && len(body) > int(m.Max)
	}
	return seen, forwarded, tooLarge
}

// clientsOfAllVersions returns the clients h1, h2 and h3.
func (l *labH3) clientsOfAllVersions() map[string]*http.Client {
	clients := map[string]*http.Client{"h3": l.client()}
	for _, name := range []string{"h1", "h2"} {
		secure := l.tlsConfig()
		secure.NextProtos = nil
		tr := &http.Transport{TLSClientConfig: secure, ForceAttemptHTTP2: name == "h2"}
		atEnd(l.t, tr.CloseIdleConnections)
		clients[name] = &http.Client{Transport: tr, Timeout: patience}
	}
	return clients
}

func TestFiltersAndBackendGetTheBodyInAnyPiecesAndProtocol(t *testing.T) {
	t.Parallel()
	backend := startDualBackend(t, echoWholeBody).Listener.Addr().String()
	sizes := []int64{0, 1, 10, 70_000, 300_000}
	var kinds []bodyFilter
	filters := map[string]l7.Filter{}
	for _, read := range sizes {
		for i := range 12 {
			m := bodyFilter{Read: read, Max: []int64{0, 70_000, 300_010}[i/4], Blocking: i&1 != 0, Change: i&2 != 0}
			filters[fmt.Sprint("f", len(kinds))], kinds = m.build(), append(kinds, m)
		}
	}
	l := startLabH3(t, labOptions{filters: filters}, listenerTLS("", backend))
	clients := l.clientsOfAllVersions()
	rapid.Check(t, func(t *rapid.T) {
		var chain []bodyFilter
		var names []string
		for _, i := range rapid.SliceOfN(rapid.IntRange(0, len(kinds)-1), 1, 3).Draw(t, "filters") {
			chain, names = append(chain, kinds[i]), append(names, fmt.Sprint("f", i, ": {}"))
		}
		upstream := rapid.SampledFrom([]string{"http1", "http2"}).Draw(t, "upstream")
		l.configure(strings.NewReplacer("app: { ", "app: { protocol: "+upstream+", ",
			"pool: app", "pool: app, filters: ["+strings.Join(names, ", ")+"]",
			"https,", "https, http3: true,").Replace(listenerTLS("", backend)))
		var pieces []io.Reader
		body := ""
		for i, n := range rapid.SliceOfN(rapid.SampledFrom(sizes[1:]), 1, 3).Draw(t, "pieces") {
			piece := strings.Repeat("abc"[i:i+1], int(n))
			pieces, body = append(pieces, strings.NewReader(piece)), body+piece
		}
		seen, forwarded, tooLarge := wantForBody(chain, body)
		r, _ := http.NewRequest("POST", "https://"+l.addr, io.MultiReader(pieces...))
		framing := rapid.SampledFrom([]string{"length", "none", "trailer"}).Draw(t, "framing")
		protocol := rapid.SampledFrom([]string{"h1", "h2", "h3"}).Draw(t, "protocol")
		switch framing {
		case "length":
			r.ContentLength = int64(len(body))
		case "trailer":
			r.Trailer = http.Header{"X-Sum": {"7"}}
		}
		res, err := clients[protocol].Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		got, _ := io.ReadAll(res.Body)
		switch {
		case tooLarge != (res.StatusCode == 413):
			t.Fatalf("%+v: status %d for %d bytes", chain, res.StatusCode, len(body))
		case tooLarge:
		case string(got) != forwarded || !slices.Equal(res.Header["X-Seen"], seen) || res.Header.Get("X-Sum") != r.Trailer.Get("X-Sum"):
			t.Fatalf("%+v: the backend got %d of %d bytes, %v; want %q", chain, len(got), len(body), res.Header, seen)
		}
	})
}

func TestTheProxyRespondsToExpectOnlyIfItReadsTheBody(t *testing.T) {
	t.Parallel()
	heads := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		heads <- c.request() + "\n" + c.body(4)
		c.send(ok)
	})
	l := bodyLab(t, l7.Filter{ReadBody: 10, MaxBody: 10}, o.addr)
	const post = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\n"
	l.dial().send(post+"Content-Length: 11\r\n\r\n").response().want(t, "413", "413 Content Too Large: body_too_large\n")

	c := l.dial().send(post + "Transfer-Encoding: chunked\r\n\r\n")
	if head := c.head(); !strings.HasPrefix(head, "HTTP/1.1 100") {
		t.Fatalf("got %q, want a 100", head)
	}
	if n := l.count("lbd_upstream_connections_opened_total"); n != 0 {
		t.Errorf("%d connections to the backend before the body", n)
	}
	c.send("4\r\ndata\r\n0\r\n\r\n").response().want(t, "200", "ok")
	if got := <-heads; field(got, "expect") != "" || field(got, "content-length") != "4" || !strings.HasSuffix(got, "data") {
		t.Errorf("the backend got %q, want a length and no Expect", got)
	}
}

func TestABackendNeverGetsTheEndOfABodyThatIsTooLarge(t *testing.T) {
	t.Parallel()
	began, rest := make(chan bool, 1), make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		began <- c.request() != ""
		rest <- c.readAll()
	})
	c := bodyLab(t, l7.Filter{MaxBody: 5},
		o.addr).dial().send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n")
	<-began
	c.send("4\r\ncdef\r\n0\r\n\r\n").response().want(t, "413", "413 Content Too Large: body_too_large\n")
	if got := <-rest; strings.Contains(got, "c\r") || strings.Contains(got, "def") || strings.Contains(got, "0\r\n\r\n") {
		t.Errorf("the backend got %q", got)
	}
}

func TestABodyThatStopsBeforeTheBackendGetsA408(t *testing.T) {
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": {ReadBody: 10}}},
		routed("filters: [f: {}]", closedPort(t)))
	c := l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n")
	l.expire(idleTimeout, c)
	c.response().want(t, "408", "408 Request Timeout: client_timeout\n")
}

func TestRetriesAndMirrorsSendABodyThatAFilterHasRead(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int64
	failsOnce := func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if attempts.Add(1)%2 == 1 {
			w.WriteHeader(503)
		}
		fmt.Fprint(w, len(body))
	}
	copies := make(chan string, 1)
	shadow := startBackend(t, func(_ http.ResponseWriter, r *http.Request) { b, _ := io.ReadAll(r.Body); copies <- string(b) })
	f := l7.Filter{
		ReadBody: 1 << 20, Request: func(s *l7.Session) (*l7.Response, error) {
			stock.Of(s).Mirror(s.PoolNamed("shadow"))
			return nil, nil
		},
	}
	document := routed("retry: { status: 503 }, filters: [f: {}]", startBackend(t, failsOnce), startBackend(t, failsOnce))
	c := startLab(t, labOptions{filters: map[string]l7.Filter{"f": stock.Borrowing(f)}}, document+"  shadow: { backends: [\""+shadow+"\"] }\n").dial()
	for _, n := range []int{10 * engine.ReplayLimit, 3} {
		c.send(fmt.Sprintf("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", n, strings.Repeat("x", n)))
		c.response().want(t, "200", fmt.Sprint(n))
	}
	if got := <-copies; got != "xxx" {
		t.Errorf("the mirror got %q", shorten(got))
	}
}

func TestTunnelsAndGRPCStreamsPassTheLimitAndTheBuffer(t *testing.T) {
	t.Parallel()
	f := l7.Filter{MaxBody: 4, ReadBody: 4}
	tunnel := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").send(c.line() + "\n")
	})
	c := bodyLab(t, f, tunnel.addr).dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	c.head()
	if got := c.send("a long line\n").line(); got != "a long line" {
		t.Errorf("the tunnel returned %q", got)
	}

	greets := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("content-type", "application/grpc") // a 413 after this head is a status in the trailers
		w.(http.Flusher).Flush()
		echoWholeBody(w, r)
	}))
	greets.Config.Protocols = clearH2()
	greets.Start()
	t.Cleanup(greets.Close)
	document := routeWithFilters([]string{"f"}, greets.Listener.Addr().String())
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}}, withPoolKeys("protocol: grpc", document))
	body, more := io.Pipe()
	r, _ := http.NewRequest("POST", "http://"+l.addr+"/p.S/M", body)
	r.Header.Set("content-type", "application/grpc")
	res, err := l.h2c().Do(r) // returns before the first byte of the body
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	io.WriteString(more, "a long message")
	more.Close()
	if got, _ := io.ReadAll(res.Body); string(got) != "a long message" {
		t.Errorf("the stream returned %q", got)
	}

	l.configure(withPoolKeys("protocol: http2", document)) // the Content-Type alone lifts no limit
	res, _ = l.do(l.h2c(), "POST", "/", io.MultiReader(strings.NewReader("a long message")), "content-type", "application/grpc")
	if got := cmp.Or(res.Header.Get("grpc-status"), res.Trailer.Get("grpc-status")); got != "8" {
		t.Errorf("grpc-status %q, want RESOURCE_EXHAUSTED", got)
	}
}

func TestHeldBodiesCountInTheMemoryShareOfTheirClient(t *testing.T) {
	const size = 4 * memlimit.MinLargeClient
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": {ReadBody: 2 * size}}},
		bounded("memory: 1TiB", "filters: [f: {}]", startBackend(t, echoWholeBody)))
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	small := newPeer(t, conn).send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\no")
	l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size+1, strings.Repeat("x", size)))
	l.await(func() (read bool) {
		runOnLoop(l, func() {
			active := l.proxy.engine.Threads[0].Active
			read = len(active) == 2 && active[0].BytesIn+active[1].BytesIn == size+1
		})
		return read
	})
	m := &l.proxy.engine.Memory
	m.Limit.Store(1)
	l.await(func() bool { return l.proxy.server.Connections.Load() == 1 })
	m.Limit.Store(1 << 40)
	l.await(func() bool { return m.Level.Load() == memlimit.Normal })
	small.send("k").response().want(t, "200", "ok")
}

func TestABufferDoesNotStallAGRPCStreamToAnHTTP2Pool(t *testing.T) {
	t.Parallel()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		echoWholeBody(w, r)
	}))
	s.Config.Protocols = clearH2()
	s.Start()
	t.Cleanup(s.Close)
	checks := l7.Filter{ReadBody: 100, Request: func(s *l7.Session) (*l7.Response, error) {
		body, _ := s.Body()
		return nil, &l7.Error{Status: 403, Header: l7.Header{{Name: "x-seen", Value: string(body)}}}
	}}
	with := func(filter string) string {
		return withPoolKeys("protocol: http2, buffer: true", routeWithFilters([]string{filter}, s.Listener.Addr().String()))
	}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"limits": {MaxBody: 100}, "checks": checks}}, with("limits"))
	body, more := io.Pipe()
	defer more.Close()
	r, _ := http.NewRequest("POST", "http://"+l.addr+"/p.S/M", body)
	r.Header.Set("content-type", "application/grpc")
	res, err := l.h2c().Do(r) // returns before the first byte of the body
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	go func() { io.WriteString(more, "message"); more.Close() }()
	if got, _ := io.ReadAll(res.Body); string(got) != "message" {
		t.Errorf("the stream returned %q", got)
	}

	l.configure(with("checks")) // the Content-Type hides no body from a filter
	res, _ = l.do(l.h2c(), "POST", "/", io.MultiReader(strings.NewReader("attack")), "content-type", "application/grpc")
	if got := res.Header.Get("x-seen"); got != "attack" {
		t.Errorf("the filter saw %q", got)
	}
}

func TestAHeldBodyCountsWhileABlockingPhaseReadsIt(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	entered, leave := make(chan bool), make(chan bool)
	f := l7.Filter{ReadBody: size, Blocking: true, Request: func(*l7.Session) (*l7.Response, error) {
		entered <- true
		<-leave
		return &l7.Response{Status: 200, Body: []byte("ok")}, nil
	}}
	l := bodyLab(t, f, closedPort(t))
	c := l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, strings.Repeat("x", size)))
	<-entered
	held := map[fairshare.Client]int64{}
	runOnLoop(l, func() { l.proxy.engine.Threads[0].AddRequestMemory(held) })
	close(leave)
	if n := held[fairshare.Of(c.LocalAddr().(*net.TCPAddr).AddrPort())]; n < size {
		t.Errorf("the usage scan counts %d bytes for the client: %v", n, held)
	}
	c.response().want(t, "200", "ok")
}

func TestARejectedBodyIsNotHeldWhileTheClientIgnoresTheResponse(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	l := bodyLab(t, l7.Filter{ReadBody: 10, Request: func(*l7.Session) (*l7.Response, error) {
		return &l7.Response{Status: 200, Body: []byte(longPage)}, nil
	}}, closedPort(t))
	res, err := l.uploadH2()
	if err != nil {
		t.Fatal(err)
	}
	held := map[fairshare.Client]int64{}
	runOnLoop(l, func() { l.proxy.engine.Threads[0].AddRequestMemory(held) })
	if n := slices.Collect(maps.Values(held)); len(n) != 1 || n[0] > 2<<20 {
		t.Errorf("the requests occupy %d bytes", n)
	}
	l.wantLongBody(res.Body)
}

// QUERY is safe although it has a body (RFC 10008).
func TestAQueryIsRetriedWithItsBody(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int32
	failsOnce := func(w http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) == 1 {
			io.ReadAll(r.Body)
			panic(http.ErrAbortHandler)
		}
		echoWholeBody(w, r)
	}
	l := startLab(t, labOptions{}, pool(startBackend(t, failsOnce), startBackend(t, failsOnce)))
	l.dial().send("QUERY / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nq=1").response().want(t, "200", "q=1")
}

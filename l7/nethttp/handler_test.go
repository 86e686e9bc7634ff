package nethttp_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/leaks"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

const patience = time.Minute

var (
	client = &http.Client{Timeout: patience, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	logged logBuffer
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))
	leaks.Main(m)
}

type logBuffer struct {
	mu   sync.Mutex
	text string
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text += string(p)
	return len(p), nil
}

// expect waits for a text, and empties the buffer.
func (b *logBuffer) expect(t *testing.T, text string) {
	t.Helper()
	var all string
	for start := time.Now(); !strings.Contains(all, text); time.Sleep(time.Millisecond) {
		if time.Since(start) > patience/6 {
			t.Fatalf("the log lacks %q: %s", text, all)
		}
		b.mu.Lock()
		all, b.text = all+b.text, ""
		b.mu.Unlock()
	}
}

// start runs a proxy whose filters have the names f0, f1 and so on. Without a text, one route has them all.
func start(t *testing.T, text string, filters ...l7.Filter) *proxytest.Proxy {
	builders, names := maps.Clone(filter.All), []string{}
	for i, f := range filters {
		builders[fmt.Sprint("f", i)] = stock.Adapt(func(l7.Settings) (l7.Filter, error) { return f, nil })
		names = append(names, fmt.Sprintf("f%d: {}", i))
	}
	if text == "" {
		text = "routes: [ { filters: [ " + strings.Join(names, ", ") + " ] } ]"
	}
	p := proxytest.Start(t, builders, text)
	t.Cleanup(client.CloseIdleConnections)
	return p
}

func handle(h http.HandlerFunc) l7.Filter { return nethttp.Handler(h) }

// send makes a GET, or a POST if it has a body. fields are names and values. An aborted response has the status 0.
func send(url string, body io.Reader, fields ...string) (*http.Response, string) {
	r, _ := http.NewRequest("GET", url, body)
	if body != nil {
		r.Method = "POST"
	}
	for i := 0; i < len(fields); i += 2 {
		r.Header.Set(fields[i], fields[i+1])
	}
	res, err := client.Do(r)
	if err != nil {
		return new(http.Response), err.Error()
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		return new(http.Response), err.Error()
	}
	return res, string(text)
}

func dial(t *testing.T, p *proxytest.Proxy, request string) (net.Conn, *bufio.Reader) {
	c, err := net.Dial("tcp", p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	io.WriteString(c, request)
	return c, bufio.NewReader(c)
}

func readHead(t *testing.T, r *bufio.Reader) *http.Response {
	t.Helper()
	res, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %.200s, want %.200s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func receive[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(patience):
		t.Fatal("nothing has arrived")
	}
	return v
}

// withFilters runs a test with a handler alone, and behind a filter that suspends the request in every phase.
func withFilters(t *testing.T, h http.HandlerFunc, test func(*testing.T, *proxytest.Proxy)) {
	pass := func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }
	blocking := l7.Filter{
		Blocking: true, RequestBody: pass, ResponseBody: pass,
		Upstream: func(*l7.Session, *l7.Request) error { return nil },
		Response: func(*l7.Session, *l7.Response) error { return nil },
	}
	t.Run("alone", func(t *testing.T) { test(t, start(t, "", handle(h))) })
	t.Run("filtered", func(t *testing.T) { test(t, start(t, "", blocking, handle(h))) })
}

// onEachPath is like withFilters, and also runs the handler in the backend of a Proxy, over HTTP/1 and HTTP/2.
func onEachPath(t *testing.T, h http.HandlerFunc, test func(*testing.T, *proxytest.Proxy)) {
	withFilters(t, h, test)
	for _, protocol := range []string{"http1", "http2"} {
		t.Run(protocol, func(t *testing.T) {
			pool := fmt.Sprintf("backends: [%q], protocol: %s", start(t, "", handle(h)).Addr, protocol)
			test(t, startWithPool(t, pool, "", nethttp.Proxy("app")))
		})
	}
}

func TestAHandlerSeesTheClientAndNotWhatItClaims(t *testing.T) {
	withFilters(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, r.RemoteAddr, r.Host, r.Proto, r.URL, r.TLS)
	}, func(t *testing.T, p *proxytest.Proxy) {
		c, r := dial(t, p, "GET /a%20b?c HTTP/1.0\r\nHost: shop\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n")
		body, _ := io.ReadAll(readHead(t, r).Body)
		equal(t, string(body), fmt.Sprintln(c.LocalAddr(), "shop HTTP/1.0 /a%20b?c <nil>"))
	})
}

func TestAHandlerSeesTheTLSOfAnHTTP2Client(t *testing.T) {
	source := httptest.NewUnstartedServer(nil) // provides a certificate, and a client that trusts it
	source.EnableHTTP2 = true
	source.StartTLS()
	defer source.Close()
	p := start(t, `
listeners: { web: { bind: "127.0.0.1:443", protocol: https, tls: {}, filters: [ f0: {} ] } }
routes: [ { filters: [ f1: {} ] } ]`,
		stock.Extend(l7.Filter{}, stock.Extras{Certificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &source.TLS.Certificates[0], nil }}),
		handle(func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			fmt.Fprintln(w, r.Proto, r.TLS.NegotiatedProtocol, r.ContentLength, n, err)
		}))
	res, err := source.Client().Post("https://"+p.Addr, "", strings.NewReader(strings.Repeat("x", 3e6)))
	if err != nil {
		t.Fatal(err)
	}
	body, _ := io.ReadAll(res.Body)
	equal(t, string(body), "HTTP/2.0 h2 3000000 3000000 <nil>\n")
}

func TestBothBodiesStreamAndHaveTrailers(t *testing.T) {
	onEachPath(t, func(w http.ResponseWriter, r *http.Request) {
		for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			fmt.Fprintln(w, lines.Text())
			w.(http.Flusher).Flush()
		}
		w.Header().Set(http.TrailerPrefix+"X-Echo", r.Trailer.Get("X-Sum"))
	}, func(t *testing.T, p *proxytest.Proxy) {
		c, r := dial(t, p, "POST / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n0\n\r\n")
		res := readHead(t, r)
		lines := bufio.NewReader(res.Body)
		for i := range 5 {
			line, _ := lines.ReadString('\n')
			equal(t, line, fmt.Sprintln(i))
			fmt.Fprintf(c, "2\r\n%d\n\r\n", i+1)
		}
		io.WriteString(c, "0\r\nX-Sum: 15\r\n\r\n")
		rest, _ := io.ReadAll(lines)
		equal(t, string(rest)+res.Trailer.Get("X-Echo"), "5\n15")
	})
}

func TestAHandlerCanHijackAnUpgrade(t *testing.T) {
	onEachPath(t, func(w http.ResponseWriter, r *http.Request) {
		c, buffered, _ := w.(http.Hijacker).Hijack()
		defer c.Close()
		fmt.Fprintf(c, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
		line, _ := buffered.ReadString('\n')
		fmt.Fprint(c, line, r.Context().Err())
	}, func(t *testing.T, p *proxytest.Proxy) {
		c, r := dial(t, p, "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		equal(t, readHead(t, r).StatusCode, 101)
		io.WriteString(c, "ping\n")
		echo, _ := io.ReadAll(r)
		equal(t, string(echo), "ping\n<nil>")
	})
}

func TestTheContextEndsWhenTheClientLeaves(t *testing.T) {
	events := make(chan error)
	onEachPath(t, func(_ http.ResponseWriter, r *http.Request) {
		events <- r.Context().Err()
		<-r.Context().Done()
		events <- r.Context().Err()
	}, func(t *testing.T, p *proxytest.Proxy) {
		c, _ := dial(t, p, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nunread")
		equal(t, receive(t, events), nil)
		c.Close()
		equal(t, receive(t, events), context.Canceled)
	})
}

func TestAHandlerThatPanicsRunsOnce(t *testing.T) {
	var calls atomic.Int32
	withFilters(t, func(w http.ResponseWriter, r *http.Request) {
		calls.Add(1)
		if r.URL.Path == "/late" {
			w.Write(make([]byte, 4<<20))
		}
		if r.URL.Path != "/" {
			panic("out of cheese")
		}
	}, func(t *testing.T, p *proxytest.Proxy) {
		for path, status := range map[string]int{"/early": 500, "/late": 0} {
			send(p.URL, nil) // the proxy would repeat a GET that fails on a reused connection
			calls.Store(0)
			res, _ := send(p.URL+path, nil)
			equal(t, res.StatusCode, status)
			equal(t, calls.Load(), 1)
			logged.expect(t, "out of cheese")
		}
	})
}

func TestAnUnreadBodyDoesNotFailTheNextRequest(t *testing.T) {
	onEachPath(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }, func(t *testing.T, p *proxytest.Proxy) {
		for i := range 100 {
			_, body := send(p.URL, strings.NewReader(strings.Repeat("x", 1+i*20)))
			equal(t, body, "ok")
		}
	})
}

func TestOneHandlerServesManyRoutesAcrossReloads(t *testing.T) {
	const text = "routes: [ { match: { path: [/a, /%d] }, filters: [ cache: {}, f0: {} ] }, { filters: [ f0: {} ] } ]"
	f := handle(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.URL.Path) })
	f.Cacheable = true
	p := start(t, fmt.Sprintf(text, 0), f)
	for i := range 20 {
		var clients sync.WaitGroup
		for _, path := range []string{"/b", fmt.Sprint("/a/", i)} {
			clients.Go(func() {
				_, body := send(p.URL+path, nil)
				equal(t, body, path)
			})
		}
		p.Configure(fmt.Sprintf(text, i))
		clients.Wait()
	}
}

func TestAHandlerSeesThePathThatSelectedItsRoute(t *testing.T) {
	p := start(t, "routes: [ { match: { path: /admin }, filters: [ f0: {} ] }, { filters: [ f0: {} ] } ]",
		handle(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL.Path, " ", r.RequestURI) }))
	for _, path := range []string{"/public/../admin", "/public/%2e%2e/admin", "//admin", "/%61dmin"} {
		_, body := send(p.URL+path+"?a=/../b", nil)
		equal(t, body, "/admin /admin?a=/../b")
	}
}

// abandon sends a request that makes the handler wait, and leaves. It reports whether the handler was called.
func abandon(t *testing.T, p *proxytest.Proxy, client string) bool {
	c, r := dial(t, p, "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: "+client+"\r\n\r\n")
	defer c.Close()
	return readHead(t, r).StatusCode == 200
}

func waitFor(gate <-chan bool) l7.Filter {
	return handle(func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		<-gate
	})
}

func TestAbandonedHandlersUseUpOnlyTheShareOfTheirClient(t *testing.T) {
	testenv.SkipIfShort(t)
	const limit = 256 << 10 / 96
	gate := make(chan bool)
	p := start(t, "limits: { memory: 256MiB }\ntrusted: [127.0.0.1/32]\nroutes: [ filters: [ f0: {} ] ]", waitFor(gate))
	admitted := 0
	for admitted < 2*limit && abandon(t, p, "192.0.2.1") {
		admitted++
	}
	equal(t, admitted >= limit && admitted < 2*limit, true)
	equal(t, abandon(t, p, "192.0.2.2"), true)
	close(gate)
	eventually(t, func() bool { return abandon(t, p, "192.0.2.1") })
}

func TestADrainWaitsForAHandlerWhoseClientHasLeft(t *testing.T) {
	gate := make(chan bool)
	p := start(t, "", waitFor(gate))
	abandon(t, p, "192.0.2.1")
	p.Drain(time.Now().Add(time.Hour), time.Now().Add(time.Hour))
	select {
	case <-p.Done():
		t.Error("the drain has ended before the handler")
	case <-time.After(300 * time.Millisecond):
	}
	close(gate)
	receive(t, p.Done())
}

func TestAClientThatDoesNotReadBlocksTheWriter(t *testing.T) {
	ended := make(chan error, 1)
	onEachPath(t, func(w http.ResponseWriter, _ *http.Request) {
		var err error
		for i, piece := 0, make([]byte, 1<<20); i < 200 && err == nil; i++ {
			http.NewResponseController(w).SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
			_, err = w.Write(piece)
		}
		ended <- err
	}, func(t *testing.T, p *proxytest.Proxy) {
		dial(t, p, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		equal(t, errors.Is(receive(t, ended), os.ErrDeadlineExceeded), true)
	})
}

func TestLargeBodiesArriveWhole(t *testing.T) {
	var text strings.Builder
	for i := range 500_000 {
		fmt.Fprintln(&text, i)
	}
	onEachPath(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	}, func(t *testing.T, p *proxytest.Proxy) {
		_, body := send(p.URL, strings.NewReader(text.String()))
		equal(t, body, text.String())
	})
}

func TestTheCacheStoresAndInvalidatesAHandlersResponses(t *testing.T) {
	var calls atomic.Int32
	f := handle(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=600")
		io.WriteString(w, strings.Repeat(fmt.Sprint(calls.Add(1)), 5000))
	})
	f.Cacheable = true
	p := start(t, "routes: [ filters: [ cache: {}, compress: {}, f0: {} ] ]", f)
	for _, want := range []string{"1", "3"} {
		for range 2 {
			res, body := send(p.URL, nil)
			equal(t, res.Uncompressed, true)
			equal(t, body, strings.Repeat(want, 5000))
		}
		send(p.URL, strings.NewReader("change"))
	}
}

func TestAHandlerAfterTheCacheMustBeCacheable(t *testing.T) {
	f := handle(http.NotFound)
	builders := maps.Clone(filter.All)
	builders["f0"] = stock.Adapt(func(l7.Settings) (l7.Filter, error) { return f, nil })
	_, err := proxytest.Parse(builders, "routes: [ filters: [ cache: {}, f0: {} ] ]")
	equal(t, strings.Contains(fmt.Sprint(err), "without passing f0"), true)
}

func TestAPoolThatOnlyAHandlerUsesGetsNoNote(t *testing.T) {
	const text = `
listeners: { web: { bind: "127.0.0.1:1" } }
pools: { app: { backends: ["127.0.0.1:2"] } }
routes: [ filters: [ f0: {} ] ]`
	build := func(config.Node) (l7.Filter, error) { return nethttp.Handler(nethttp.Proxy("app")), nil }
	var notes config.Errors
	_, err := config.Parse([]byte(text), config.Options{Filters: stock.Check(map[string]stock.Builder{"f0": build}), Notes: &notes})
	equal(t, err, nil)
	equal(t, len(notes), 0)
}

func eventually(t *testing.T, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(time.Millisecond) {
		if time.Since(began) > patience {
			t.Fatal("the condition has not become true")
		}
	}
}

package nethttp_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/l7test"
	"github.com/cirque-lb/lb/l7/nethttp"
)

const (
	patience    = time.Minute
	ticketField = "Lbd-Handler-Ticket"
)

var (
	client = &http.Client{Timeout: patience, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	logged logBuffer
)

func TestMain(m *testing.M) {
	if name := os.Getenv("NETHTTP_TEST_SOCKET"); name != "" {
		fmt.Print(askSocket(name))
		return
	}
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, nil)))
	goleak.VerifyTestMain(m)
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
func start(t *testing.T, text string, filters ...l7.Filter) *l7test.Proxy {
	builders, names := map[string]l7.Builder{}, []string{}
	for i, f := range filters {
		builders[fmt.Sprint("f", i)] = func(l7.Settings) (l7.Filter, error) { return f, nil }
		names = append(names, fmt.Sprintf("f%d: {}", i))
	}
	if text == "" {
		text = "routes: [ { filters: [ " + strings.Join(names, ", ") + " ] } ]"
	}
	p := l7test.Start(t, builders, text)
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

func dial(t *testing.T, p *l7test.Proxy, request string) (net.Conn, *bufio.Reader) {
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

// behindMiddlewares runs a test with a handler alone, and behind middlewares that wrap nothing or both bodies.
func behindMiddlewares(t *testing.T, h http.HandlerFunc, test func(*testing.T, *l7test.Proxy)) {
	for name, filters := range map[string][]l7.Filter{
		"alone":   nil,
		"plain":   {nethttp.Middleware(func(next http.Handler) http.Handler { return next })},
		"wrapped": {observe(nil), observe(nil)},
	} {
		t.Run(name, func(t *testing.T) { test(t, start(t, "", append(filters, nethttp.Handler(h))...)) })
	}
}

func TestAHandlerSeesTheClientAndNotWhatItClaims(t *testing.T) {
	behindMiddlewares(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, r.RemoteAddr, r.Host, r.Proto, r.URL, r.TLS, r.Header[ticketField])
	}, func(t *testing.T, p *l7test.Proxy) {
		c, r := dial(t, p, "GET /a%20b?c HTTP/1.0\r\nHost: shop\r\nX-Forwarded-For: 192.0.2.1\r\n"+ticketField+": x\r\n\r\n")
		body, _ := io.ReadAll(readHead(t, r).Body)
		equal(t, string(body), fmt.Sprintln(c.LocalAddr(), "shop HTTP/1.0 /a%20b?c <nil> []"))
	})
}

func TestAHandlerSeesTheTLSOfAnHTTP2Client(t *testing.T) {
	source := httptest.NewUnstartedServer(nil) // provides a certificate, and a client that trusts it
	source.EnableHTTP2 = true
	source.StartTLS()
	defer source.Close()
	p := start(t, `
listeners: { web: { bind: "127.0.0.1:443", protocol: https, tls: {}, filters: [ f0: {} ] } }
routes: [ { filters: [ f1: {}, f2: {} ] } ]`,
		l7.Filter{Certificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &source.TLS.Certificates[0], nil }},
		observe(nil), handle(func(w http.ResponseWriter, r *http.Request) {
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
	behindMiddlewares(t, func(w http.ResponseWriter, r *http.Request) {
		for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			fmt.Fprintln(w, lines.Text())
			w.(http.Flusher).Flush()
		}
		w.Header().Set(http.TrailerPrefix+"X-Echo", r.Trailer.Get("X-Sum"))
	}, func(t *testing.T, p *l7test.Proxy) {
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
	behindMiddlewares(t, func(w http.ResponseWriter, r *http.Request) {
		c, buffered, _ := w.(http.Hijacker).Hijack()
		defer c.Close()
		fmt.Fprintf(c, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
		line, _ := buffered.ReadString('\n')
		fmt.Fprint(c, line, r.Context().Err())
	}, func(t *testing.T, p *l7test.Proxy) {
		c, r := dial(t, p, "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		equal(t, readHead(t, r).StatusCode, 101)
		io.WriteString(c, "ping\n")
		echo, _ := io.ReadAll(r)
		equal(t, string(echo), "ping\n<nil>")
	})
}

func TestTheContextEndsWhenTheClientLeaves(t *testing.T) {
	events := make(chan error)
	behindMiddlewares(t, func(_ http.ResponseWriter, r *http.Request) {
		events <- r.Context().Err()
		<-r.Context().Done()
		events <- r.Context().Err()
	}, func(t *testing.T, p *l7test.Proxy) {
		c, _ := dial(t, p, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nunread")
		equal(t, receive(t, events), nil)
		c.Close()
		equal(t, receive(t, events), context.Canceled)
	})
}

func TestAHandlerThatPanicsRunsOnce(t *testing.T) {
	var calls atomic.Int32
	behindMiddlewares(t, func(w http.ResponseWriter, r *http.Request) {
		calls.Add(1)
		if r.URL.Path == "/late" {
			w.Write(make([]byte, 4<<20))
		}
		if r.URL.Path != "/" {
			panic("out of cheese")
		}
	}, func(t *testing.T, p *l7test.Proxy) {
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
	behindMiddlewares(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }, func(t *testing.T, p *l7test.Proxy) {
		for i := range 100 {
			_, body := send(p.URL, strings.NewReader(strings.Repeat("x", 1+i*20)))
			equal(t, body, "ok")
		}
	})
}

func TestThousandsOfRequestsWaitAtOnceAndOutliveTheirRoute(t *testing.T) {
	testenv.SkipIfShort(t)
	const n = 2000
	arrived, gates := make(chan bool, n), [2]chan bool{make(chan bool), make(chan bool)}
	wait := func(r *http.Request, gate chan bool) {
		arrived <- true
		select {
		case <-gate:
		case <-r.Context().Done():
		}
	}
	p := start(t, "", around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		wait(r, gates[0])
		next.ServeHTTP(w, r)
	}), handle(func(_ http.ResponseWriter, r *http.Request) { wait(r, gates[1]) }))
	var readers []*bufio.Reader
	for range n {
		_, r := dial(t, p, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		readers = append(readers, r)
	}
	for _, gate := range gates {
		for range n {
			receive(t, arrived)
		}
		p.Configure("routes: [ respond: { status: 410 } ]")
		close(gate)
	}
	for _, r := range readers {
		equal(t, readHead(t, r).StatusCode, 200)
	}
}

func TestOneHandlerServesManyRoutesAcrossReloads(t *testing.T) {
	const text = "routes: [ { match: { path: [/a, /%d] }, filters: [ f0: {}, cache: {}, f1: {} ] }, { filters: [ f0: {}, f1: {} ] } ]"
	p := start(t, fmt.Sprintf(text, 0), observe(nil),
		handle(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.URL.Path) }))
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

func askSocket(name string) string {
	c, err := net.Dial("unix", name)
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	io.WriteString(c, "GET / HTTP/1.0\r\n"+ticketField+": guessed\r\n\r\n")
	line, _ := bufio.NewReader(c).ReadString('\r')
	return line
}

func TestTheSocketServesNoOtherProcessAndNoGuessedTicket(t *testing.T) {
	reveal := l7.Filter{Response: func(s *l7.Session, res *l7.Response) error {
		res.Header.Set("X-Socket", s.Backend.Address)
		return nil
	}}
	_, r := dial(t, start(t, "", reveal, handle(func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})), "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	name := strings.TrimPrefix(readHead(t, r).Header.Get("X-Socket"), "unix:")
	equal(t, askSocket(name), "HTTP/1.0 500 Internal Server Error\r")
	other := exec.Command(os.Args[0])
	other.Env = append(os.Environ(), "NETHTTP_TEST_SOCKET="+name)
	out, err := other.Output()
	equal(t, err, nil)
	equal(t, string(out), "")
}

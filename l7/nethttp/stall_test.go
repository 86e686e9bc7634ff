package nethttp_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/l7/nethttp"
)

const upgradeRequest = "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"

// flood writes up to 32 MiB, which is more than the sockets on the way can hold.
func flood(w io.Writer) (err error) {
	for i, piece := 0, make([]byte, 1<<20); i < 32 && err == nil; i++ {
		_, err = w.Write(piece)
	}
	return err
}

func switchProtocols(w http.ResponseWriter) io.WriteCloser {
	c, _, _ := http.NewResponseController(w).Hijack()
	io.WriteString(c, "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
	return c
}

func TestAHandlerThatStopsReadingAnUploadTimesOut(t *testing.T) {
	t.Parallel()
	p := start(t, "routes: [ { filters: [ f0: {} ], timeout: { idle: 200ms } } ]",
		handle(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	_, r := dial(t, p, "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n"+strings.Repeat("x", 100_000))
	equal(t, readHead(t, r).StatusCode, 504)
}

func TestAHandlerThatStopsReadingATunnelTimesOut(t *testing.T) {
	t.Parallel()
	ended := make(chan bool)
	p := start(t, "routes: [ { filters: [ f0: {} ], timeout: { tunnel: 1s } } ]", handle(func(w http.ResponseWriter, r *http.Request) {
		defer switchProtocols(w).Close()
		<-r.Context().Done()
		close(ended)
	}))
	c, r := dial(t, p, upgradeRequest)
	readHead(t, r)
	io.WriteString(c, "ping")
	c.Close()
	receive(t, ended)
}

func TestABodyThatAHandlerForgetsFreesItsBackend(t *testing.T) {
	t.Parallel()
	for _, request := range []string{"GET / HTTP/1.1\r\nHost: a\r\n\r\n", upgradeRequest} {
		ended := make(chan error, 1)
		backend := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			if request != upgradeRequest {
				ended <- flood(w)
				return
			}
			c := switchProtocols(w)
			defer c.Close()
			ended <- flood(c)
		})
		forget := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			nethttp.Transport("app").RoundTrip(r.WithContext(context.WithoutCancel(r.Context())))
		})
		dial(t, startWithPool(t, backends(backend), "timeout: { idle: 100ms, tunnel: 1s }", forget), request)
		equal(t, receive(t, ended) != nil, true)
	}
}

func TestAPoolThatBuffersFreesTheBackendOfAProxy(t *testing.T) {
	t.Parallel()
	ended := make(chan error, 1)
	backend := serve(t, func(w http.ResponseWriter, _ *http.Request) { ended <- flood(w) })
	_, r := dial(t, startWithPool(t, "buffer: true, "+backends(backend), "", nethttp.Proxy("app")), "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	equal(t, receive(t, ended), nil)
	equal(t, fmt.Sprint(io.Copy(io.Discard, readHead(t, r).Body)), fmt.Sprint(32<<20, nil))
}

func TestAClientOfAGRPCPoolMayPauseBehindAProxy(t *testing.T) {
	t.Parallel()
	const idle = 400 * time.Millisecond
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		flood(w)
	}))
	backend.Config.Protocols = new(http.Protocols)
	backend.Config.Protocols.SetUnencryptedHTTP2(true)
	backend.Start()
	t.Cleanup(backend.Close)
	pool := "protocol: grpc, " + backends(backend.Listener.Addr().String())
	p := startWithPool(t, pool, fmt.Sprintf("timeout: { idle: %v }", idle), nethttp.Proxy("app"))
	c, r := dial(t, p, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n")
	time.Sleep(2 * idle)
	io.WriteString(c, "x")
	res := readHead(t, r)
	equal(t, res.StatusCode, 200)
	time.Sleep(3 * idle)
	equal(t, fmt.Sprint(io.Copy(io.Discard, res.Body)), fmt.Sprint(32<<20, nil))
}

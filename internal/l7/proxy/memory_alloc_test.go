package proxy

import (
	"bytes"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// plainOrigin starts a backend that sends a fixed response after each read that ends a
// head. It allocates nothing.
func plainOrigin(t testing.TB, response string) string {
	o := startOrigin(t, func(c *peer) {
		in, out := make([]byte, 16<<10), []byte(response)
		for {
			n, err := c.Conn.Read(in)
			if err != nil {
				return
			}
			for range bytes.Count(in[:n], []byte("\r\n\r\n")) {
				if _, err := c.Conn.Write(out); err != nil {
					return
				}
			}
		}
	})
	return o.addr
}

const browserRequest = "GET /some/path?q=1 HTTP/1.1\r\nHost: www.example.com\r\nUser-Agent: Mozilla/5.0 (X11; Linux x86_64)\r\n" +
	"Accept: text/html,application/xhtml+xml\r\nAccept-Language: en\r\nAccept-Encoding: gzip, deflate, br\r\nCookie: a=b; c=d\r\n\r\n"

var kilobyte = "HTTP/1.1 200 OK\r\nServer: x\r\nDate: Mon, 01 Jan 2024 00:00:00 GMT\r\nContent-Type: text/plain\r\nContent-Length: 1024\r\n\r\n" + strings.Repeat("x", 1024)

// sendAndReceive sends a request and reads a response of size bytes.
func sendAndReceive(t testing.TB, c net.Conn, request, in []byte, size int) {
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}
	for size > 0 {
		n, err := c.Read(in[:size])
		if err != nil {
			t.Fatal(err)
		}
		size -= n
	}
}

// warmClient returns a function that sends a request and reads the response. The proxy
// has allocated its memory before.
func warmClient(t testing.TB, o labOptions, document func(addr string) string, request, response string) (once func()) {
	l := startLab(t, o, document(plainOrigin(t, response)))
	c := l.dial()
	c.send(request)
	head := c.head()
	if field(head, "content-length") != "1024" {
		t.Fatalf("not a kilobyte:\n%s", head)
	}
	size := len(head) + strings.Count(head, "\n") + 4 + 1024 // all responses have the same length
	c.body(1024)
	c.SetDeadline(time.Now().Add(10 * patience)) // for all requests
	in, out := make([]byte, 16<<10), []byte(request)
	for range 100 {
		sendAndReceive(t, c.Conn, out, in, size)
	}
	return func() { sendAndReceive(t, c.Conn, out, in, size) }
}

// allocationsPerRun is testing.AllocsPerRun with all processors. On a single one, the client and the backend would
// wait for the loop's poll at each step, 4 ms per request. The count is that of the process, so the test must not be parallel.
func allocationsPerRun(runs uint64, f func()) uint64 {
	f()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		f()
	}
	runtime.ReadMemStats(&after)
	return (after.Mallocs - before.Mallocs) / runs
}

func TestAPlainRequestAllocatesNothing(t *testing.T) {
	once := warmClient(t, labOptions{}, func(a string) string { return pool(a) }, browserRequest, kilobyte)
	if n := allocationsPerRun(testenv.Amount[uint64](2000, 300), once); n != 0 {
		t.Errorf("%v allocations per request, want 0", n)
	}
}

func BenchmarkPlainRequest(b *testing.B) {
	once := warmClient(b, labOptions{}, func(a string) string { return pool(a) }, browserRequest, kilobyte)
	b.ReportAllocs()
	for b.Loop() {
		once()
	}
}

// withPlaceholders returns a configuration whose route has two patterns and the filter headers.
func withPlaceholders(addr string) string {
	return `listeners: { web: { bind: "127.0.0.1:1" } }
routes:
  - match: { header: { accept: "~^text/(html|plain)" }, query: { q: "~^[0-9]+$" } }
    filters: [headers]
    pool: app
pools: { app: { backends: ["` + addr + `"] } }`
}

func BenchmarkPlaceholders(b *testing.B) {
	settings, err := config.ParseNode("headers",
		[]byte(`request: { set: { x-real-ip: "{client}", x-url: "{scheme}://{host}{uri}", x-session: "{cookie.c}" } }`))
	if err != nil {
		b.Fatal(err)
	}
	headers, err := filter.All["headers"](settings)
	if err != nil {
		b.Fatal(err)
	}
	once := warmClient(b, labOptions{filters: map[string]l7.Filter{"headers": headers}}, withPlaceholders, browserRequest, kilobyte)
	b.ReportAllocs()
	for b.Loop() {
		once()
	}
}

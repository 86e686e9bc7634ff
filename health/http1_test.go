package health

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// startRawBackend starts a backend that responds to the first bytes of each connection
// with the same bytes, and then closes it.
func startRawBackend(t *testing.T, response string) (address string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			c.Read(make([]byte, 4096))
			io.WriteString(c, response)
			c.Close()
		}
	}()
	return ln.Addr().String()
}

func TestACheckFailsIfItsResponseIsMalformed(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\n"
	long := head + "X: " + strings.Repeat("x", 70_000) + "\r\n\r\n"
	for _, c := range []struct{ name, response, detail, err string }{
		{"complete", head + "Content-Length: 2\r\n\r\nok", "status 200", ""},
		{"chunked", head + "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", "status 200", ""},
		{"until the connection ends", head + "\r\nok", "status 200", ""},
		{"after interim responses", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + head +
			"Content-Length: 0\r\n\r\n", "status 200", ""},
		{"longer than a check reads", head + "Content-Length: 1000000\r\n\r\n" + strings.Repeat("x", 1_000_000), "status 200", ""},
		{"a truncated body", head + "Content-Length: 20\r\n\r\nok", "", "read body: "},
		{"a truncated chunk", head + "Transfer-Encoding: chunked\r\n\r\n20\r\nok", "", "read body: "},
		{"an invalid chunk", head + "Transfer-Encoding: chunked\r\n\r\nok\r\n", "", "read body: "},
		{"two lengths", head + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok", "", "read response: "},
		{"a head over the limit", long, "", "read response: "},
		{"a 101 without a request for it", "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n",
			"", "read response: "},
		{"another protocol", "220 ready\r\n", "", "read response: "},
		{"no response", "", "", "read response: the backend closed the connection early"},
	} {
		detail, err := sockets.probe(t.Context(), testTarget(startRawBackend(t, c.response)))
		if detail != c.detail || (err == nil) != (c.err == "") || err != nil && !strings.HasPrefix(err.Error(), c.err) {
			t.Errorf("%s: got %q, %v; want %q, %q", c.name, detail, err, c.detail, c.err)
		}
	}
}

func TestAHeadOverTheConfiguredLimitFailsTheCheck(t *testing.T) {
	target := testTarget(startRawBackend(t, "HTTP/1.1 200 OK\r\nX: "+strings.Repeat("x", 2000)+"\r\nContent-Length: 0\r\n\r\n"))
	for limit, up := range map[config.Bytes]bool{1 << 10: false, 4 << 10: true} {
		target.Limits.Head = limit
		if _, err := sockets.probe(t.Context(), target); (err == nil) != up {
			t.Errorf("limits.head %d: got %v, want up: %v", limit, err, up)
		}
	}
}

// Making the health page fail is a usual way to leave a pool before a deployment.
func TestAFailingHealthPageCountsWhileRequestsOverHTTP2Succeed(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	target := testTarget(server.Listener.Addr().String())
	target.Protocol, target.Check.TLS, target.Check.Fall, target.Check.Timeout = config.HTTP2, true, 1, time.Minute
	m := New(Options{Served: func(terms.BackendID, time.Duration) bool { return true }})
	m.Update([]Target{target})
	due, _ := m.nextDue(time.Now())
	m.runProbe(t.Context(), due)
	if got := m.Reports()[0]; got.Health != terms.Down || !strings.HasPrefix(got.Reason, "status 503") {
		t.Errorf("got %+v, want down with status 503", got)
	}
}

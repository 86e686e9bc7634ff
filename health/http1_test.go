package health

import (
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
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
		{"after interim responses", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 100 Continue\r\n\r\n" + head + "Content-Length: 0\r\n\r\n", "status 200", ""},
		{"longer than a check reads", head + "Content-Length: 1000000\r\n\r\n" + strings.Repeat("x", 1_000_000), "status 200", ""},
		{"a truncated body", head + "Content-Length: 20\r\n\r\nok", "", "read body: "},
		{"a truncated chunk", head + "Transfer-Encoding: chunked\r\n\r\n20\r\nok", "", "read body: "},
		{"an invalid chunk", head + "Transfer-Encoding: chunked\r\n\r\nok\r\n", "", "read body: "},
		{"two lengths", head + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok", "", "read response: "},
		{"a head over the limit", long, "", "read response: "},
		{"a 101 without a request for it", "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n", "", "read response: "},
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

func TestRequestsThatSucceedReplaceChecksOverHTTP2(t *testing.T) {
	for _, c := range []struct {
		name     string
		change   func(*Target)
		replaced bool
	}{
		{"http2", func(*Target) {}, true},
		{"http1", func(t *Target) { t.Protocol = config.HTTP1 }, false},
		{"a body is expected", func(t *Target) { t.Check.Body = "ready" }, false},
		{"the certificate is checked", func(t *Target) { t.Check.Certificate = time.Hour }, false},
		{"a check by gRPC", func(t *Target) { t.Check.HTTP, t.Check.GRPC = "", new(string) }, false},
	} {
		target := testTarget("a:1")
		target.Protocol = config.HTTP2
		c.change(&target)
		if got := target.requestsReplaceCheck(); got != c.replaced {
			t.Errorf("%s: got %v, want %v", c.name, got, c.replaced)
		}
	}
}

func TestABackendThatServesRequestsNeedsNoConnectionForItsChecks(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		var serves atomic.Bool
		serves.Store(true)
		m.served = func(id lb.BackendID, within time.Duration) bool {
			return serves.Load() && id.Address == "a:1" && within == 2*time.Second
		}
		target := testTarget("a:1")
		target.Protocol = config.HTTP2
		f.set("a:1", 200) // over HTTP/1, so that a check fails
		m.Update([]Target{target})
		after(20 * time.Second)
		if got := m.Reports()[0]; f.count("a:1") != 0 || got.Health != lb.Up || got.Last[0].Detail != "requests succeed" {
			t.Fatalf("while requests succeed: %d connections, %+v", f.count("a:1"), got)
		}
		serves.Store(false)
		after(10 * time.Second)
		if f.count("a:1") == 0 || m.Health()[target.ID] != lb.Down {
			t.Fatalf("without requests: %d connections, %v", f.count("a:1"), m.Health())
		}
		serves.Store(true) // a late response does not restore it
		after(10 * time.Second)
		if m.Health()[target.ID] != lb.Down {
			t.Error("a backend came up without a check")
		}
	})
}

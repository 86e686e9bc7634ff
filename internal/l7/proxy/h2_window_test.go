package proxy

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// All requests to a backend share the window of a connection. One client that does not read
// must not exhaust it.
func TestSlowReadersDoNotBlockASharedBackendConnection(t *testing.T) {
	large := strings.Repeat("x", 400<<10)
	o := startH2Origin(t, 0, func(w http.ResponseWriter, r *http.Request) { w.Write([]byte(large)) })
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	for i := range 30 {
		r.head(uint32(2*i+1), true, request("GET", "/")...)
	}
	for range 30 {
		if got := r.next(); !strings.HasPrefix(got, "HEADERS") {
			t.Fatal(got)
		}
	}
	c := l.dial()
	for range 10 {
		c.get("/").want(t, "200", large)
	}
	if n := o.conns.Load(); n != 1 {
		t.Errorf("%d connections, want one that all share", n)
	}
}

// An unread upload only blocks the requests behind it on the same connection, so new
// requests use another connection.
func TestUnreadUploadsDoNotDelayOtherRequests(t *testing.T) {
	t.Parallel()
	stuck, release := make(chan bool), make(chan bool)
	o := startRawOrigin(t, func(r *raw, _ int) {
		for got := 0; ; {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			switch f := f.(type) {
			case *http2.SettingsFrame:
				if !f.IsAck() {
					r.fr.WriteSettingsAck()
				}
			case *http2.DataFrame:
				got += len(f.Data())
				if got == 65535 {
					close(stuck)
				}
				if f.StreamEnded() {
					r.head(f.StreamID, true, ":status", "204")
				}
			}
		}
	})
	defer close(release)
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	l.dial().send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65535\r\n\r\n" + strings.Repeat("x", 65534)).send("x")
	<-stuck
	l.dial().send(post).response().want(t, "204", "")
	if n := o.conns.Load(); n != 2 {
		t.Errorf("%d connections, want one more", n)
	}
}

// After the backend has closed its direction of a WebSocket, the client can still send.
func TestWebSocketsOverHTTP2CanBeHalfClosed(t *testing.T) {
	t.Parallel()
	heard := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		head := c.request()
		c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: " +
			httpmsg.WebSocketAccept(field(head, "sec-websocket-key")) + "\r\n\r\nbye")
		c.closeWrite()
		heard <- c.readAll()
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	r.head(1, false, webSocketHead("/")...)
	r.want("HEADERS 1 :status=200", `DATA 1 "bye"`, `DATA 1 "" end`)
	r.fr.WriteData(1, false, []byte("and "))
	r.fr.WriteData(1, true, []byte("this"))
	if got := <-heard; got != "and this" {
		t.Errorf("the backend heard %q", got)
	}
	for l.proxy.Stats().Requests > 0 {
	}
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG") // no RST_STREAM came before
}

// Deadlines that no backend can meet cause work without a result, like resets.
func TestShortDeadlinesCountAsResets(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, func(c *peer) { c.readAll() })
	l := startLab(t, labOptions{}, pool(o.addr))
	r := l.raw()
	for i := range 1000 {
		r.call(uint32(2*i+1), "grpc-timeout", "1n")
		l.advance(loop.Tick)
		if got := r.next(); strings.HasPrefix(got, "GOAWAY") {
			if !strings.Contains(got, "ENHANCE_YOUR_CALM") || i < 50 {
				t.Errorf("after %d: %s", i, got)
			}
			return
		}
	}
	t.Error("no end after 1000")
}

// Clients of gRPC streams may wait for the response head before they send more.
func TestGRPCClientsMayWaitForTheResponseHead(t *testing.T) {
	var running atomic.Pointer[lab]
	o := startRawOrigin(t, func(r *raw, _ int) {
		for !strings.HasPrefix(r.next(), "DATA") {
		}
		running.Load().advance(5 * time.Second)
		r.head(1, true, ":status", "200")
		r.awaitRequest()
	})
	l := startLab(t, labOptions{}, strings.Replace(routed("timeout: { idle: 1s }", o.addr), "app: {", "app: { protocol: grpc,", 1))
	running.Store(l)
	r := l.raw()
	r.head(1, false, request("POST", "/p.S/M", "content-type", "application/grpc")...)
	r.fr.WriteData(1, false, []byte("\x00\x00\x00\x00\x02hi"))
	r.want("HEADERS 1 :status=200 content-length=0 end")
}

func TestInterimResponsesOfAnHTTP2BackendAreBounded(t *testing.T) {
	t.Parallel()
	o := startRawOrigin(t, func(r *raw, _ int) {
		id := r.awaitRequest()
		for range 10 {
			r.head(id, false, ":status", "103", "link", strings.Repeat("x", 10000))
		}
		r.head(id, true, ":status", "200")
		r.awaitRequest()
	})
	c := startLab(t, labOptions{}, listening("early_hints: all", poolH2("http2", o.addr))).dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	heads := 0
	r := c.response()
	for ; strings.HasPrefix(r.status, "HTTP/1.1 103"); r = c.response() {
		heads++
	}
	r.want(t, "502", "502 Bad Gateway: upstream_protocol\n")
	if heads != 6 {
		t.Errorf("%d interim heads, want 6", heads)
	}
}

// END_STREAM may arrive together with the head that opens a tunnel.
func TestTunnelsMayBeHalfClosedFromTheStart(t *testing.T) {
	t.Parallel()
	o := startRawOrigin(t, func(r *raw, _ int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			if f, ok := f.(*http2.MetaHeadersFrame); ok {
				r.head(f.StreamID, true, ":status", "200")
			}
		}
	}, http2.Setting{ID: http2.SettingEnableConnectProtocol, Val: 1})
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	r := l.raw()
	r.head(1, false, webSocketHead("/")...)
	r.want("HEADERS 1 :status=200", `DATA 1 "" end`)
	r.head(3, true, webSocketHead("/")...)
	r.want("HEADERS 3 :status=400 content-type=text/plain; charset=utf-8", `DATA 3 "400 Bad Request: bad_request\n" end`)
}

// A short timeout.total is configured by the operator, so it does not count against the
// client.
func TestTotalTimeoutsOfARouteDoNotCountAsResets(t *testing.T) {
	o := startOrigin(t, func(c *peer) { c.readAll() }) // never responds
	l := startLab(t, labOptions{}, routed("timeout: { total: 100ms }", o.addr))
	r := l.raw()
	for id := uint32(1); id < 600; {
		for range 50 {
			r.head(id, true, request("GET", "/")...)
			id += 2
		}
		l.waiting(50)
		l.outlast(100 * time.Millisecond)
		for n := 0; n < 50; {
			got := r.next()
			if strings.HasPrefix(got, "GOAWAY") || got == "EOF" {
				t.Fatalf("after %d requests: %s", id/2, got)
			}
			if strings.HasSuffix(got, " end") {
				n++
			}
		}
	}
}

// Clients may send new requests after a response, while its Log phases still run.
func TestSlowLogPhasesAreBounded(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	release := make(chan bool)
	defer close(release)
	var blocked atomic.Int64
	f := l7.Filter{Blocking: true, Log: func(*l7.Session, error) { blocked.Add(1); <-release }}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
		"listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { respond: { status: 200, body: x }, filters: [{f: {}}] }\n")
	r := l.raw()
	for i := range testenv.Amount(1500, 2*engine.MaxBlocking) {
		r.c.SetDeadline(time.Now().Add(patience))
		r.head(uint32(2*i+1), true, request("GET", "/")...)
		for got := ""; !strings.HasSuffix(got, " end"); {
			got = r.next()
			if got == "EOF" {
				t.Fatal(i, got)
			}
		}
	}
	if n := blocked.Load(); n > engine.MaxBlocking {
		t.Errorf("one connection has %d goroutines in Log phases", n)
	}
}

// The rest of a small request is usually on the way when an early response is sent, and
// some clients lose the response if a reset follows. If the rest never arrives, the stream
// still ends.
func TestH2EarlyResponsesWaitForTheRestOfShortRequests(t *testing.T) {
	l := startLab(t, labOptions{}, "listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes: [ { respond: { status: 404 } } ]\n")
	r := l.raw()
	r.head(1, false, request("POST", "/", "content-length", "10")...)
	r.want("HEADERS 1 :status=404 content-length=0 end")
	r.fr.WriteData(1, true, []byte("0123456789"))
	r.fr.WritePing(false, [8]byte{})
	r.want("PONG") // no RST_STREAM came before
	r.head(3, false, request("POST", "/", "content-length", "10")...)
	r.want("HEADERS 3 :status=404 content-length=0 end")
	l.outlast(timeoutsH2.Check)
	r.want("RST 3 NO_ERROR")
	r.head(5, false, request("POST", "/", "content-length", "100000")...)
	r.want("HEADERS 5 :status=404 content-length=0 end")
	l.outlast(timeoutsH2.Check)
	r.want("RST 5 NO_ERROR")
}

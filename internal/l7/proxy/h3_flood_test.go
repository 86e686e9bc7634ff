package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/l7/h3"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// rawH3 is an HTTP/3 client that writes frames itself.
type rawH3 struct {
	t       testing.TB
	conn    *quicgo.Conn
	ctx     context.Context
	control *quicgo.SendStream
}

func (l *labH3) raw() *rawH3 { return l.rawWith(&quicgo.Config{}) }

func (l *labH3) rawWith(config *quicgo.Config) *rawH3 {
	l.t.Helper()
	config.HandshakeIdleTimeout = patience
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	l.t.Cleanup(cancel)
	conn, err := quicgo.DialAddr(ctx, l.udp, l.tlsConfig(), config)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { conn.CloseWithError(0, "") })
	control, err := conn.OpenUniStream()
	if err == nil {
		_, err = control.Write(h3.AppendControl(nil, 1<<16, false))
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return &rawH3{l.t, conn, ctx, control}
}

// section returns a HEADERS frame. Its fields are names and values in turn.
func section(fields ...string) []byte {
	e := h3.NewEncoder()
	e.Begin()
	for i := 0; i < len(fields); i += 2 {
		e.Field(fields[i], fields[i+1])
	}
	return e.AppendSection(nil)
}

func requestH3(method, path string) []byte {
	return section(":method", method, ":scheme", "https", ":authority", "a.example", ":path", path)
}

// open opens a stream and writes p to it. It returns nil if the proxy has closed the connection.
func (r *rawH3) open(p []byte) *quicgo.Stream {
	s, err := r.conn.OpenStreamSync(r.ctx)
	if err != nil {
		return nil
	}
	s.Write(p)
	return s
}

// get sends a request, and reads a response whose body is "ok".
func (r *rawH3) get(path string) error {
	s := r.open(requestH3("GET", path))
	if s == nil {
		return fmt.Errorf("open a stream: %v", context.Cause(r.conn.Context()))
	}
	s.Close()
	s.SetDeadline(time.Now().Add(patience))
	response, err := io.ReadAll(s)
	if err == nil && !strings.HasSuffix(string(response), "ok") {
		err = fmt.Errorf("got %q", response)
	}
	return err
}

// fill opens a unidirectional stream of a type, repeats a byte on it, and waits for the end of the
// connection.
func (r *rawH3) fill(kind string, b byte) {
	if s, err := r.conn.OpenUniStreamSync(r.ctx); err == nil {
		s.Write(append([]byte(kind), bytes.Repeat([]byte{b}, 10*server.MaxControlH3)...))
	}
	r.awaitClose()
}

func (r *rawH3) awaitClose() {
	select {
	case <-r.conn.Context().Done():
	case <-r.ctx.Done():
	}
}

// wantClosed checks that the proxy closes the connection with a code.
func (r *rawH3) wantClosed(code h3.ErrCode) {
	r.t.Helper()
	r.awaitClose()
	err := context.Cause(r.conn.Context())
	var closed *quicgo.ApplicationError
	if !errors.As(err, &closed) || !closed.Remote || closed.ErrorCode != quicgo.ApplicationErrorCode(code) {
		r.t.Errorf("got %v, want %v", err, code)
	}
}

func TestHTTP3FloodsEndTheConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			c.send(ok)
		}
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", o.addr))
	innocent := l.client()
	for name, attack := range map[string]func(r *rawH3){
		"cancelled requests": func(r *rawH3) {
			if s := r.open(requestH3("GET", "/")); s != nil {
				s.CancelWrite(quicgo.StreamErrorCode(h3.RequestCancelled))
				s.CancelRead(quicgo.StreamErrorCode(h3.RequestCancelled))
			}
		},
		"malformed requests": func(r *rawH3) {
			if s := r.open(requestH3("GET", "no-slash")); s != nil {
				s.Close()
			}
		},
		"requests without a head": func(r *rawH3) {
			if s := r.open([]byte{0x21, 0}); s != nil {
				s.Close()
			}
		},
		"empty DATA frames": func(r *rawH3) {
			if s := r.open(requestH3("POST", "/")); s != nil {
				s.Write(make([]byte, 10000)) // type 0, length 0
			}
		},
		"streams of unknown types": func(r *rawH3) {
			if s, err := r.conn.OpenUniStreamSync(r.ctx); err == nil {
				s.Write([]byte{0x21})
				s.Close()
			}
		},
		"streams without a type": func(r *rawH3) {
			if s, err := r.conn.OpenUniStreamSync(r.ctx); err == nil {
				s.Close()
			}
		},
		"instructions of the QPACK encoder": func(r *rawH3) { r.fill("\x02", 0x20) },
		"instructions of the QPACK decoder": func(r *rawH3) { r.fill("\x03", 0x40) },
		"PRIORITY_UPDATE": func(r *rawH3) {
			r.control.Write([]byte(strings.Repeat("\x80\x0f\x07\x00\x04\x00u=1", 1000)))
		},
		"unknown frames on the control stream": func(r *rawH3) {
			r.control.Write([]byte(strings.Repeat("\x21\x00", 1000)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := l.raw()
			for i := 0; i < 10000 && r.conn.Context().Err() == nil && r.ctx.Err() == nil; i++ {
				attack(r)
			}
			r.wantClosed(h3.ExcessiveLoad)
			if res, body := exchangeH3(t, innocent, newRequest(t, "GET", "/", nil)); res.StatusCode != 200 || body != "ok" {
				t.Errorf("an innocent client got %d %q", res.StatusCode, body)
			}
		})
	}
}

func TestHTTP3LimitsOfHeads(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	c := startLabH3(t, labOptions{}, listenerTLS("", o.addr)).client()
	for _, test := range []struct {
		name, path string
		field      int
		status     int
	}{
		{"a large field", "/", 70 << 10, 431},
		{"a long path", "/" + strings.Repeat("x", 20<<10), 1, 414},
		{"a head within the limits", "/", 30 << 10, 200},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newRequest(t, "GET", test.path, nil)
			r.Header.Set("X-A", strings.Repeat("y", test.field))
			if res, _ := exchangeH3(t, c, r); res.StatusCode != test.status {
				t.Errorf("got %d, want %d", res.StatusCode, test.status)
			}
		})
	}
}

// payload reads the next frame, whose length is below 64.
func payload(t *testing.T, in io.Reader) string {
	t.Helper()
	header := make([]byte, 2)
	_, err := io.ReadFull(in, header)
	p := make([]byte, header[1])
	if err == nil {
		_, err = io.ReadFull(in, p)
	}
	if err != nil || len(p) > 63 {
		t.Fatalf("read a frame: % x, %v", header, err)
	}
	return string(p)
}

func TestWebSocketsOverHTTP3(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		head := c.request()
		if field(head, "upgrade") != "websocket" || field(head, "sec-websocket-key") == "" ||
			!strings.Contains(head, "\nSec-WebSocket-Version: 13") {
			c.t.Errorf("the backend got %q", head)
		}
		c.send("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: x\r\n\r\n")
		c.send("hello " + c.body(4))
		c.readAll()
	})
	r := startLabH3(t, labOptions{}, listenerTLS("", o.addr)).raw()
	s := r.open(section(":method", "CONNECT", ":protocol", "websocket", ":scheme", "https", ":authority",
		"a.example", ":path", "/chat", "sec-websocket-version", "13"))
	s.SetDeadline(time.Now().Add(patience))
	in := bufio.NewReader(s)
	status := payload(t, in)
	if !strings.HasPrefix(status, "\x00\x00\xd9") { // :status 200 in the static table
		t.Fatalf("got %q", status)
	}
	s.Write(append(h3.AppendData(nil, 4), "ping"...))
	got := ""
	for len(got) < len("hello ping") {
		got += payload(t, in)
	}
	if got != "hello ping" {
		t.Errorf("got %q", got)
	}
	s.Close()
	if rest, err := io.ReadAll(in); len(rest) > 0 || err != nil {
		t.Errorf("got %q, %v at the end", rest, err)
	}
}

func TestHTTP3ClientsThatDoNotReadAreReset(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\n\r\n")
		for page := strings.Repeat("x", 1<<20); ; {
			if _, err := c.Write([]byte(page)); err != nil {
				return
			}
		}
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", o.addr))
	r := l.raw()
	s := r.open(requestH3("GET", "/"))
	s.Close()
	s.Peek(make([]byte, 100<<10))
	l.advanceUntil(time.Second, func() bool { return l.count("lbd_request_failures_total") > 0 })
	var reset *quicgo.StreamError
	if _, err := io.Copy(io.Discard, s); !errors.As(err, &reset) || !reset.Remote {
		t.Errorf("got %v, want a reset", err)
	}
}

const (
	uploadSize     = 24 << 20
	maxUploadAhead = 16 << 20 // the buffers of QUIC, of the proxy and of the kernel
)

func TestHTTP3UploadsWaitForTheBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	reads := make(chan bool)
	o := startOrigin(t, func(c *peer) {
		c.request()
		<-reads
		c.body(uploadSize)
		c.send(ok)
	})
	r := startLabH3(t, labOptions{}, listenerTLS("", o.addr)).raw()
	s := r.open(section(":method", "PUT", ":scheme", "https", ":authority", "a.example", ":path", "/", "content-length",
		fmt.Sprint(uploadSize)))
	s.Write(h3.AppendData(nil, uploadSize))
	sent := 0
	piece := make([]byte, 64<<10)
	for sent < uploadSize {
		s.SetWriteDeadline(time.Now().Add(time.Second)) // a slow machine ends this loop earlier, which is no failure
		n, err := s.Write(piece)
		sent += n
		if err != nil {
			break
		}
	}
	if sent > maxUploadAhead {
		t.Errorf("the client sent %d bytes to a backend that does not read", sent)
	}
	close(reads)
	s.SetWriteDeadline(time.Time{})
	for sent < uploadSize {
		n, err := s.Write(piece[:min(len(piece), uploadSize-sent)])
		sent += n
		if err != nil {
			t.Fatal(err)
		}
	}
	s.Close()
	s.SetReadDeadline(time.Now().Add(patience))
	if answer, err := io.ReadAll(s); err != nil || !strings.HasSuffix(string(answer), "ok") {
		t.Errorf("got %q, %v", answer, err)
	}
}

func TestHTTP3ConnectionsWithoutRequestsEnd(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", closedPort(t)))
	r := l.raw()
	l.advanceUntil(5*time.Second, func() bool { return r.conn.Context().Err() != nil })
	r.wantClosed(h3.NoError)
}

func TestPrioritiesOfManyRequestsAreNoFlood(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := startLabH3(t, labOptions{}, listenerTLS("", startOrigin(t, respondWith(ok)).addr)).raw()
	const priorityUpdate = "\x80\x0f\x07\x00\x04\x00u=1" // RFC 9218, section 7.2
	r.ctx = t.Context()                                  // each request has its own time limit
	for i := range server.MaxControlH3 / 2 {
		r.control.Write([]byte(strings.Repeat(priorityUpdate, 3)))
		if err := r.get("/"); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
	}
}

func TestWaitingUploadsDoNotBlockOtherHTTP3Requests(t *testing.T) {
	t.Parallel()
	waits := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		if s.Request.Method == "PUT" {
			<-t.Context().Done()
		}
		return nil, nil
	}}
	document := strings.Replace(listenerTLS("", startOrigin(t, respondWith(ok)).addr), "pool: app", "filters: [waits], pool: app", 1)
	r := startLabH3(t, labOptions{filters: map[string]l7.Filter{"waits": waits}}, document).raw()
	for i := range 20 {
		s := r.open(h3.AppendData(requestH3("PUT", "/"), uploadSize))
		s.SetDeadline(time.Now().Add(patience))
		if _, err := s.Write(make([]byte, 30<<10)); err != nil { // it fits into the window of the stream
			t.Fatalf("upload %d: %v", i, err)
		}
	}
	if err := r.get("/"); err != nil {
		t.Error(err)
	}
}

func TestChangesOfTheAddressDoNotEvadeTheClientLimit(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, "limits: { per_client: 1 }\n"+listenerTLS("", startOrigin(t, respondWith(ok)).addr))
	server := l.udp
	for moved := range 2 {
		var move atomic.Bool
		l.udp = server
		l.relay(func(d *quictest.Datagram) {
			if d.Up && move.Swap(false) {
				d.Rebind = net.IPv4(127, 0, 0, 2)
			}
		})
		r := l.raw()
		for i := 0; l.count("lbd_quic_address_changes_total") == moved; i++ {
			if err := r.get("/"); err != nil {
				t.Fatal(err)
			}
			if i == 0 {
				move.Store(true)
			}
		}
	}
	go quicgo.DialAddr(t.Context(), server, l.tlsConfig(), &quicgo.Config{HandshakeIdleTimeout: patience})
	l.await(func() bool { return l.count("lbd_rejected_connections_total") == 1 })
}

func TestHTTP3ClientsWithStalledStreamsGetNoMore(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/large" {
			w.Write(make([]byte, 1<<20))
		}
		io.WriteString(w, "ok")
	})))
	const others = server.MaxStalledStreams - server.MaxStalledPerClient
	awaitStalled := func(want int) {
		l.advanceUntil(loop.Tick, func() (reached bool) {
			runOnLoop(l.lab, func() { reached = l.proxy.server.Threads[0].StalledStreams == want })
			return reached
		})
	}
	l.setTimeouts(func(to *server.TimeoutsH3) {
		to.Check = 10 * time.Millisecond
		l.proxy.server.Threads[0].StalledStreams = others
	})
	greedy := l.rawWith(&quicgo.Config{InitialStreamReceiveWindow: 1000})
	for range server.MaxStalledPerClient {
		greedy.open(requestH3("GET", "/large")).Close()
	}
	awaitStalled(server.MaxStalledStreams)
	l.advanceUntil(loop.Tick, func() bool { // a stream may have been counted before it used its window
		var reset *quicgo.StreamError
		return errors.As(greedy.get("/"), &reset) && reset.ErrorCode == quicgo.StreamErrorCode(h3.RequestRejected)
	})
	if err := l.raw().get("/"); err != nil {
		t.Errorf("an innocent client: %v", err)
	}
	greedy.conn.CloseWithError(0, "")
	awaitStalled(others)
}

func TestFloodsOfRequestsAfterGoawayEndTheConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", startOrigin(t, func(c *peer) { c.readAll() }).addr))
	r := l.raw()
	r.open(requestH3("GET", "/")).Close() // it keeps the connection open
	l.await(func() bool { return l.proxy.Stats().Requests == 1 })
	runOnLoop(l.lab, func() {
		l.proxy.server.Threads[0].Clients.Each(func(c server.ClientConn) { c.Drain(); c.(*server.ServerH3).Expired(nil) })
	})
	for range 10 * server.MaxResetsH3 {
		r.get("/")
		if r.conn.Context().Err() != nil {
			break
		}
	}
	r.wantClosed(h3.ExcessiveLoad)
}

func TestRejectedHTTP3UploadsAreReadWithinLimits(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, limits string
		silence      time.Duration
		stopped      bool
	}{
		{"to the end", "", 0, false},
		{"until limits.linger", "limits: { linger: 0s }\n", 0, true},
		{"until the client is silent", "", server.DefaultClientTimeouts.Linger, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			l := startLabH3(t, labOptions{}, test.limits+listenerTLS("", closedPort(t)))
			const size = 4 * 256 << 10 // four windows
			s := l.raw().open(h3.AppendData(requestH3("PUT", "/"), size))
			l.advanceUntil(loop.Tick, func() bool { return l.count("lbd_requests_total") > 0 }) // the head waits for a body
			s.SetDeadline(time.Now().Add(patience))
			if _, err := io.ReadAll(s); err != nil {
				t.Fatal(err)
			}
			if test.silence > 0 {
				l.advanceUntil(test.silence, func() bool { return s.Context().Err() != nil })
			}
			_, err := s.Write(make([]byte, size))
			if _, stopped := errors.AsType[*quicgo.StreamError](err); stopped != test.stopped || !stopped && err != nil {
				t.Errorf("the upload has ended with %v", err)
			}
		})
	}
}

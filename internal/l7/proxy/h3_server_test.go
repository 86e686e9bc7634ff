package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/h3"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// labH3 is a lab whose listener also serves HTTP/3.
type labH3 struct {
	*lab
	authority authority
	udp       string // address
}

func startLabH3(t testing.TB, o labOptions, document string) *labH3 {
	t.Helper()
	l := &labH3{authority: newAuthority("ca")}
	l.lab = startLabTLS(t, l.authority, o, strings.Replace(document, "protocol: https,", "protocol: https, http3: true,", 1))
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	l.udp = c.LocalAddr().String()
	f, err := c.File()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fd, err := dup(f)
	if err != nil {
		t.Fatal(err)
	}
	timeouts := server.DefaultClientTimeouts
	timeouts.Handshake = 2 * patience // quic-go measures this one
	l.lab.setTimeouts(timeouts)
	if err := l.proxy.AcceptDatagrams(0, "web", fd, server.ConnectionIDs{Secret: []byte("of all labs")}); err != nil {
		t.Fatal(err)
	}
	return l
}

func (l *labH3) tlsConfig() *tls.Config {
	return &tls.Config{RootCAs: l.authority.Pool(), ServerName: "a.example", NextProtos: []string{"h3"}}
}

// client returns an HTTP/3 client with a connection of its own.
func (l *labH3) client() *http.Client {
	tr := &http3.Transport{TLSClientConfig: l.tlsConfig(), Dial: func(
		ctx context.Context, _ string, tlsConfig *tls.Config, config *quicgo.Config,
	) (*quicgo.Conn, error) {
		config = config.Clone()
		config.HandshakeIdleTimeout = patience
		return quicgo.DialAddr(ctx, l.udp, tlsConfig, config)
	}}
	atEnd(l.t, func() { tr.Close() })
	return &http.Client{Transport: tr, Timeout: patience}
}

// startBackend runs an HTTP/1 server.
func startBackend(t testing.TB, h http.HandlerFunc) string {
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// startDualBackend runs a server that speaks HTTP/1 and unencrypted HTTP/2 on one port.
func startDualBackend(t testing.TB, h http.HandlerFunc) *httptest.Server {
	s := httptest.NewUnstartedServer(h)
	s.Config.Protocols = clearH2()
	s.Config.Protocols.SetHTTP1(true)
	s.Start()
	t.Cleanup(s.Close)
	return s
}

func exchangeH3(t *testing.T, c *http.Client, r *http.Request) (*http.Response, string) {
	t.Helper()
	res, err := c.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatalf("read the body: %v", err)
	}
	return res, string(body)
}

func newRequest(t *testing.T, method, path string, body io.Reader) *http.Request {
	t.Helper()
	r, err := http.NewRequest(method, "https://a.example"+path, body)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestHTTP3Requests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	large := strings.Repeat("0123456789abcdef", 64<<10) // 1 MiB
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Seen", fmt.Sprintf("%s %s %s len=%d te=%v", r.Method, r.Host, r.URL, r.ContentLength, r.TransferEncoding))
		switch r.URL.Path {
		case "/large":
			w.Header().Set("Content-Length", fmt.Sprint(len(large)))
			io.WriteString(w, large)
		case "/trailers":
			w.Header().Set("Trailer", "X-Sum")
			body, _ := io.ReadAll(r.Body)
			w.Write(body)
			w.Header().Set("X-Sum", "7 "+r.Trailer.Get("X-Up"))
		case "/empty":
			w.WriteHeader(204)
		default:
			body, _ := io.ReadAll(r.Body)
			w.Write(body)
		}
	})
	c := startLabH3(t, labOptions{}, listenerTLS("", backend)).client()
	for _, test := range []struct {
		name, method, path, body string
		chunked                  bool
		status                   int
		want, seen               string
	}{
		{"a GET", "GET", "/x?y=1", "", false, 200, "", "GET a.example /x?y=1 len=0 te=[]"},
		{"a HEAD", "HEAD", "/large", "", false, 200, "", "HEAD a.example /large len=0 te=[]"},
		{"a small upload", "POST", "/", "hello", false, 200, "hello", "POST a.example / len=5 te=[]"},
		{"a large upload", "PUT", "/", large, false, 200, large, "PUT a.example / len=1048576 te=[]"},
		{"an upload of unknown length", "POST", "/", large, true, 200, large, "POST a.example / len=-1 te=[chunked]"},
		{"a large response", "GET", "/large", "", false, 200, large, "GET a.example /large len=0 te=[]"},
		{"a response without content", "GET", "/empty", "", false, 204, "", "GET a.example /empty len=0 te=[]"},
	} {
		t.Run(test.name, func(t *testing.T) {
			var body io.Reader
			if test.body != "" {
				body = strings.NewReader(test.body)
				if test.chunked {
					body = io.MultiReader(body) // hides the length
				}
			}
			res, got := exchangeH3(t, c, newRequest(t, test.method, test.path, body))
			if res.Proto != "HTTP/3.0" || res.StatusCode != test.status || got != test.want || res.Header.Get("X-Seen") != test.seen {
				t.Errorf("got %s %d %s, backend saw %q", res.Proto, res.StatusCode, shorten(got), res.Header.Get("X-Seen"))
			}
			if test.method == "HEAD" && res.ContentLength != int64(len(large)) {
				t.Errorf("content-length: got %d, want %d", res.ContentLength, len(large))
			}
		})
	}
	t.Run("trailers", func(t *testing.T) {
		r := newRequest(t, "POST", "/trailers", io.MultiReader(strings.NewReader("hi")))
		r.Trailer = http.Header{"X-Up": {"5"}}
		res, got := exchangeH3(t, c, r)
		if got != "hi" || res.Trailer.Get("X-Sum") != "7 5" {
			t.Errorf("got %q, trailers %v", got, res.Trailer)
		}
	})
}

func TestHTTP3InterimResponses(t *testing.T) {
	t.Parallel()
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Link", "</a.css>; rel=preload")
		w.WriteHeader(103)
		io.WriteString(w, "ok")
	})
	c := startLabH3(t, labOptions{}, listenerTLS("", backend)).client()
	var hints []string
	trace := &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
		hints = append(hints, fmt.Sprint(code, " ", h.Get("Link")))
		return nil
	}}
	r := newRequest(t, "GET", "/", nil)
	exchangeH3(t, c, r.WithContext(httptrace.WithClientTrace(r.Context(), trace))) // no navigation, so it gets no hint
	r.Header.Set("Sec-Fetch-Mode", "navigate")
	res, got := exchangeH3(t, c, r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if res.StatusCode != 200 || got != "ok" || fmt.Sprint(hints) != "[103 </a.css>; rel=preload]" {
		t.Errorf("got %d %q, interim responses %q", res.StatusCode, got, hints)
	}
}

func TestHTTP3StreamsBothWays(t *testing.T) {
	t.Parallel()
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		control.EnableFullDuplex()
		control.Flush()
		buffer := make([]byte, 100)
		for {
			n, err := r.Body.Read(buffer)
			w.Write(bytes.ToUpper(buffer[:n]))
			control.Flush()
			if err != nil {
				return
			}
		}
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", backend))
	l.letTimeFlow() // the head waits briefly for a body, which follows the response
	c := l.client()
	reader, writer := io.Pipe()
	r := newRequest(t, "POST", "/", reader)
	res, err := c.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	for _, word := range []string{"one", "two"} { // each answer arrives before the next word is sent
		io.WriteString(writer, word)
		got := make([]byte, len(word))
		if _, err := io.ReadFull(res.Body, got); err != nil || string(got) != strings.ToUpper(word) {
			t.Fatalf("got %q, %v", got, err)
		}
	}
	writer.Close()
	if rest, err := io.ReadAll(res.Body); err != nil || len(rest) > 0 {
		t.Errorf("got %q, %v at the end", rest, err)
	}
}

func TestCancelledHTTP3RequestsEndAtTheBackend(t *testing.T) {
	t.Parallel()
	begun, cancelled := make(chan bool, 1), make(chan bool, 1)
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		begun <- true
		<-r.Context().Done()
		cancelled <- true
	})
	c := startLabH3(t, labOptions{}, listenerTLS("", backend)).client()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		<-begun
		cancel()
	}()
	if _, err := c.Do(newRequest(t, "GET", "/", nil).WithContext(ctx)); err == nil {
		t.Error("no error")
	}
	select {
	case <-cancelled:
	case <-time.After(patience):
		t.Error("the backend still works")
	}
}

func TestTruncatedResponsesResetTheHTTP3Stream(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf")
	})
	c := startLabH3(t, labOptions{}, listenerTLS("", o.addr)).client()
	res, err := c.Do(newRequest(t, "GET", "/", nil))
	if err != nil {
		return // the reset has overtaken the head
	}
	defer res.Body.Close()
	if got, err := io.ReadAll(res.Body); err == nil {
		t.Errorf("got %q without an error", got)
	}
}

func TestAltSvcIsSentWhileHTTP3IsServed(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith(ok))
	l := startLabH3(t, labOptions{}, listenerTLS("", o.addr))
	exchangeH3(t, l.client(), newRequest(t, "GET", "/", nil)) // the socket serves
	_, port, _ := net.SplitHostPort(l.udp)
	altSvc := func() string {
		p, c := l.dialTLS(&tls.Config{RootCAs: l.authority.Pool(), ServerName: "a.example"})
		defer c.Close()
		return field(p.get("/").head, "alt-svc")
	}
	if got, want := altSvc(), `h3=":`+port+`"; ma=3600`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	// The configuration is replaced first, then the socket is closed.
	l.configure(listenerTLS("", o.addr))
	l.proxy.server.OnEachThread(func(t *server.Thread) {
		for _, a := range t.H3.Listeners {
			a.Leave()
		}
	})
	if got := altSvc(); got != "clear" {
		t.Errorf("without HTTP/3: got %q, want clear", got)
	}
}

func TestOnlyAFilterReplacesTheListenersAltSvc(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\n"+backendAltSvc+"Content-Length: 0\r\n\r\n"))
	const filter = `filters: [{ headers: { response: { set: { alt-svc: 'h3=":443"' } } }, when: { path: /mapped } }]`
	l := startLabH3(t, labOptions{stock: true}, listening(filter, listenerTLS("", o.addr)))
	_, port, _ := net.SplitHostPort(l.udp)
	exchangeH3(t, l.client(), newRequest(t, "GET", "/", nil)) // the socket serves
	for _, protocol := range []string{"http/1.1", "h2"} {
		tr := &http.Transport{
			TLSClientConfig:   &tls.Config{RootCAs: l.authority.Pool(), NextProtos: []string{protocol}},
			ForceAttemptHTTP2: protocol == "h2",
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", l.addr)
			},
		}
		defer tr.CloseIdleConnections()
		for path, want := range map[string]string{"/": `h3=":` + port + `"; ma=3600`, "/mapped": `h3=":443"`} {
			res, _ := exchangeH3(t, &http.Client{Transport: tr, Timeout: patience}, newRequest(t, "GET", path, nil))
			if got := res.Header["Alt-Svc"]; !slices.Equal(got, []string{want}) {
				t.Errorf("%s %s: got %q, want %q", res.Proto, path, got, want)
			}
		}
	}
}

func TestDrainsEndHTTP3ConnectionsWithoutLosingRequests(t *testing.T) {
	t.Parallel()
	release := make(chan bool)
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			<-release
		}
		io.WriteString(w, "ok")
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", backend))
	c := l.client()
	exchangeH3(t, c, newRequest(t, "GET", "/", nil))
	result := make(chan string, 1)
	go func() {
		res, err := c.Get("https://a.example/slow")
		if err != nil {
			result <- err.Error()
			return
		}
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		result <- fmt.Sprint(string(body), err)
	}()
	l.await(func() bool { return l.proxy.Stats().Requests == 1 })
	l.drainUntil(time.Now().Add(patience))
	l.outlast(time.Second)
	l.await(func() bool { // new connections are refused
		conn, err := quicgo.DialAddr(t.Context(), l.udp, l.tlsConfig(), nil)
		if err == nil {
			conn.CloseWithError(0, "")
		}
		return err != nil && strings.Contains(err.Error(), "CONNECTION_REFUSED")
	})
	close(release)
	if got := <-result; got != "ok<nil>" {
		t.Errorf("the request in progress: %s", got)
	}
	l.advanceUntil(time.Second, func() bool { return l.proxy.server.Connections.Load() == 0 })
	select {
	case <-l.proxy.Done():
	case <-time.After(2 * patience):
		t.Error("the drain has not ended")
	}
}

// setTimeouts changes the timeouts for HTTP/3.
func (l *labH3) setTimeouts(change func(*server.TimeoutsH3)) {
	runOnLoop(l.lab, func() { change(&l.proxy.server.Threads[0].H3.Timeouts) })
}

func TestRequestsWhoseStreamEndsLateHaveNoBody(t *testing.T) {
	t.Parallel()
	const lateEnd = 200 * time.Millisecond
	heads := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		for h := c.request(); h != ""; h = c.request() {
			heads <- field(h, "transfer-encoding")
			c.send(ok)
		}
	})
	l := startLabH3(t, labOptions{}, listenerTLS("", o.addr))
	for _, test := range []struct {
		name     string
		method   string
		encoding string
	}{
		{"the end arrives in time", "GET", ""},
		{"that of a DELETE", "DELETE", ""},
		{"that of a POST", "POST", ""},
		{"the end does not arrive", "GET", "chunked"},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := l.raw()
			s := r.open(requestH3(test.method, "/"))
			l.await(func() bool { // the head has arrived
				seen := make(chan bool)
				l.proxy.server.Threads[0].Loop.Post(func() {
					delayed := false
					l.proxy.server.Threads[0].Clients.Each(func(c server.ClientConn) {
						if c, ok := c.(*server.ServerH3); ok {
							delayed = delayed || len(c.Streams) > 0 && c.Streams[0].Delayed
						}
					})
					seen <- delayed
				})
				return <-seen
			})
			l.advance(lateEnd - loop.Tick)
			if test.encoding == "" {
				s.Close()
			} else {
				l.outlast(loop.Tick)
			}
			select {
			case got := <-heads:
				if got != test.encoding {
					t.Errorf("transfer-encoding: got %q, want %q", got, test.encoding)
				}
			case <-time.After(patience):
				t.Error("the backend got no request")
			}
		})
	}
}

func TestRequestsOfAClosedHTTP3ConnectionAreLoggedAsAborted(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", startOrigin(t, func(c *peer) { c.readAll() }).addr))
	log := l.startLog()
	r := l.raw()
	r.open(requestH3("GET", "/")).Close()
	l.await(func() bool { return l.proxy.Stats().Requests == 1 })
	runOnLoop(l.lab, func() { // the control stream may be the first to report the end
		l.proxy.server.Threads[0].Clients.Each(func(c server.ClientConn) {
			(&server.ControlH3{Conn: c.(*server.ServerH3), Typed: true}).Ended(&quicgo.ApplicationError{Remote: true})
		})
	})
	r.conn.CloseWithError(quicgo.ApplicationErrorCode(h3.NoError), "")
	if line := <-log.lines; line["reason"] != string(lb.ClientAbort) {
		t.Errorf("got %v", line)
	}
}

func TestHTTP3ClientsGetALongGeneratedBody(t *testing.T) {
	long := strings.Repeat("0123456789", 100_000)
	respond := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Status: 200, Body: []byte(long)}, nil }}
	document := strings.Replace(listenerTLS("", "127.0.0.1:1"), "protocol: https,", "protocol: https, filters: [long],", 1)
	c := startLabH3(t, labOptions{filters: map[string]l7.Filter{"long": respond}}, document).client()
	if _, body := exchangeH3(t, c, newRequest(t, "GET", "/", nil)); body != long {
		t.Errorf("got %d of %d bytes", len(body), len(long))
	}
}

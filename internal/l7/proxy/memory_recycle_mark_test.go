package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quic-go/qpack"
	"github.com/quic-go/quic-go/quicvarint"
	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// Alice's requests have her name in every part. After them, Bob sends a request that ends early, and so fills the
// recycled objects only partly. The listener copies all that it can into responses, log lines and requests to backends.
func TestNoRequestShowsDataOfAnEarlierOne(t *testing.T) {
	t.Parallel()
	for name, send := range brokenRequests() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startMarkLab(t)
			l.sendMarked()
			marked := l.takeOutput()
			for _, place := range []string{"response", "access log", "trace", "request at the backend"} {
				if text := marked[place]; !strings.Contains(text, "alice") {
					t.Fatalf("the mark never reaches the %s, so a search there proves nothing: %s", place, text)
				}
			}
			l.shortenTimeouts()
			l.note("response", send(l))
			for _, r := range l.proxy.FailedRequests() {
				l.note("log", fmt.Sprintf("%#v %s", r, r.Head))
			}
			for place, text := range l.takeOutput() {
				if markOrPoison.MatchString(text) {
					t.Errorf("Bob's %s has data of Alice: %s", place, text)
				}
			}
		})
	}
}

// Tests overwrite the memory of a finished request, so a stale string may show the poison instead of the mark.
var markOrPoison = regexp.MustCompile(`(?i)alice|!!!|%21%21|spoiled|kept without`)

// brokenRequests returns the ways in which a request can be incomplete, rejected or late. Each returns what the client received.
func brokenRequests() map[string]func(*markLab) string {
	all := map[string]func(*markLab) string{}
	const post = "POST / HTTP/1.1\r\nHost: b\r\n"
	const chunked = post + "Transfer-Encoding: chunked\r\n\r\n"
	for name, text := range map[string]string{
		"silence":            "",
		"empty line":         "\r\n",
		"part of a method":   "G",
		"part of a preface":  "P",
		"wrong preface":      "PRI * HTTP/2.0\r\n\r\nXX",
		"part of a target":   "GET /b",
		"part of a head":     post + "Cookie: ",
		"other protocol":     "\x16\x03\x01\x00\x01\x01",
		"other version":      "GET / HTTP/3.0\r\n\r\n",
		"no host":            "GET / HTTP/1.1\r\n\r\n",
		"bad field":          post + "no colon\r\n\r\n",
		"bad length":         post + "Content-Length: x\r\n\r\n",
		"bad expectation":    post + "Expect: x\r\n\r\n",
		"connect":            "CONNECT b:1 HTTP/1.1\r\nHost: b:1\r\n\r\n",
		"long target":        "GET /" + strings.Repeat("b", 17<<10) + " HTTP/1.1\r\n",
		"many fields":        post + strings.Repeat("B: b\r\n", 101) + "\r\n",
		"part of a body":     post + "Content-Length: 2\r\n\r\nb",
		"bad chunk":          chunked + "x\r\n",
		"part of a trailer":  chunked + "0\r\nB",
		"part of the second": "GET / HTTP/1.1\r\nHost: b\r\n\r\nP",
		"backend closes":     "GET /abort HTTP/1.0\r\n\r\n",
		"backend is silent":  "GET /hang HTTP/1.1\r\nHost: b\r\n\r\n",
		"fetch fails":        "GET /cache/abort HTTP/1.1\r\nHost: b\r\n\r\n",
	} {
		all["HTTP1 "+name] = func(l *markLab) string {
			waits, leaves, secure := l.dial().send(text), l.dial().send(text), l.dialSecure().send(text)
			leaves.closeWrite()
			return waits.readAll() + leaves.readAll() + secure.readAll()
		}
	}
	head := func(method, path string, more ...string) []string {
		return append([]string{":method", method, ":scheme", "https", ":authority", "b", ":path", path}, more...)
	}
	for name, fields := range map[string][]string{
		"no pseudo-fields":  {"b", "b"},
		"no path":           {":method", "GET", ":scheme", "https"},
		"no authority":      {":method", "GET", ":scheme", "https", ":path", "/"},
		"connect":           {":method", "CONNECT", ":authority", "b:1"},
		"bad field":         head("GET", "/", "connection", "close"),
		"two hosts":         head("GET", "/", "host", "c"),
		"many fields":       head("GET", "/", slices.Repeat([]string{"b", "b"}, 101)...),
		"missing body":      head("POST", "/h2", "content-length", "2"),
		"backend resets":    head("GET", "/h2/abort"),
		"backend is silent": head("GET", "/h2/hang"),
	} {
		end := name != "missing body"
		all["HTTP2 "+name] = func(l *markLab) string { return l.sendH2(func(r *raw) { r.head(1, end, fields...) }) }
		all["HTTP3 "+name] = func(l *markLab) string { return l.sendH3(section(fields...), end) }
	}
	all["HTTP2 part of a head"] = func(l *markLab) string {
		return l.sendH2(func(r *raw) { r.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x82}}) })
	}
	all["HTTP2 canceled"] = func(l *markLab) string {
		return l.sendH2(func(r *raw) { r.head(1, false, head("POST", "/")...); r.fr.WriteRSTStream(1, http2.ErrCodeCancel) })
	}
	all["HTTP3 part of a head"] = func(l *markLab) string { return l.sendH3(requestH3("GET", "/")[:4], false) }
	all["HTTP3 truncated head"] = func(l *markLab) string { return l.sendH3(requestH3("GET", "/")[:4], true) }
	all["HTTP3 empty stream"] = func(l *markLab) string { return l.sendH3(nil, true) }
	return all
}

// markLab is a proxy with all protocols that collects its output. Its lab dials the plain listener.
type markLab struct {
	*labH3
	secureAddr string
	accessLog  *os.File // for reading

	mu     sync.Mutex
	output map[string]string // by place
}

const markConfig = `
workers: { processes: 1 }
cache: { memory: 16MiB }
trace: { to: "http://collector", share: 100%% }
log: { fields: { all: %[1]s } }
listeners:
  web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] }, filters: [%[2]s] }
  plain: { bind: "127.0.0.1:2", filters: [%[2]s] }
routes:
  - { match: { path: /cache }, filters: [compress, cache: { ttl: 1h }], pool: one }
  - { match: { host: b, path: /h2 }, timeout: { request: 50ms, idle: 50ms }, pool: two }
  - { match: { host: b }, timeout: { request: 50ms, idle: 50ms }, filters: [headers: { request: { set: { x-all: %[1]s } } }], pool: one }
  - { match: { path: /h2 }, pool: two }
  - { pool: one }
pools:
  one: { backends: ["%[3]s"] }
  two: { protocol: http2, backends: ["%[4]s"] }
`

func startMarkLab(t *testing.T) *markLab {
	l := &markLab{output: map[string]string{}}
	access, err := os.Create(filepath.Join(t.TempDir(), "access.log"))
	if err == nil {
		l.accessLog, err = os.Open(access.Name())
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { access.Close(); l.accessLog.Close() })
	const all = `"{method} {host} {uri} {query.q} {cookie.session} {header.x-user} {tls.server_name}"`
	l.labH3 = startLabH3(t, labOptions{
		stock: true, access: access,
		log:  slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug})),
		span: func(text []byte) { l.note("trace", string(text)) },
	}, fmt.Sprintf(markConfig, all, "headers: { response: { set: { x-all: "+all+
		" } } }", startBackend(t, l.serve), startH2Origin(t, 10, l.serve).addr))
	l.secureAddr, l.addr = l.addr, l.listenAs("plain")
	return l
}

// serve is the backend. It returns the request in the head, the body and the trailers of its response.
func (l *markLab) serve(w http.ResponseWriter, r *http.Request) {
	l.note("request at the backend", fmt.Sprint(r.Method, r.Host, r.URL, r.Header))
	body, _ := io.ReadAll(r.Body)
	l.note("request at the backend", fmt.Sprint(string(body), r.Trailer))
	switch filepath.Base(r.URL.Path) {
	case "abort":
		panic(http.ErrAbortHandler)
	case "hang":
		<-r.Context().Done()
	}
	w.Header().Set("X-User", r.Header.Get("X-User"))
	w.Header().Set(http.TrailerPrefix+"X-Last", r.Header.Get("X-User"))
	io.WriteString(w, strings.Repeat(r.URL.Path, 200))
}

// sendMarked sends enough requests on each protocol to fill the quarantine of every free list.
func (l *markLab) sendMarked() {
	dial := func(_ context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, l.secureAddr) }
	one := &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	two := &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	for i, c := range []*http.Client{{Transport: one}, {Transport: two}, l.client()} {
		for j, route := range slices.Repeat([]string{"", "/h2", "/cache"}, 2) {
			r, _ := http.NewRequest("GET", fmt.Sprintf("https://alice.example%s/alice?q=alice%d%d", route, i, j), nil)
			r.Header = http.Header{"Cookie": {"session=alice; theme=alice"}, "X-User": {"alice"}, "X-Request-Id": {"alice"}, "User-Agent": {"alice"}}
			if route != "/cache" {
				r.Method, r.Body, r.Trailer = "ALICE", io.NopCloser(strings.NewReader("alice")), http.Header{"X-Last": {"alice"}}
			}
			res, body := exchangeH3(l.t.(*testing.T), c, r)
			if res.StatusCode != 200 {
				l.t.Fatalf("%s by %s: got %s", r.URL, res.Proto, res.Status)
			}
			l.note("response", fmt.Sprint(res.Header, body))
		}
		c.CloseIdleConnections()
	}
}

func (l *markLab) shortenTimeouts() {
	l.letTimeFlow()
	const short = 100 * time.Millisecond
	l.lab.setTimeouts(server.ClientTimeouts{Head: short, KeepAlive: short, Linger: short, Handshake: patience})
	l.setTimeoutsH2(func(to *engine.TimeoutsH2) { to.Idle, to.LingerSilence, to.GoawayDelay = short, short, short })
	l.setTimeouts(func(to *server.TimeoutsH3) { to.Check = short })
}

func (l *markLab) dialSecure() *peer {
	return newPeer(l.t, tls.Client(dialWithBuffer(l.t, l.secureAddr, 64<<10), &tls.Config{InsecureSkipVerify: true}))
}

// sendH2 returns the frames that follow those of write, up to the end of the connection.
func (l *markLab) sendH2(write func(*raw)) (received string) {
	r := l.lab.raw()
	write(r)
	for !strings.HasSuffix(received, "EOF") {
		received += r.next()
	}
	return received
}

// sendH3 writes p to a stream, and returns the response with its head decoded.
func (l *markLab) sendH3(p []byte, end bool) string {
	s := l.raw().open(p)
	s.SetDeadline(time.Now().Add(patience))
	if end {
		s.Close()
	}
	frames, err := io.ReadAll(s)
	received := fmt.Sprintf("%q %v", frames, err)
	if rest, isHead := bytes.CutPrefix(frames, []byte{1}); isHead {
		size, n, _ := quicvarint.Parse(rest)
		next := qpack.NewDecoder().Decode(rest[n:min(len(rest), n+int(size))])
		for f, err := next(); err == nil; f, err = next() {
			received += " " + f.Name + "=" + f.Value
		}
	}
	return received
}

func (l *markLab) note(place, text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.output[place] += text + "\n"
}

// Write receives the log of the proxy.
func (l *markLab) Write(p []byte) (int, error) {
	l.note("log", string(p))
	return len(p), nil
}

// takeOutput waits for the end of all requests, and returns the output since its last call.
func (l *markLab) takeOutput() map[string]string {
	ended := poll.Until(patience, time.Millisecond, func() (idle bool) {
		runOnLoop(l.lab, func() { idle = len(l.proxy.server.Threads[0].Active) == 0 })
		return idle
	})
	if !ended {
		l.t.Fatal("a request does not end")
	}
	l.proxy.Flush()
	lines, _ := io.ReadAll(l.accessLog)
	l.note("access log", string(lines))
	l.mu.Lock()
	defer l.mu.Unlock()
	output := l.output
	l.output = map[string]string{}
	return output
}

package proxy

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// A loop keeps its processor while it polls, so parallel tests need more of them than a small host has.
func init() { runtime.GOMAXPROCS(max(8, runtime.GOMAXPROCS(0))) }

// patience is the timeout of everything that a test waits for.
const patience = 30 * time.Second

// lab is a proxy under test with one listener, "web".
type lab struct {
	t     testing.TB
	proxy *Proxy
	addr  string
	stop  context.CancelFunc
	ended chan struct{} // closed when the proxy has stopped
	clock *testClock    // nil after useRealClock
	files map[string][]byte

	cacheOpened sync.Once
}

type labOptions struct {
	threads int
	filters map[string]l7.Filter
	stock   bool              // also the filters of package filter
	files   map[string][]byte // referenced by the configuration
	flight  []byte
	cache   *os.File // shared with other proxies
	disks   []cache.Disk
	limits  *os.File            // shared with other proxies
	store   *cachestore.Storage // in the place of cache and disks
	log     *slog.Logger
	access  *os.File
	span    func([]byte)
	spool   spool.Disk
}

// startLab runs a proxy with a configuration. Its clock stands still; see testClock.
func startLab(t testing.TB, o labOptions, document string) *lab {
	t.Helper()
	filters := map[string]stock.Builder{}
	if o.stock {
		maps.Copy(filters, filter.All)
	}
	for name, f := range o.filters {
		filters[name] = func(config.Node) (l7.Filter, error) { return f, nil }
	}
	options := Options{
		Threads: max(1, o.threads), Filters: filters, Log: o.log, Access: o.access, Span: o.span,
		Flight: o.flight, Cache: o.cache, Disks: o.disks, Limits: o.limits, Spool: o.spool,
	}
	clock := clockOf(t)
	if clock != nil {
		options.Clock = clock.Now
	}
	p, err := New(options)
	if err != nil {
		t.Fatal(err)
	}
	p.cache.Memory.Store = o.store
	l := &lab{t: t, proxy: p, files: o.files, ended: make(chan struct{}), clock: clock}
	l.configure(document)
	ctx, cancel := context.WithCancel(context.Background())
	l.stop = cancel
	go func() {
		defer close(l.ended)
		if err := p.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	atEnd(t, func() { cancel(); <-l.ended })
	if clock != nil {
		clock.add(l)
	}
	l.addr = l.listenAs("web")
	return l
}

// atEnd is t.Cleanup for a function that refers to a lab. Package testing keeps the cleanups of parallel tests until the
// process exits, and thousands of stopped proxies would take gigabytes.
func atEnd(t testing.TB, cleanup func()) {
	t.Cleanup(func() {
		cleanup()
		cleanup = nil
	})
}

func (l *lab) prepare(generation uint64, cfg *config.Config) *Snapshot {
	l.t.Helper()
	// The default limit depends on the host, and would count the memory of all other tests.
	cfg.Limits.Memory = cmp.Or(cfg.Limits.Memory, 64<<30)
	s, err := l.proxy.Prepare(generation, cfg, l.files)
	if err != nil {
		l.t.Fatal(err)
	}
	return s
}

func (l *lab) configure(document string) {
	l.t.Helper()
	cfg, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		l.t.Fatalf("%v\n%s", err, document)
	}
	l.proxy.Commit(l.prepare(1, cfg))
	if l.clock != nil && l.proxy.cache.Memory.Store != nil {
		l.cacheOpened.Do(l.clock.catchUp) // the cache storage cannot represent a time before its creation
		l.letTimeFlow()                   // a fetch polls for free memory, and a reader for the progress of other workers
	}
}

// listenAs makes every thread accept the connections of a listener on a duplicate of one socket, and returns its address.
func (l *lab) listenAs(listener string) string {
	l.t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		l.t.Fatal(err)
	}
	return l.acceptOn(listener, ln)
}

// acceptOn is listenAs with a given socket, which it closes.
func (l *lab) acceptOn(listener string, ln net.Listener) string {
	l.t.Helper()
	defer ln.Close()
	for i := range l.proxy.server.Threads {
		f, err := ln.(*net.TCPListener).File()
		if err != nil {
			l.t.Fatal(err)
		}
		fd, err := dup(f)
		f.Close()
		if err != nil {
			l.t.Fatal(err)
		}
		if err := l.proxy.Accept(i, listener, fd); err != nil {
			l.t.Fatal(err)
		}
	}
	return ln.Addr().String()
}

// pool returns a configuration that sends all requests to these backends.
func pool(backends ...string) string { return routed("", backends...) }

// routed is pool with more keys in its route, in YAML flow style.
func routed(route string, backends ...string) string {
	if route != "" {
		route = ", " + route
	}
	return fmt.Sprintf("listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { pool: app%s }\npools:\n  app: { backends: [%s] }\n",
		route, `"`+strings.Join(backends, `", "`)+`"`)
}

// listening adds keys to the listener of a configuration made by pool or routed.
func listening(keys, document string) string {
	return strings.Replace(document, `bind: "127.0.0.1:1"`, `bind: "127.0.0.1:1", `+keys, 1)
}

// origin is a scripted backend. script serves each connection on its own goroutine. The
// connection closes when it returns.
type origin struct {
	addr  string
	conns atomic.Int64
	mu    sync.Mutex
	open  []net.Conn
}

func startOrigin(t testing.TB, script func(c *peer)) *origin {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	o := &origin{addr: ln.Addr().String()}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			o.mu.Lock()
			o.open = append(o.open, c)
			n := int(o.conns.Add(1))
			o.mu.Unlock()
			serving.Go(func() {
				defer c.Close()
				script(&peer{t: t, Conn: c, r: bufio.NewReader(c), number: n})
			})
		}
	})
	t.Cleanup(func() {
		ln.Close()
		o.mu.Lock()
		for _, c := range o.open {
			c.Close()
		}
		o.mu.Unlock()
		serving.Wait()
	})
	return o
}

// respondWith returns a script that sends the same response to every request.
func respondWith(response string) func(*peer) {
	return func(c *peer) {
		for c.request() != "" {
			c.send(response)
		}
	}
}

// peer is one end of a connection, which tests write and read directly.
type peer struct {
	t testing.TB
	net.Conn
	r            *bufio.Reader
	number       int // the origin numbers its connections from 1
	requestCount int // for scripts
}

func newPeer(t testing.TB, c net.Conn) *peer { return &peer{t: t, Conn: c, r: bufio.NewReader(c)} }

func (l *lab) dial() *peer {
	l.t.Helper()
	c, err := net.Dial("tcp", l.addr)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { c.Close() })
	return &peer{t: l.t, Conn: c, r: bufio.NewReader(c)}
}

// send writes s. If that fails, the next read reports it.
func (p *peer) send(s string) *peer {
	p.SetWriteDeadline(time.Now().Add(patience))
	io.WriteString(p.Conn, s)
	return p
}

// line reads a line without its end; "" at the end of the connection.
func (p *peer) line() string {
	p.SetReadDeadline(time.Now().Add(patience))
	s, _ := p.r.ReadString('\n')
	return strings.TrimRight(s, "\r\n")
}

// head reads a head and joins its lines by newlines; "" at the end of the connection.
func (p *peer) head() string {
	var lines []string
	for {
		line := p.line()
		if line == "" {
			return strings.Join(lines, "\n")
		}
		lines = append(lines, line)
	}
}

// request reads the head of a request.
func (p *peer) request() string { return p.head() }

// body reads n bytes.
func (p *peer) body(n int) string {
	b := make([]byte, n)
	p.SetReadDeadline(time.Now().Add(patience))
	got, err := io.ReadFull(p.r, b)
	if err != nil {
		return string(b[:got]) + "<" + err.Error() + ">"
	}
	return string(b)
}

// readAll reads until the connection ends. It appends "<reset>" or another error to the
// result.
func (p *peer) readAll() string {
	p.SetReadDeadline(time.Now().Add(patience))
	b, err := io.ReadAll(p.r)
	if err != nil {
		return string(b) + "<" + errorText(err) + ">"
	}
	return string(b)
}

func errorText(err error) string {
	var n net.Error
	if errors.As(err, &n) && n.Timeout() {
		return "timeout"
	}
	if strings.Contains(err.Error(), "reset") {
		return "reset"
	}
	return err.Error()
}

// response is a response as the client received it.
type response struct {
	status  string // the first line
	head    string // the other lines
	body    string
	trailer string
}

// field returns the value of a header field, or "". It joins several values by a bar.
func field(head, name string) string {
	var values []string
	for line := range strings.Lines(head) {
		if n, v, ok := strings.Cut(strings.TrimSpace(line), ":"); ok && strings.EqualFold(n, name) {
			values = append(values, strings.TrimSpace(v))
		}
	}
	return strings.Join(values, "|")
}

// response reads a response, but not to a HEAD request.
func (p *peer) response() response {
	p.t.Helper()
	r := response{}
	r.status, r.head, _ = strings.Cut(p.head(), "\n")
	status, _, _ := strings.Cut(strings.TrimPrefix(r.status, "HTTP/1.1 "), " ")
	switch {
	case r.status == "" || strings.HasPrefix(status, "1") || status == "204" || status == "304":
	case field(r.head, "transfer-encoding") == "chunked":
		r.body, r.trailer = p.chunks()
	case field(r.head, "content-length") != "":
		n := 0
		fmt.Sscan(field(r.head, "content-length"), &n)
		r.body = p.body(n)
	default:
		r.body = p.readAll()
	}
	return r
}

// chunks reads a chunked body with its trailers. The result ends with "<cut>" if the body
// is truncated.
func (p *peer) chunks() (body, trailer string) {
	var b strings.Builder
	for {
		line := p.line()
		var n int
		if _, err := fmt.Sscanf(line, "%x", &n); err != nil {
			return b.String() + "<cut>", ""
		}
		if n == 0 {
			return b.String(), p.head()
		}
		b.WriteString(p.body(n))
		p.line()
	}
}

// get sends a GET of a path and returns the response.
func (p *peer) get(path string) response {
	p.t.Helper()
	return p.send("GET " + path + " HTTP/1.1\r\nHost: a.example\r\n\r\n").response()
}

func (r response) want(t testing.TB, status, body string) {
	t.Helper()
	if !strings.HasPrefix(r.status, "HTTP/1.1 "+status) || r.body != body {
		t.Errorf("got %q %q, want %s %q\n%s", r.status, shorten(r.body), status, shorten(body), r.head)
	}
}

func shorten(s string) string {
	if len(s) > 200 {
		return fmt.Sprintf("%s... (%d bytes)", s[:100], len(s))
	}
	return s
}

// wantClosed checks that the proxy closes the connection without a response.
func (p *peer) wantClosed(t testing.TB) {
	t.Helper()
	if rest := p.readAll(); rest != "" && rest != "<reset>" {
		t.Errorf("got %q, want the connection's end", shorten(rest))
	}
}

const ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"

func (p *peer) closeWrite() { p.Conn.(*net.TCPConn).CloseWrite() }

// setTimeouts changes the timeouts of a lab without clients. All threads read them, and the race detector does not see
// that a client connects only afterwards, so each thread takes a turn before setTimeouts returns.
func (l *lab) setTimeouts(to server.ClientTimeouts) {
	runOnLoop(l, func() { l.proxy.server.SetTimeouts(to) })
	l.finishTurn()
}

// exchangeOf returns the exchange that contains a stock filter's session as its first field.
func exchangeOf(s *l7.Session) *engine.Exchange { return (*engine.Exchange)(unsafe.Pointer(s)) }

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const config = `
listeners:
  tcp: { bind: "127.0.0.1:{port}", protocol: tcp, pool: lines }
  tls: { bind: "{tls}", protocol: tls, pool: lines, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
  h1: { bind: "{http1}", protocol: https, http2: false, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
  h2: { bind: "{http2}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
routes: [ { pool: web } ]
pools: { lines: { backends: ["{origin}"] }, web: { backends: ["{web}"] } }
`

// The clients have all combinations of these. Suite 0 is TLS 1.3, where crypto/tls offers no choice.
var (
	protocols = []string{"tls", "http1", "tcp", "tls", "http2"}
	suites    = []uint16{0, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, 0, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
		0, tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256}
)

// A site is lbd with origins that send numbered lines without a request. So each holder of a connection seals records.
type site struct {
	options
	workers int
	proxy   *rig.Running
	origins []*rig.Origin
	clients []*client
	log     []byte // lbd's log; set by finish
}

func startSite(o options, workers int) (s *site, err error) {
	s = &site{options: o, workers: workers}
	lines, err := rig.TCPOrigin(func(c net.Conn) { go sendLines(c); checkLines(c, func(int) {}); c.Close() })
	if err != nil {
		return s, err
	}
	s.origins = append(s.origins, lines)
	web, err := rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { sendLines(w) })})
	if err != nil {
		return s, err
	}
	s.origins = append(s.origins, web)
	lbd := rig.LBDWith(workers, config)
	lbd.Command = func(dir, config string) *exec.Cmd {
		return exec.Command("sh", "-c", `exec "$0" run -c "$1" 2>"$2"/log`, o.lbd, config, dir)
	}
	lbd.Config = strings.Replace(lbd.Config, "level: error", "level: warn", 1)
	at := map[string]string{"tls": rig.FreeAddr(), "http1": rig.FreeAddr(), "http2": rig.FreeAddr()}
	s.proxy, err = lbd.Start(lines.Addr, "{web}", web.Addr, "{tls}", at["tls"], "{http1}", at["http1"], "{http2}", at["http2"])
	if err != nil {
		return s, err
	}
	if err := s.proxy.Node().AwaitReady(workers); err != nil {
		return s, err
	}
	at["tcp"] = s.proxy.Addr
	for i := range o.connections {
		protocol := protocols[i%len(protocols)]
		c, err := connect(at[protocol], protocol, suites[i%len(suites)])
		if err != nil {
			return s, err
		}
		s.clients = append(s.clients, c)
	}
	return s, nil
}

// oldWorker returns the name and the process of the worker whose connections move.
func (s *site) oldWorker() (name string, pid int, err error) {
	status, err := s.proxy.Node().Status()
	if err != nil || len(status.Workers) == 0 {
		return "", 0, fmt.Errorf("the status has no worker (%v)", err)
	}
	return status.Workers[0].Name, status.Workers[0].PID, nil
}

// handOver upgrades the only worker, or drains one of two.
func (s *site) handOver(worker string) error {
	if s.workers > 1 {
		return s.proxy.Node().Change("/v1/workers/drain", fmt.Sprintf(`{"name":%q,"drain":true}`, worker))
	}
	return s.proxy.Node().BeginUpgrade(s.other)
}

func (s *site) close() {
	for _, c := range s.clients {
		c.wire.Conn.Close()
	}
	if s.proxy != nil {
		s.proxy.Kill()
	}
	for _, o := range s.origins {
		o.Close()
	}
}

// lost waits for further lines on each connection, and returns the errors of those that have ended or are silent.
func (s *site) lost() (all []error) {
	const more = 4 // lines; two holders would both have sent some
	end := time.Now().Add(s.patience)
	time.Sleep(more * interval) // for the lines that waited in buffers
	for _, c := range s.clients {
		c.mark = c.lines.Load()
	}
	for _, c := range s.clients {
		alive := poll.Until(time.Until(end), 10*time.Millisecond, func() bool { return c.err() != nil || c.lines.Load() >= c.mark+more })
		if err := c.err(); err != nil || !alive {
			all = append(all, fmt.Errorf("%s: %w", c.name, cmp.Or(err, errors.New("the connection is silent"))))
		}
	}
	return all
}

// finish ends the proxy, and checks the captures. It returns the number of records and the first error.
func (s *site) finish() (records int, first error) {
	s.log, _ = os.ReadFile(filepath.Join(s.proxy.Dir, "log"))
	s.proxy.Kill()
	for _, c := range s.clients {
		<-c.ended
		n, err := c.check()
		records += n
		if err != nil && (first == nil || errors.Is(err, errReused)) {
			first = fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return records, first
}

const interval = 100 * time.Millisecond

func line(n int) string { return fmt.Sprintf("%d %s\n", n, strings.Repeat("x", n*37%200)) }

func sendLines(w io.Writer) {
	for n := 0; ; n++ {
		if _, err := io.WriteString(w, line(n)); err != nil {
			return
		}
		if f, ok := w.(http.Flusher); ok {
			f.Flush()
		}
		time.Sleep(interval)
	}
}

var errWrongLine = errors.New("wrong content")

// checkLines reads lines until an error, and reports the number of each.
func checkLines(r io.Reader, received func(int)) error {
	for in, n := bufio.NewReader(r), 0; ; n++ {
		got, err := in.ReadString('\n')
		if !strings.HasPrefix(line(n), got) {
			return fmt.Errorf("%w: line %d is %.20q", errWrongLine, n, got)
		}
		if err != nil {
			return err
		}
		received(n)
	}
}

// A client checks the lines of one connection. Without HTTP it returns them, and the origin closes after a wrong one.
type client struct {
	name    string
	wire    *recorder
	secure  *tls.Conn // nil for plain TCP
	keyLog  strings.Builder
	lines   atomic.Int64
	mark    int64 // owned by site.lost
	failure atomic.Pointer[error]
	ended   chan struct{} // the capture is complete
}

func connect(addr, protocol string, suite uint16) (*client, error) {
	raw, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	c := &client{name: protocol, wire: &recorder{Conn: raw}, ended: make(chan struct{})}
	var conn net.Conn = c.wire
	if protocol != "tcp" {
		config := &tls.Config{InsecureSkipVerify: true, KeyLogWriter: &c.keyLog, CurvePreferences: []tls.CurveID{tls.X25519}}
		if suite != 0 {
			config.MaxVersion, config.CipherSuites = tls.VersionTLS12, []uint16{suite}
		}
		if protocol == "http2" {
			config.NextProtos = []string{"h2"}
		}
		c.secure = tls.Client(c.wire, config)
		if err := c.secure.Handshake(); err != nil {
			return nil, errors.Join(err, raw.Close())
		}
		conn, c.name = c.secure, protocol+" with "+tls.CipherSuiteName(c.secure.ConnectionState().CipherSuite)
	}
	go func() {
		err := c.receive(conn, strings.HasPrefix(protocol, "http"))
		c.failure.Store(&err)
		io.Copy(io.Discard, c.wire) // a second holder may send after an alert
		close(c.ended)
	}()
	return c, nil
}

func (c *client) receive(conn net.Conn, overHTTP bool) error {
	if !overHTTP {
		return checkLines(conn, func(n int) { c.lines.Add(1); io.WriteString(conn, line(n)) })
	}
	t := &http.Transport{
		ForceAttemptHTTP2: true, DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	}
	res, err := (&http.Client{Transport: t}).Get("https://lab.example/")
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return checkLines(res.Body, func(int) { c.lines.Add(1) })
}

func (c *client) err() error {
	if failure := c.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// check returns the number of records. Each capture also proves that the check finds a repeated record.
func (c *client) check() (records int, err error) {
	if c.secure != nil {
		all := c.capture()
		if records, err = all.check(); err != nil {
			return records, err
		}
		whole := split(all.received)
		all.received = slices.Concat(append(whole, whole[len(whole)-1])...)
		if _, err := all.check(); !errors.Is(err, errReused) {
			return records, fmt.Errorf("the check misses a planted duplicate: %v", err)
		}
	}
	if errors.Is(c.err(), errWrongLine) {
		return records, c.err()
	}
	return records, nil
}

func (c *client) capture() capture {
	state := c.secure.ConnectionState()
	c.wire.mu.Lock()
	defer c.wire.mu.Unlock()
	return capture{c.wire.received, c.keyLog.String(), state.Version, state.CipherSuite}
}

// A recorder keeps the bytes that it reads.
type recorder struct {
	net.Conn
	mu       sync.Mutex // guards the field below, and keeps it in the order of the stream
	received []byte
}

func (r *recorder) Read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := r.Conn.Read(b)
	r.received = append(r.received, b[:n]...)
	return n, err
}

// Close leaves the connection open, so that the capture continues after an error of TLS or HTTP.
func (r *recorder) Close() error { return nil }

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// patience is the default timeout of a case.
const patience = 3 * time.Second

// world has the proxy's address and the origin of a case. Cases run one after the other.
type world struct {
	proxy  string
	h2     string // address for HTTP/2 without TLS
	origin *origin
	// backendH2 serves /h2/, and drain drains the proxy.
	backendH2 *originH2
	// backendGRPC serves /grpc/ and, through the filter grpc_web, /web/.
	backendGRPC *originGRPC
	drain       func() error
	tls         *worldTLS
	// second means that the proxy routes /two/ to a closed port and the origin, /none/ to the
	// closed port, /hang/ to an address that never accepts, /both/ to that and the origin,
	// /slow/ to the origin with a short response timeout, /late/ and (with repeated POSTs)
	// /latecall/ to a backend that never responds and the origin.
	second bool
	// headTimeout is the proxy's timeout of a whole head.
	headTimeout time.Duration
}

// origin is a scripted backend.
type origin struct {
	ln   net.Listener
	mu   sync.Mutex // guards the fields below
	do   func(*conn)
	log  []request
	open map[*conn]bool
	made int // connections during the current case
}

// conn is one end of a connection with methods for single bytes and lines.
type conn struct {
	net.Conn
	r      *bufio.Reader
	o      *origin
	number int // numbers the current case's connections from 1; 0 if it is from an earlier case
}

func startOrigin() (*origin, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	o := &origin{ln: ln, do: echo, open: map[*conn]bool{}}
	go rig.Accept(ln, o.accepted)
	return o, nil
}

func (o *origin) accepted(c net.Conn) {
	o.mu.Lock()
	o.made++
	peer := &conn{Conn: c, r: bufio.NewReaderSize(c, 1<<20), o: o, number: o.made}
	o.open[peer] = true
	o.mu.Unlock()
	go o.serve(peer)
}

// serve calls the current script for each request, until the connection ends.
func (o *origin) serve(c *conn) {
	defer func() {
		c.Close()
		o.mu.Lock()
		delete(o.open, c)
		o.mu.Unlock()
	}()
	for {
		if _, err := c.r.Peek(1); err != nil {
			return
		}
		o.mu.Lock()
		do := o.do
		o.mu.Unlock()
		do(c)
		if c.Conn.SetReadDeadline(time.Time{}) != nil { // the script closed it
			return
		}
	}
}

// begin sets the origin's script and clears the records of the last case.
func (w *world) begin(do func(*conn)) {
	w.flush()
	o := w.origin
	o.mu.Lock()
	defer o.mu.Unlock()
	if do == nil {
		do = echo
	}
	o.do, o.log, o.made = do, nil, 0
}

// flush makes the proxy use up its idle connections to the origin, with one request for each.
func (w *world) flush() {
	w.origin.mu.Lock()
	w.origin.do = func(c *conn) {
		c.request()
		c.say("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		c.Close()
	}
	w.origin.mu.Unlock()
	for range 50 {
		w.origin.mu.Lock()
		idle := len(w.origin.open)
		w.origin.mu.Unlock()
		if idle == 0 {
			return
		}
		if c, err := w.dial(); err == nil {
			c.say("GET /flush HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").response("GET")
			c.Close()
		}
	}
}

// requests returns the complete and partial requests of this case at the origin.
func (w *world) requests() []request {
	w.origin.mu.Lock()
	defer w.origin.mu.Unlock()
	return append([]request(nil), w.origin.log...)
}

// connections returns the number of connections that the proxy opened in this case.
func (w *world) connections() int {
	w.origin.mu.Lock()
	defer w.origin.mu.Unlock()
	return w.origin.made
}

func (w *world) dial() (*conn, error) {
	c, err := net.DialTimeout("tcp", w.proxy, patience)
	if err != nil {
		return nil, err
	}
	return &conn{Conn: c, r: bufio.NewReaderSize(c, 1<<20)}, nil
}

// client dials the proxy, and closes the connection after the case.
func (w *world) client(use func(*conn) string) string {
	c, err := w.dial()
	if err != nil {
		return "cannot connect: " + err.Error()
	}
	defer c.Close()
	return use(c)
}

// say writes bytes. Errors show at the next read.
func (c *conn) say(s string) *conn {
	c.SetWriteDeadline(time.Now().Add(patience))
	io.WriteString(c.Conn, s)
	return c
}

func (c *conn) closeWrite() { c.Conn.(*net.TCPConn).CloseWrite() }

// line reads a line without its end; ok is false when there is none.
func (c *conn) line() (string, bool) {
	c.SetReadDeadline(time.Now().Add(patience))
	s, err := c.r.ReadString('\n')
	return strings.TrimSuffix(strings.TrimSuffix(s, "\n"), "\r"), err == nil
}

// section reads lines up to an empty one.
func (c *conn) section() (lines []string, ok bool) {
	for {
		line, ok := c.line()
		if !ok || line == "" {
			return lines, ok
		}
		lines = append(lines, line)
	}
}

// take reads n bytes, or fewer at the end.
func (c *conn) take(n int) string {
	c.SetReadDeadline(time.Now().Add(patience))
	b := make([]byte, n)
	got, _ := io.ReadFull(c.r, b)
	return string(b[:got])
}

// rest reads until the connection ends and returns the kind of its end.
func (c *conn) rest() (data, how string) {
	c.SetReadDeadline(time.Now().Add(patience))
	b, err := io.ReadAll(c.r)
	switch {
	case err == nil:
		return string(b), "close"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return string(b), "silence"
	}
	return string(b), "reset"
}

// fields has the lines of a head or of trailers.
type fields []string

// get returns all values of a name, joined by a bar.
func (f fields) get(name string) string {
	var values []string
	for _, line := range f {
		if n, v, ok := strings.Cut(line, ":"); ok && strings.EqualFold(n, name) {
			values = append(values, strings.TrimSpace(v))
		}
	}
	return strings.Join(values, "|")
}

func (f fields) has(name string) bool {
	for _, line := range f {
		if n, _, ok := strings.Cut(line, ":"); ok && strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}

// message is a head with its body.
type message struct {
	line    string
	fields  fields
	body    string
	trailer fields
	framing string // length | chunked | close | none
	whole   bool
}

// request is a message with its connection.
type request struct {
	message
	conn int
}

// request reads a request and records it, also if it is incomplete.
func (c *conn) request() message {
	m := c.head()
	c.readBody(&m, "none")
	if c.o != nil {
		c.o.mu.Lock()
		if m.line != "" && !strings.Contains(m.line, " /flush ") && !strings.Contains(m.line, " /probe ") {
			c.o.log = append(c.o.log, request{m, c.number})
		}
		c.o.mu.Unlock()
	}
	return m
}

// head reads a head only.
func (c *conn) head() message {
	lines, ok := c.section()
	m := message{whole: ok, framing: "none"}
	if len(lines) > 0 {
		m.line, m.fields = lines[0], lines[1:]
	}
	return m
}

// response reads one response to a method.
func (c *conn) response(method string) message {
	m := c.head()
	status := m.status()
	if !m.whole || method == "HEAD" || status < 200 || status == 204 || status == 304 {
		return m
	}
	c.readBody(&m, "close")
	return m
}

func (c *conn) readBody(m *message, otherwise string) {
	switch {
	case !m.whole:
	case strings.EqualFold(m.fields.get("transfer-encoding"), "chunked"):
		m.framing = "chunked"
		c.readChunks(m)
	case m.fields.has("content-length"):
		m.framing = "length"
		n, err := strconv.Atoi(m.fields.get("content-length"))
		if err != nil || n < 0 || n > 64<<20 {
			m.whole = false
			return
		}
		m.body = c.take(n)
		m.whole = len(m.body) == n
	case otherwise == "close":
		var how string
		m.framing = "close"
		m.body, how = c.rest()
		m.whole = how == "close"
	}
}

func (c *conn) readChunks(m *message) {
	for {
		line, _ := c.line()
		n, err := strconv.ParseInt(line, 16, 32)
		if err != nil {
			m.whole = false
			m.body += "<" + line + ">" // an extension, or the end
			return
		}
		if n == 0 {
			m.trailer, m.whole = c.section()
			return
		}
		data := c.take(int(n))
		m.body += data
		if end, ok := c.line(); len(data) < int(n) || end != "" || !ok {
			m.whole = false
			return
		}
	}
}

func (m *message) status() int {
	_, rest, _ := strings.Cut(m.line, " ")
	code, _, _ := strings.Cut(rest, " ")
	n, _ := strconv.Atoi(code)
	return n
}

// said returns a short form of a response: "200", "200 cut" if it is incomplete, and "-" without
// one.
func (m *message) said() string {
	switch {
	case m.line == "":
		return "-"
	case !m.whole:
		return fmt.Sprint(m.status(), " cut")
	}
	return strconv.Itoa(m.status())
}

// fate sends another request to find out whether the connection is open.
func (c *conn) fate(last message) string {
	if strings.EqualFold(last.fields.get("connection"), "close") || last.framing == "close" || last.line == "" {
		if _, how := c.rest(); how == "silence" {
			return "silence"
		}
		return "close"
	}
	m := c.say("GET /probe HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").response("GET")
	switch {
	case m.line == "":
		return "close"
	case !strings.HasPrefix(m.body, "GET /probe "):
		return "DESYNC"
	}
	return "open"
}

// echo responds with a 200 that contains the request line and the body.
func echo(c *conn) {
	m := c.request()
	if !m.whole {
		c.Close()
		return
	}
	body := m.line + "|" + m.body
	if strings.HasPrefix(m.line, "HEAD ") {
		c.say(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", len(body)))
		return
	}
	c.say(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body))
}

// saying sends the same bytes to every request, except to probes.
func saying(response string) func(*conn) {
	return func(c *conn) {
		if probe(c) {
			return
		}
		c.request()
		c.say(response)
	}
}

// dying sends the same bytes and closes.
func dying(response string) func(*conn) {
	return func(c *conn) {
		if probe(c) {
			return
		}
		c.request()
		c.say(response)
		c.Close()
	}
}

// probe responds to a probe as echo does.
func probe(c *conn) bool {
	b, _ := c.r.Peek(len("GET /probe "))
	if string(b) != "GET /probe " {
		return false
	}
	echo(c)
	return true
}

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// patience is the timeout of a response.
const patience = 20 * time.Second

// dialer makes connections. The function open, if not nil, runs before the first request.
type dialer struct {
	address string
	open    func(net.Conn) (net.Conn, error)
}

// connect opens a connection. It returns the line even after a failed handshake.
func (d dialer) connect() (net.Conn, line, error) {
	began := time.Now()
	c, err := (&net.Dialer{Timeout: patience, KeepAlive: -1}).Dial("tcp", d.address) // an idle client sends nothing
	if err != nil {
		return nil, line{}, err
	}
	n := lineOf(c, began)
	if d.open == nil {
		return c, n, nil
	}
	c.SetDeadline(time.Now().Add(patience))
	opened, err := d.open(c)
	if err != nil {
		c.Close()
		return nil, n, fmt.Errorf("open: %w", err)
	}
	return opened, n, nil
}

// secured begins TLS. Without roots it trusts each certificate.
func secured(protocol string, roots *x509.CertPool) func(net.Conn) (net.Conn, error) {
	return func(c net.Conn) (net.Conn, error) {
		t := tls.Client(c,
			&tls.Config{ServerName: domain, RootCAs: roots, InsecureSkipVerify: roots == nil, NextProtos: []string{protocol}})
		return t, t.Handshake()
	}
}

// upgraded makes a tunnel. The backend sends nothing before it has received bytes, so the
// reader has no bytes left over.
func upgraded(c net.Conn) (net.Conn, error) {
	io.WriteString(c, "GET /tunnel HTTP/1.1\r\nHost: "+domain+"\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n")
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err == nil && res.StatusCode != 101 {
		err = errors.New(res.Status)
	}
	return c, err
}

func (l *load) clients(t *tally, n int, pace time.Duration, d dialer, say func(*talk) error) {
	l.add(t, n)
	for range n {
		l.client(func() {
			for first := true; !l.over(min(pace, 300*time.Millisecond)); {
				c, n, err := d.connect()
				if err != nil {
					t.sent.Add(1)
					l.ended(t, n, err)
					continue
				}
				if first {
					t.here.Add(1)
					first = false
				}
				l.runTalk(t, c, n, pace, say)
				c.Close()
			}
		})
	}
}

func (l *load) runTalk(t *tally, c net.Conn, n line, pace time.Duration, say func(*talk) error) {
	k := &talk{Conn: c, r: bufio.NewReader(c)}
	for !l.over(0) {
		var err error
		if k.count > 0 {
			err = k.rest(around(pace))
		}
		if err == nil {
			t.sent.Add(1)
			err = say(k)
		}
		if err == errDone {
			return
		}
		if err != nil {
			l.ended(t, n, err)
			return
		}
	}
}

// talk is one connection with requests whose responses are verified.
type talk struct {
	net.Conn
	r     *bufio.Reader
	count int
	last  bool // the request has "Connection: close"
}

// rest waits, and returns an error if the proxy closes meanwhile.
func (k *talk) rest(d time.Duration) error {
	k.SetReadDeadline(time.Now().Add(d))
	b, err := k.r.Peek(1)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil
	case err == nil:
		return fmt.Errorf("%w: %q, not asked for", rig.ErrWrong, b)
	}
	return fmt.Errorf("%w: %w", errLeft, err)
}

func (k *talk) ask() error { return k.send(usual(k.count)) }

// send writes all requests at once, and verifies their responses meanwhile.
func (k *talk) send(all ...exchange) error {
	k.SetDeadline(time.Now().Add(patience))
	k.count++
	go k.Write(k.encode(all...)) // the reads report its failure, but a reset as EOF if the write has received the error
	for _, x := range all {
		res, err := http.ReadResponse(k.r, nil)
		if err == nil && x.manner == hints && res.StatusCode == http.StatusEarlyHints {
			res, err = http.ReadResponse(k.r, nil)
		}
		if err := x.check(res, err); err != nil {
			return err
		}
	}
	return nil
}

func (k *talk) encode(all ...exchange) []byte {
	var wire bytes.Buffer
	for _, x := range all {
		r := x.request(context.Background())
		r.Close = k.last
		r.Write(&wire)
	}
	return wire.Bytes()
}

// echo sends up to 30 KB and reads them back at the same time.
func (k *talk) echo() error {
	k.SetDeadline(time.Now().Add(patience))
	k.count++
	text := bytes.Repeat(fmt.Appendf(nil, "%d,", lastID.Add(2)), 1+k.count%7*700)
	wrote := make(chan error, 1)
	go func() { _, err := k.Write(text); wrote <- err }()
	got := make([]byte, len(text))
	n, err := io.ReadFull(k.r, got)
	if err != nil {
		return fmt.Errorf("echo %d, %d of %d bytes: %w", k.count, n, len(text), err)
	}
	if err := <-wrote; err != nil {
		return err
	}
	if !bytes.Equal(got, text) {
		return fmt.Errorf("%w: echo %d", rig.ErrWrong, k.count)
	}
	return nil
}

// http2 runs connections whose streams send requests all the time. A request is repeated only
// if the proxy reports that it was not processed.
func (l *load) http2(t *tally, conns, streams int, pace time.Duration, d dialer, once func(*http.ClientConn, int) error) {
	l.add(t, conns)
	for range conns {
		s := &shared{load: l, tally: t, dialer: d, once: once}
		l.shared = append(l.shared, s)
		for i := range streams {
			l.client(func() {
				for n := i; !l.over(pace); n++ {
					s.ask(n)
				}
			})
		}
	}
}

func askH2(c *http.ClientConn, n int) error { return usual(n).roundTrip(c, patience) }

// shared is an HTTP/2 connection of several streams.
type shared struct {
	load   *load
	tally  *tally
	dialer dialer
	once   func(*http.ClientConn, int) error

	mu   sync.Mutex // guards the fields below
	conn *http.ClientConn
	line line
	ever bool
}

// get returns a connection that accepts another request.
func (s *shared) get() (*http.ClientConn, line, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		if s.conn.Err() == nil && s.conn.Available() > 0 {
			return s.conn, s.line, nil
		}
		if !s.load.excuses(s.tally, s.line, errLast) {
			s.tally.closed.Add(1)
		}
		s.conn = nil
	}
	c, n, err := s.dialer.connect()
	if err != nil {
		return nil, n, err
	}
	c.SetDeadline(time.Time{})
	s.line = n
	given := func(context.Context, string, string) (net.Conn, error) { return c, nil }
	s.conn, err = (&http.Transport{ForceAttemptHTTP2: true, DialTLSContext: given}).NewClientConn(context.Background(),
		"https", s.dialer.address)
	if err == nil && !s.ever {
		s.tally.here.Add(1)
		s.ever = true
	}
	return s.conn, n, err
}

// tries limits the repetitions of a request that was not processed.
const tries = 5

func (s *shared) ask(n int) {
	s.tally.sent.Add(1)
	for i := 0; ; i++ {
		c, line, err := s.get()
		if err == nil {
			err = s.once(c, n)
		}
		if err == nil || errors.Is(err, errLast) {
			return
		}
		if i < tries && unbegun(err) {
			continue
		}
		s.load.ended(s.tally, line, err)
		return
	}
}

// unbegun reports whether an error proves that the request was not processed.
func unbegun(err error) bool {
	for _, text := range []string{"client conn not usable", "graceful shutdown GOAWAY",
		"force closed via ClientConn.Close", "REFUSED_STREAM"} {
		if strings.Contains(err.Error(), text) {
			return true
		}
	}
	return false
}

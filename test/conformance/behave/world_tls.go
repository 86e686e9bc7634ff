package main

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// worldTLS has the proxy's TLS addresses, all certificates, and an origin with TLS.
type worldTLS struct {
	secure  string // certificates for a.example (the first), b.example and *.b.example
	mutual  string // the same, with required client certificates
	proxied string // without TLS, with the PROXY protocol from the loopback
	pki     *pki
	origin  *originTLS // behind /tls/, verified as origin.example
}

// pki has authorities and certificates, also as files in a directory.
type pki struct {
	dir                  string
	servers, clients     *certtest.Authority
	good, expired, other tls.Certificate // client certificates; other comes from an unknown authority
}

// newPKI makes all certificates.
func newPKI() (*pki, error) {
	dir, err := os.MkdirTemp("", "behave-pki-")
	if err != nil {
		return nil, err
	}
	p := &pki{dir: dir}
	return p, errors.Join(os.Chmod(dir, 0o755), p.fill())
}

func (p *pki) fill() error {
	const day = 24 * time.Hour
	p.servers, p.clients = certtest.New("servers"), certtest.New("clients")
	p.good, p.expired = p.clients.Issue(day, "me").TLS(), p.clients.Issue(-day, "me").TLS()
	p.other = certtest.New("strangers").Issue(day, "me").TLS()
	return errors.Join(
		p.servers.Issue(day, "a.example", "a.example").Write(p.dir, "a"),
		p.servers.Issue(day, "b.example", "b.example", "*.b.example").Write(p.dir, "b"),
		p.clients.Issue(day, "lb", "lb").Write(p.dir, "lb"),
		p.file("servers.pem", p.servers.PEM()), p.file("clients.pem", p.clients.PEM()))
}

func (p *pki) file(name string, text []byte) error {
	return os.WriteFile(filepath.Join(p.dir, name), text, 0o644)
}

func (p *pki) close() { os.RemoveAll(p.dir) }

// startTLS makes the certificates and starts the origin with TLS.
func startTLS() (*worldTLS, error) {
	p, err := newPKI()
	if err != nil {
		return nil, fmt.Errorf("make certificates: %w", err)
	}
	o, err := startOriginTLS(p)
	if err != nil {
		p.close()
		return nil, err
	}
	return &worldTLS{pki: p, origin: o}, nil
}

func (t *worldTLS) close() {
	t.origin.ln.Close()
	t.pki.close()
}

// pairs returns the placeholders for TLS in a proxy's configuration and their values.
func (t *worldTLS) pairs() []string {
	port := func(addr string) string {
		_, p, _ := net.SplitHostPort(addr)
		return p
	}
	return []string{"{pki}", t.pki.dir, "{backendtls}", t.origin.ln.Addr().String(),
		"{secure}", port(t.secure), "{mutual}", port(t.mutual), "{proxied}", port(t.proxied)}
}

// originTLS is a backend with scripted handshakes and responses.
type originTLS struct {
	ln   net.Listener
	pki  *pki
	mu   sync.Mutex // guards the fields below
	do   func(net.Conn)
	open map[net.Conn]bool
	made int
}

func startOriginTLS(p *pki) (*originTLS, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	o := &originTLS{ln: ln, pki: p, open: map[net.Conn]bool{}}
	go rig.Accept(ln, o.accepted)
	return o, nil
}

func (o *originTLS) accepted(c net.Conn) {
	o.mu.Lock()
	o.made++
	o.open[c] = true
	do := o.do
	o.mu.Unlock()
	go func() {
		c.SetDeadline(time.Now().Add(2 * patience))
		do(c)
		c.Close()
		o.mu.Lock()
		delete(o.open, c)
		o.mu.Unlock()
	}()
}

// follow sets the script for new connections, and closes the existing ones.
func (o *originTLS) follow(do func(net.Conn)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for c := range o.open {
		c.Close()
	}
	o.do, o.made = do, 0
}

func (o *originTLS) connections() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.made
}

// shown returns the server's side of a handshake with this kind of certificate.
func (o *originTLS) shown(by *certtest.Authority, good time.Duration, name string) func(net.Conn) {
	return func(raw net.Conn) {
		cert := by.Issue(good, name, name).TLS()
		answer(tls.Server(raw, &tls.Config{Certificates: []tls.Certificate{cert}}))
	}
}

// proper is a server with a correct handshake and correct responses.
func (o *originTLS) proper(speak func(*tls.Conn), change ...func(*tls.Config)) func(net.Conn) {
	return func(raw net.Conn) {
		cert := o.pki.servers.Issue(time.Hour, "origin", "origin.example").TLS()
		config := &tls.Config{Certificates: []tls.Certificate{cert}}
		for _, f := range change {
			f(config)
		}
		speak(tls.Server(raw, config))
	}
}

// answer sends a 200 to each request, with the name in the client's certificate.
func answer(c *tls.Conn) {
	in := &conn{Conn: c, r: bufio.NewReader(c)}
	for {
		if m := in.request(); !m.whole {
			return
		}
		name := "nobody"
		if peers := c.ConnectionState().PeerCertificates; len(peers) > 0 {
			name = peers[0].Subject.CommonName
		}
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(name), name)
	}
}

// config returns the configuration of a client that trusts the servers' authority.
func (t *worldTLS) config(name string) *tls.Config {
	return &tls.Config{RootCAs: t.pki.servers.Pool(), ServerName: name}
}

// dialTLS makes a handshake with the proxy. The outcome has the reason of a failure.
func dialTLS(addr string, config *tls.Config) (*conn, *tls.Conn, string) {
	raw, err := net.DialTimeout("tcp", addr, patience)
	if err != nil {
		return nil, nil, "cannot connect: " + err.Error()
	}
	raw.SetDeadline(time.Now().Add(patience))
	c := tls.Client(raw, config)
	if err := c.Handshake(); err != nil {
		raw.Close()
		return nil, nil, failed(err)
	}
	return &conn{Conn: c, r: bufio.NewReaderSize(c, 1<<20)}, c, ""
}

// failed describes the end of a connection.
func failed(err error) string {
	text := err.Error()
	if at := strings.Index(text, "remote error: tls: "); at >= 0 {
		return "alert " + text[at+len("remote error: tls: "):]
	}
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), strings.Contains(text, "reset"):
		return "close"
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "silence"
	}
	return text
}

// getTLS sends a request. The outcome has the status and the result of show.
func getTLS(addr string, config *tls.Config, show func(*tls.Conn) string) string {
	c, t, why := dialTLS(addr, config)
	if why != "" {
		return why
	}
	defer c.Close()
	c.say("GET /x HTTP/1.1\r\nHost: " + config.ServerName + "\r\n\r\n")
	if _, err := c.r.Peek(1); err != nil {
		return failed(err) // TLS 1.3 clients learn here that their certificate was rejected
	}
	m := c.response("GET")
	out := m.said()
	if show != nil {
		out += " " + show(t)
	}
	return out
}

package proxy

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// authority signs certificates that are valid for an hour.
type authority struct{ *certtest.Authority }

func newAuthority(name string) authority { return authority{certtest.New(name)} }

// issue returns a certificate and its key in PEM.
func (a authority) issue(subject string, names ...string) (cert, key []byte) {
	p := a.Issue(time.Hour, subject, names...)
	return p.Cert, p.Key
}

func (a authority) pair(subject string, names ...string) tls.Certificate {
	return a.Issue(time.Hour, subject, names...).TLS()
}

// listenerTLS returns the configuration of pool with an HTTPS listener. more is added to
// its tls mapping.
func listenerTLS(more string, backends ...string) string {
	return strings.Replace(pool(backends...), `bind: "127.0.0.1:1"`,
		`bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }]`+more+` }`, 1)
}

// startLabTLS runs a proxy with a certificate for a.example.
func startLabTLS(t testing.TB, a authority, o labOptions, document string) *lab {
	if o.files == nil {
		o.files = map[string][]byte{}
	}
	if o.files["a.pem"] == nil {
		o.files["a.pem"], o.files["a.key"] = a.issue("a", "a.example")
	}
	return startLab(t, o, document)
}

// dialTLS connects to the proxy and completes the TLS handshake.
func (l *lab) dialTLS(config *tls.Config) (*peer, *tls.Conn) {
	l.t.Helper()
	raw, err := net.Dial("tcp", l.addr)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { raw.Close() })
	c := tls.Client(raw, config)
	raw.SetDeadline(time.Now().Add(patience))
	if err := c.Handshake(); err != nil {
		l.t.Fatal(err)
	}
	return &peer{t: l.t, Conn: c, r: bufio.NewReader(c)}, c
}

var versions = map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}

func TestTLSServesHTTP1AndHTTP2(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOrigin(t, respondWith(ok))
	l := startLabTLS(t, a, labOptions{threads: 2}, listenerTLS("", o.addr))
	for name, version := range versions {
		for _, proto := range []string{"", "http/1.1", "h2"} {
			t.Run(name+" "+proto, func(t *testing.T) {
				config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MinVersion: version, MaxVersion: version}
				if proto != "" {
					config.NextProtos = []string{proto}
				}
				if proto == "h2" {
					tr := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true,
						DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) { return net.Dial(network, l.addr) }}
					defer tr.CloseIdleConnections()
					for range 3 {
						wantGet(t, tr, "HTTP/2.0")
					}
					return
				}
				p, c := l.dialTLS(config)
				for range 3 {
					p.get("/").want(t, "200", "ok")
				}
				if got := c.ConnectionState().NegotiatedProtocol; got != proto {
					t.Errorf("protocol: got %q, want %q", got, proto)
				}
			})
		}
	}
}

func wantGet(t *testing.T, tr *http.Transport, proto string) {
	t.Helper()
	res, err := (&http.Client{Transport: tr, Timeout: patience}).Get("https://a.example/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if res.Proto != proto || res.StatusCode != 200 || string(body) != "ok" || err != nil {
		t.Errorf("got %s %d %q %v", res.Proto, res.StatusCode, body, err)
	}
}

// dripping passes the client's bytes to the server's loop in pieces, as a network may do.
type dripping struct {
	net.Conn
	loop  *loop.Loop
	to    loop.User
	piece int
}

func (d *dripping) Write(p []byte) (int, error) {
	for i := 0; i < len(p); i += d.piece {
		part := append([]byte(nil), p[i:min(len(p), i+d.piece)]...)
		d.loop.Post(func() { d.to.Received(part) })
	}
	return len(p), nil
}

// echoTLS is a user that echoes its input and pauses now and then.
type echoTLS struct {
	c     *tlsconn.Conn
	n     int
	loop  *loop.Loop
	ended chan error
}

func (e *echoTLS) Received(p []byte) {
	e.c.Write(p)
	e.n++
	if e.n%3 == 0 {
		e.c.Pause()
		e.loop.Post(e.c.Resume)
	}
}
func (e *echoTLS) Ended(err error) { e.ended <- err }
func (e *echoTLS) Writable()       {}

// startEcho starts a TLS server on one end of a socket pair. The bytes of the client arrive
// in pieces.
func startEcho(t *testing.T, l *lab, piece int, config *tls.Config) (*tls.Conn, *echoTLS) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	th := l.proxy.server.Threads[0]
	e := &echoTLS{loop: th.Loop, ended: make(chan error, 4)}
	made := make(chan *tlsconn.Conn)
	th.Loop.Post(func() {
		raw := new(loop.Conn)
		if err := raw.Init(th.Loop, fds[0], nil); err != nil {
			panic(err)
		}
		secure := l.proxy.engine.View.Load().Listeners["web"].Secure
		e.c = secure.Accept(th.Handshakes, raw, true, fairshare.Client{}, func(err error) {
			if err != nil {
				e.ended <- err
			}
		})
		e.c.SetUser(e)
		made <- e.c
	})
	c := <-made
	conn := fileConn(t, fds[1])
	t.Cleanup(func() { conn.Close(); th.Loop.Post(c.Close) })
	conn.SetDeadline(time.Now().Add(patience))
	return tls.Client(&dripping{conn, th.Loop, c, piece}, config), e
}

func fileConn(t *testing.T, fd int) net.Conn {
	f := os.NewFile(uintptr(fd), "pair")
	defer f.Close()
	conn, err := net.FileConn(f)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func TestTLSReadsRecordsInPieces(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	for name, version := range versions {
		for _, piece := range []int{1, 2, 3, 4, 5, 6, 7, 1000, 1 << 20} {
			t.Run(fmt.Sprint(name, " ", piece), func(t *testing.T) {
				c, _ := startEcho(t, l,
					piece, &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MinVersion: version, MaxVersion: version})
				sizes := []int{1, 100, 1 << 10}
				if piece >= 1000 {
					sizes = append(sizes, 16<<10, 1<<20)
				}
				for _, size := range sizes {
					sent := make([]byte, size)
					rand.Read(sent)
					var writing sync.WaitGroup
					writing.Go(func() { c.Write(sent) })
					got := make([]byte, size)
					if _, err := io.ReadFull(c, got); err != nil || string(got) != string(sent) {
						t.Errorf("%d bytes: the echo differs, %v", size, err)
					}
					writing.Wait()
				}
			})
		}
	}
}

func TestTLSReportsTruncation(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	for _, c := range []struct {
		name   string
		notify bool
		want   error
	}{{"close_notify", true, io.EOF}, {"a mere FIN", false, tlsconn.ErrTruncated}} {
		t.Run(c.name, func(t *testing.T) {
			conn, e := startEcho(t, l, 5, &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
			conn.Write([]byte("hello"))
			io.ReadFull(conn, make([]byte, 5))
			if c.notify {
				conn.CloseWrite()
			}
			e.loop.Post(func() { e.c.Ended(io.EOF) })
			if got := <-e.ended; got != c.want {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestTLSSelectsCertificatesByName(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	files := map[string][]byte{}
	for name, names := range map[string][]string{"a": {"a.example"}, "b": {"b.example", "*.b.example"}, "c": {"www.b.example"}} {
		files[name+".pem"], files[name+".key"] = a.issue(name, names...)
	}
	document := strings.Replace(listenerTLS("", "127.0.0.1:9"), "key: a.key }",
		"key: a.key }, { cert: b.pem, key: b.key }, { cert: c.pem, key: c.key }", 1)
	l := startLabTLS(t, a, labOptions{files: files}, document)
	for name, want := range map[string]string{
		"a.example": "a", "A.Example": "a", "b.example": "b", "x.b.example": "b", "www.b.example": "c",
		"x.y.b.example": "a", "other": "a", "": "a",
	} {
		_, c := l.dialTLS(&tls.Config{InsecureSkipVerify: true, ServerName: name})
		if got := c.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
			t.Errorf("%q: got certificate %s, want %s", name, got, want)
		}
	}
}

// RFC 6066, section 3, forbids the final dot of https://b.example./ in SNI. Go's client removes
// it, so the test uses openssl.
func TestTLSRejectsServerNamesWithAFinalDot(t *testing.T) {
	t.Parallel()
	program, err := exec.LookPath("openssl")
	if err != nil {
		t.Skip("needs openssl")
	}
	a := newAuthority("ca")
	files := map[string][]byte{}
	files["a.pem"], files["a.key"] = a.issue("a", "a.example")
	files["b.pem"], files["b.key"] = a.issue("b", "b.example")
	l := startLabTLS(t, a, labOptions{files: files},
		strings.Replace(listenerTLS("", "127.0.0.1:9"), "key: a.key }", "key: a.key }, { cert: b.pem, key: b.key }", 1))
	for _, version := range []string{"-tls1_2", "-tls1_3"} {
		for name, want := range map[string]bool{"b.example": true, "b.example.": false} {
			client := exec.CommandContext(t.Context(), program, "s_client", version, "-connect", l.addr, "-servername", name)
			if out, err := client.CombinedOutput(); (err == nil) != want {
				t.Errorf("%s with %s: error %v, want a handshake: %t\n%s", version, name, err, want, out)
			}
		}
	}
}

func TestTLSRequiresClientCertificates(t *testing.T) {
	t.Parallel()
	a, clients, strangers := newAuthority("ca"), newAuthority("clients"), newAuthority("strangers")
	seen := make(chan string, 8)
	look := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) { seen <- s.Request.Certificate; return nil, nil }}
	o := startOrigin(t, respondWith(ok))
	document := strings.Replace(listenerTLS(", client_ca: ca.pem", o.addr), "pool: app", "filters: [look], pool: app", 1)
	l := startLabTLS(t,
		a, labOptions{files: map[string][]byte{"ca.pem": clients.PEM()}, filters: map[string]l7.Filter{"look": look}}, document)
	base := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}

	good := base.Clone()
	good.Certificates = []tls.Certificate{clients.pair("me")}
	p, _ := l.dialTLS(good)
	p.get("/").want(t, "200", "ok")
	if got := <-seen; got != "CN=me" {
		t.Errorf("certificate: got %q", got)
	}
	bad := base.Clone()
	bad.Certificates = []tls.Certificate{strangers.pair("me")}
	for name, config := range map[string]*tls.Config{"none": base, "a stranger's": bad} {
		raw, err := net.Dial("tcp", l.addr)
		if err != nil {
			t.Fatal(err)
		}
		c := tls.Client(raw, config)
		c.SetDeadline(time.Now().Add(patience))
		c.Handshake() // with TLS 1.3 the first read reports it
		if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
			t.Errorf("%s: got %v, want an alert", name, err)
		}
		raw.Close()
	}
	l.await(func() bool { return listedFailures(l) == 2 })
	for _, r := range l.proxy.FailedRequests() {
		if r.Reason != lb.TLSHandshake || !strings.Contains(r.Error, "certificate") || r.Listener != "web" {
			t.Errorf("kept %+v", r)
		}
	}
}

func TestTLSRejectsOldVersionsAndPlainText(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS(`, min_version: "1.3"`, "127.0.0.1:9"))
	raw, err := net.Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	err = tls.Client(raw, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}).Handshake()
	if err == nil || !strings.Contains(err.Error(), "protocol version") {
		t.Errorf("TLS 1.2: got %v", err)
	}
	p := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	if got := p.readAll(); !strings.HasPrefix(got, "HTTP/1.0 400") {
		t.Errorf("plain text: got %q", got)
	}
	l.dial().send("\x16\x03\x01\x00\x05hello").wantHandshakeFailure(t)
}

// wantHandshakeFailure checks that the connection ends, possibly after a TLS alert.
func (p *peer) wantHandshakeFailure(t testing.TB) {
	t.Helper()
	if got := p.readAll(); len(got) > 32 {
		t.Errorf("got %q", got)
	}
}

func TestTLSHandshakesTimeOut(t *testing.T) {
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	silent, partial := l.dial(), l.dial().send("\x16\x03\x01\x02\x00")
	l.expire(server.HandshakeTimeout, silent, partial)
	silent.wantClosed(t)
	partial.wantClosed(t)
	p := l.dial() // closed before its handshake
	p.Close()
	l.waitForNoClients()
}

// waitForNoClients waits until the proxy has no client connection.
func (l *lab) waitForNoClients() {
	l.t.Helper()
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.server.Connections.Load() <= 0 }) {
		l.t.Fatalf("%d connections are left", l.proxy.server.Connections.Load())
	}
}

func TestTLSSessionsSurviveReloadsAndRestarts(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOrigin(t, respondWith(ok))
	files := map[string][]byte{"ca.pem": a.PEM()}
	one := startLabTLS(t, a, labOptions{files: files}, listenerTLS("", o.addr))
	two := startLabTLS(t, a, labOptions{files: files}, listenerTLS("", o.addr))
	config := &tls.Config{
		RootCAs: a.Pool(), ServerName: "a.example", ClientSessionCache: tls.NewLRUClientSessionCache(8),
		Certificates: []tls.Certificate{a.pair("me")},
	}
	resumes := func(l *lab) bool {
		p, c := l.dialTLS(config)
		p.get("/").want(t, "200", "ok")
		return c.ConnectionState().DidResume
	}
	wants := func(what string, l *lab, want bool) {
		t.Helper()
		if got := resumes(l); got != want {
			t.Errorf("%s: resumed %v, want %v", what, got, want)
		}
	}
	wants("the first", one, false)
	wants("the second", one, true)
	one.configure(listenerTLS("", o.addr))
	wants("after a reload", one, true)
	wants("at another proxy with keys of its own", two, false)
	keys := [][32]byte{{1}, {2}}
	one.proxy.SetTicketKeys(keys)
	two.proxy.SetTicketKeys(keys)
	wants("keys were changed", one, false)
	wants("at another proxy with the same keys", two, true)
	one.proxy.SetTicketKeys([][32]byte{{3}, {1}})
	wants("the keys were rotated", one, true)
	two.configure(listenerTLS(", client_ca: ca.pem", o.addr))
	wants("another client CA", two, false)
	wants("another client CA, again", two, true)
}

func TestTLSLargeBodiesBothWays(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a := newAuthority("ca")
	body := make([]byte, 8<<20)
	rand.Read(body)
	o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}}, func(p *peer, _ *tls.Conn) {
		for p.request() != "" {
			got := p.body(len(body))
			p.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", len(got)))
			p.send(got)
		}
	})
	l := startLabTLS(t, a, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}},
		strings.Replace(listenerTLS("", o.addr), "app: {", "app: { tls: { ca: ca.pem },", 1))
	for name, version := range versions {
		t.Run(name, func(t *testing.T) {
			p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version})
			p.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", len(body)))
			p.send(string(body))
			if r := p.response(); r.body != string(body) {
				t.Errorf("got %d bytes that differ: %q", len(r.body), r.status)
			}
		})
	}
}

func TestTLSCertificatesAreReloaded(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}
	_, before := l.dialTLS(config)
	l.files["a.pem"], l.files["a.key"] = a.issue("renewed", "a.example")
	l.configure(listenerTLS("", "127.0.0.1:9"))
	_, after := l.dialTLS(config)
	if got := before.ConnectionState().PeerCertificates[0].Subject.CommonName; got != "a" {
		t.Errorf("before: got %s", got)
	}
	if got := after.ConnectionState().PeerCertificates[0].Subject.CommonName; got != "renewed" {
		t.Errorf("after: got %s", got)
	}
}

func TestTLSRejectsConfigurationsWithInvalidFiles(t *testing.T) {
	t.Parallel()
	a, b := newAuthority("ca"), newAuthority("other")
	cert, key := a.issue("a", "a.example")
	_, otherKey := b.issue("b", "b.example")
	for _, c := range []struct {
		name, document, want string
		files                map[string][]byte
	}{
		{"no file", listenerTLS("", "127.0.0.1:9"), "a.pem is empty or missing", nil},
		{"no key", listenerTLS("", "127.0.0.1:9"), "a.key is empty or missing", map[string][]byte{"a.pem": cert}},
		{"the key of another certificate", listenerTLS("", "127.0.0.1:9"), "private key does not match",
			map[string][]byte{"a.pem": cert, "a.key": otherKey}},
		{"no PEM", listenerTLS("", "127.0.0.1:9"), "failed to find any PEM data", map[string][]byte{"a.pem": []byte("x"), "a.key": key}},
		{"no system CAs", poolTLS(" ", "http1", "127.0.0.1:9"), "CA file of the system holds no certificate", nil},
		{"a backend's CA", poolTLS(" ca: ca.pem ", "http1", "127.0.0.1:9"), "ca.pem holds no certificate", nil},
		{"client certificate for backends", poolTLS(" insecure: true, cert: c.pem, key: c.key ", "http1", "127.0.0.1:9"),
			"c.pem is empty or missing", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := startLab(t, labOptions{}, pool("127.0.0.1:9"))
			cfg, err := config.Parse([]byte(c.document), config.Options{})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := l.proxy.Prepare(2, cfg, c.files); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %s", err, c.want)
			}
		})
	}
}

func TestTLSHandshakeFailuresAreCounted(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS("", "127.0.0.1:9"))
	raw, err := net.Dial("tcp", l.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	if err := tls.Client(raw, &tls.Config{ServerName: "a.example", RootCAs: newAuthority("other").Pool()}).Handshake(); err == nil {
		t.Fatal("the client accepts a certificate of an unknown authority")
	}
	raw.Close()
	l.dial().send("GET / HTTP/1.1\r\n\r\n").readAll()
	l.dial().send("\x16\x03").Close()
	want := map[string]float64{"distrusted": 1, "not_tls": 1, "client_abort": 1}
	if !poll.Until(patience, time.Millisecond, func() bool { return cmp.Equal(want, handshakeFailures(l)) }) {
		t.Fatalf("(-want +got):\n%s", cmp.Diff(want, handshakeFailures(l)))
	}
}

func TestTLSCountsConnectionsWithoutTheRecordLayer(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	for reason, settings := range map[string]string{"suite": "", "off": "workers: { record_layer: false }\n"} {
		l := startLabTLS(t, a, labOptions{}, settings+listenerTLS(", allow_cbc: true", closedPort(t)))
		l.dialTLS(&tls.Config{ServerName: "a.example", RootCAs: a.Pool()})
		l.dialTLS(&tls.Config{ServerName: "a.example", RootCAs: a.Pool(), MaxVersion: tls.VersionTLS12,
			CipherSuites: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA}})
		want := map[string]int{"suite": 1, "off": 2}[reason]
		l.await(func() bool {
			return int(l.proxy.count("lbd_tls_fallbacks_total", "peer", "client", "reason", reason)) == want
		})
	}
}

// handshakeFailures returns the failure counters by reason.
func handshakeFailures(l *lab) map[string]float64 {
	got := map[string]float64{}
	for _, s := range l.proxy.Stats().Samples {
		if s.Name == "lbd_tls_handshake_failures_total" {
			got[s.Labels[3]] += s.Value
		}
	}
	return got
}

package proxy

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/l7"
)

// startOriginTLS starts a scripted backend with TLS.
func startOriginTLS(t testing.TB, config *tls.Config, script func(p *peer, c *tls.Conn)) *origin {
	return startOrigin(t, func(p *peer) {
		c := tls.Server(p.Conn, config)
		p.SetDeadline(time.Now().Add(patience))
		if c.Handshake() == nil {
			script(&peer{t: t, Conn: c, r: bufio.NewReader(c), number: p.number}, c)
		}
	})
}

// poolTLS returns the configuration of pool with TLS to the backends.
func poolTLS(tlsKeys, protocol string, backends ...string) string {
	return strings.Replace(pool(backends...), "app: {", "app: { protocol: "+protocol+", tls: {"+tlsKeys+"},", 1)
}

func TestTLSToBackends(t *testing.T) {
	t.Parallel()
	a, clients, strangers := newAuthority("ca"), newAuthority("clients"), newAuthority("strangers")
	var mu sync.Mutex
	var names []string
	cfg := &tls.Config{
		Certificates: []tls.Certificate{a.pair("o", "origin.example", "127.0.0.1")},
		ClientAuth:   tls.VerifyClientCertIfGiven, ClientCAs: clients.Pool(), NextProtos: []string{"http/1.1"},
	}
	o := startOriginTLS(t, cfg, func(p *peer, c *tls.Conn) {
		s := c.ConnectionState()
		name := s.ServerName
		if len(s.PeerCertificates) > 0 {
			name += " from " + s.PeerCertificates[0].Subject.CommonName
		}
		mu.Lock()
		names = append(names, name)
		mu.Unlock()
		respondWith(ok)(p)
	})
	files := map[string][]byte{"ca.pem": a.PEM(), "strangers.pem": strangers.PEM(), config.SystemCAs: a.PEM()}
	files["c.pem"], files["c.key"] = clients.issue("lb")
	for _, c := range []struct{ name, tls, status, seen string }{
		{"by address", " ca: ca.pem ", "200", ""},
		{"by name", " ca: ca.pem, server_name: origin.example ", "200", "origin.example"},
		{"with a certificate", " ca: ca.pem, cert: c.pem, key: c.key, server_name: origin.example ", "200", "origin.example from lb"},
		{"another name", " ca: ca.pem, server_name: other.example ", "502", ""},
		{"another CA", " ca: strangers.pem ", "502", ""},
		{"any name", ` ca: ca.pem, server_name: "*" `, "200", ""},
		{"any name from another CA", ` ca: strangers.pem, server_name: "*" `, "502", ""},
		{"the system's CAs", " ", "200", ""},
		{"unverified", " insecure: true ", "200", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			names = nil
			l := startLab(t, labOptions{files: files}, poolTLS(c.tls, "http1", o.addr))
			p := l.dial()
			for range 3 {
				if got := p.get("/"); !strings.Contains(got.status, c.status) {
					t.Fatalf("got %q %q", got.status, got.body)
				}
			}
			if c.status == "200" && (len(names) != 1 || names[0] != c.seen) {
				t.Errorf("the backend saw %q, want %q once", names, c.seen)
			}
		})
	}
}

func TestTLSBackendsMustNegotiateTheProtocol(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}},
		func(p *peer, _ *tls.Conn) { respondWith(ok)(p) })
	l := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}, poolTLS(" ca: ca.pem ", "http2", o.addr))
	if got := l.dial().get("/"); !strings.Contains(got.status, "502") {
		t.Errorf("got %q", got.status)
	}
}

func TestTLSToHTTP2Backends(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{TLSConfig: &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto); io.Copy(w, r.Body) })}
	var serving sync.WaitGroup
	serving.Go(func() { s.ServeTLS(ln, "", "") })
	t.Cleanup(func() { s.Close(); serving.Wait() })
	l := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}, poolTLS(" ca: ca.pem ", "http2", ln.Addr().String()))
	p := l.dial()
	for range 3 {
		p.get("/").want(t, "200", "HTTP/2.0")
	}
	body := strings.Repeat("x", 3<<20)
	p.send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", len(body)))
	var writing sync.WaitGroup
	writing.Go(func() { p.send(body) })
	p.response().want(t, "200", "HTTP/2.0"+body)
	writing.Wait()
}

func TestTLSTruncatedResponsesNeverLookComplete(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	for _, c := range []struct {
		name   string
		notify bool
	}{{"close_notify", true}, {"a mere FIN", false}} {
		t.Run(c.name, func(t *testing.T) {
			o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}}, func(p *peer, conn *tls.Conn) {
				p.request()
				p.send("HTTP/1.1 200 OK\r\n\r\nhalf a bo")
				if c.notify {
					conn.CloseWrite()
				} else {
					conn.NetConn().(*net.TCPConn).CloseWrite()
				}
				p.readAll()
			})
			l := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}, poolTLS(" ca: ca.pem ", "http1", o.addr))
			r := l.dial().get("/")
			if whole := r.body == "half a bo"; whole != c.notify {
				t.Errorf("got %q, complete is %v", r.body, c.notify)
			}
		})
	}
}

// An idle TLS connection receives session tickets. It must stay usable, also on another
// thread.
func TestTLSBackendConnectionsAreReused(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "127.0.0.1")}},
		func(p *peer, _ *tls.Conn) { respondWith(ok)(p) })
	l := startLabTLS(t, a, labOptions{threads: 2, files: map[string][]byte{"ca.pem": a.PEM()}},
		strings.Replace(listenerTLS("", o.addr), "app: {", "app: { tls: { ca: ca.pem },", 1))
	config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}
	const clients = 4
	var running sync.WaitGroup
	for range clients {
		p, _ := l.dialTLS(config)
		running.Go(func() {
			for range 50 {
				p.get("/").want(t, "200", "ok")
			}
		})
	}
	running.Wait()
	if n := o.conns.Load(); n > 2*clients {
		t.Errorf("%d connections for %d clients", n, clients)
	}
}

func TestTheCertificateOfANamedBackendMustHaveThatName(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "a.example", "127.0.0.1")}},
		func(p *peer, _ *tls.Conn) { respondWith(ok)(p) })
	for name, want := range map[string]string{"a.example:443": "200", "b.example:443": "502"} {
		document := poolTLS("ca: ca.pem", "http1", name)
		l := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}, document)
		c, err := config.Parse([]byte(document), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		s := l.prepare(2, new(discovered.Cache).Merge(c, map[string][]config.Backend{"app": {{Address: o.addr, Name: name}}}))
		l.proxy.Commit(s)
		if got := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").line(); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %s", name, got, want)
		}
	}
}

func TestAPoolWithAnyServerNameSharesNothingWithStricterSettings(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	start := func(a authority) string {
		return startOriginTLS(t, &tls.Config{Certificates: []tls.Certificate{a.pair("o", "origin.example")}},
			func(p *peer, _ *tls.Conn) { respondWith(ok)(p) }).addr
	}
	listed, unlisted, stranger := start(a), start(a), start(newAuthority("stranger"))
	picks := map[string]l7.Backend{
		"/unlisted": {Address: unlisted},
		"/stranger": {Address: stranger},
		"/named":    {Address: unlisted, ServerName: "origin.example"},
		"/misnamed": {Address: unlisted, ServerName: "127.0.0.1"}, // has the same key in the session cache as /unlisted
	}
	pick := l7.Filter{Name: "pick", Pick: func(s *l7.Session) (*l7.Backend, error) { return new(picks[s.Request.Target]), nil }}
	l := startLab(t, labOptions{files: map[string][]byte{"ca.pem": a.PEM()}, filters: map[string]l7.Filter{"pick": pick}}, `
listeners:
  web: { bind: "127.0.0.1:1" }
  raw: { bind: "127.0.0.1:2", protocol: tcp, pool: any }
routes:
  - { match: { path: /any }, pool: any }
  - { match: { path: /strict }, pool: strict }
  - { filters: [ pick: {} ], pool: any }
pools:
  any: { tls: { ca: ca.pem, server_name: "*" }, backends: ["`+listed+`"] }
  strict: { tls: { ca: ca.pem }, backends: ["`+listed+`"] }
`)
	for _, c := range [][2]string{
		{"/any", "200"}, {"/strict", "502"}, {"/any", "200"},
		{"/unlisted", "200"}, {"/misnamed", "502"}, {"/named", "200"}, {"/stranger", "502"},
	} {
		if got := l.dial().get(c[0]); !strings.Contains(got.status, c[1]) {
			t.Errorf("%s: got %q, want %s", c[0], got.status, c[1])
		}
	}
	raw, err := net.Dial("tcp", l.listenAs("raw"))
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	newPeer(t, raw).get("/").want(t, "200", "ok")
}

package proxy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// relayTLS returns the configuration of a tcp listener whose pool has TLS and further keys.
func relayTLS(keys string, backends ...string) string {
	return `listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: app } }
pools:
` + securePool(keys, backends...)
}

func securePool(keys string, backends ...string) string {
	return `  app: { tls: { ca: ca.pem, server_name: o.example }, ` + keys + `backends: ["` + strings.Join(backends, `", "`) + "\"] }\n"
}

func (a authority) origin(version uint16) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{a.pair("o", "o.example")}, MaxVersion: version}
}

func (a authority) trusted() labOptions {
	return labOptions{files: map[string][]byte{"ca.pem": a.PEM()}}
}

func TestTCPListenersEncryptStreamsAndPassOnEachEnd(t *testing.T) {
	t.Parallel()
	a, big := newAuthority("ca"), strings.Repeat("0123456789abcdef", 100_000)
	for name, version := range versions {
		t.Run(name, func(t *testing.T) {
			config := a.origin(version)
			config.NextProtos = []string{"imap"} // it would reject http/1.1
			o := startOrigin(t, func(raw *peer) {
				var header []byte
				for b := make([]byte, 1); b[0] != '\n' && len(header) < 108; header = append(header, b[0]) {
					raw.Conn.Read(b)
				}
				c := tls.Server(raw.Conn, config)
				p := newPeer(t, c).send(string(header[:10]) + "\n")
				p.send(p.readAll())
				c.Close()
			})
			l := startLab(t, a.trusted(), relayTLS("proxy_protocol: v1, ", o.addr))
			p := l.dial()
			if got := p.line(); got != "PROXY TCP4" {
				t.Fatalf("got %q", got)
			}
			p.send(big).closeWrite()
			if got, err := io.ReadAll(p.r); string(got) != big || err != nil {
				t.Errorf("got %q, %v", shorten(string(got)), err)
			}
			l.waitForNoClients()
		})
	}
}

func TestTLSListenersOfferTheProtocolOfTheClientToTheBackend(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	config := a.origin(0)
	config.NextProtos = []string{"imap", "pop3"}
	o := startOriginTLS(t, config, func(p *peer, c *tls.Conn) { p.send(c.ConnectionState().NegotiatedProtocol + ".\n") })
	l := startLabTLS(t, a, a.trusted(), streamTLS(", alpn: [imap, pop3]", "pool: app", securePool("", o.addr)))
	for _, offered := range [][]string{{"pop3"}, {"imap"}, nil} {
		p, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", NextProtos: offered})
		if got := p.line(); got != strings.Join(offered, "")+"." {
			t.Errorf("the client offers %v, and the backend has %q", offered, got)
		}
	}
}

func TestTCPListenersTryTheNextBackendAfterAFailedHandshake(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a := newAuthority("ca")
	echo := func(p *peer, _ *tls.Conn) { p.send(p.line() + "\n") }
	good := startOriginTLS(t, a.origin(0), echo).addr
	stranger := startOriginTLS(t, newAuthority("other").origin(0), func(*peer, *tls.Conn) { t.Error("the proxy trusts another CA") }).addr
	silent, accepted := startPassiveOrigin(t)
	for bad, reason := range map[string]lb.Reason{stranger: lb.UpstreamTLS, silent: lb.ConnectFailed} {
		l := startLab(t, a.trusted(), relayTLS("balance: round_robin, ", bad, good))
		for range 2 {
			c := l.dial().send("hello\n")
			l.await(func() bool { return len(accepted) > 0 || c.hasInput() })
			if len(accepted) > 0 {
				<-accepted
				l.expire(connectTimeout, c)
			}
			if got := c.line(); got != "hello" {
				t.Errorf("after %s: got %q", reason, got)
			}
		}
		if got := fmt.Sprint(l.proxy.Stats().Backends); !strings.Contains(got, string(reason)) {
			t.Errorf("no failure %s in %s", reason, got)
		}
	}
	l := startLab(t, a.trusted(), relayTLS("", stranger))
	l.dial().wantClosed(t)
	l.waitForNoClients()
}

func TestATruncatedStreamOfABackendNeverLooksComplete(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	o := startOriginTLS(t, a.origin(0), func(p *peer, c *tls.Conn) {
		p.line()
		p.send("half")
		c.NetConn().(*net.TCPConn).CloseWrite()
		p.readAll()
	})
	l := startLab(t, a.trusted(), relayTLS("", o.addr))
	l.letTimeFlow() // the proxy polls until its output is acknowledged
	for _, begin := range []func(*peer){func(p *peer) { p.send("\n") }, (*peer).closeWrite} {
		p := l.dial()
		begin(p)
		if got, err := io.ReadAll(p.r); string(got) != "half" || !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("got %q, %v", got, err)
		}
	}
}

func TestEncryptedStreamsMoveAtEachStep(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	for name, version := range versions {
		t.Run(name, func(t *testing.T) {
			addr, accepted := startPassiveOrigin(t)
			p := startTwoProxies(t, a.trusted(), relayTLS("", addr))
			client := p.holder.dial().send("one\n")
			secure := tls.Server((<-accepted).Conn, a.origin(version))
			backend := newPeer(t, secure)
			want := func(from *peer, text string) {
				t.Helper()
				if got := from.line(); got != text {
					t.Fatalf("got %q, want %q", got, text)
				}
			}
			handOver(t, p.holder, p.far) // the connection moves after its handshake
			want(backend, "one")
			p.move()
			backend.send("two\n")
			want(client, "two")
			p.move()
			client.send("three\n").closeWrite()
			if got, err := io.ReadAll(backend.r); string(got) != "three\n" || err != nil {
				t.Fatalf("got %q, %v", got, err)
			}
			p.move()
			backend.send("four")
			secure.Close()
			if got, err := io.ReadAll(client.r); string(got) != "four" || err != nil {
				t.Fatalf("got %q, %v", got, err)
			}
			p.wantEmpty()
		})
	}
}

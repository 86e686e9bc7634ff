package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// recordReader reads no byte ahead, as OpenSSL does.
type recordReader struct{ net.Conn }

func (r recordReader) Read(p []byte) (int, error) { return r.Conn.Read(p[:1]) }

// Unread bytes would turn the close of a client into an RST, which discards its unsent data.
func TestAClientThatOnlyWritesHasNothingToRead(t *testing.T) {
	t.Parallel()
	for _, more := range []string{"", ", client_ca: ca.pem"} {
		a, arrived := newAuthority("ca"), make(chan string)
		o := startOrigin(t, func(c *peer) { arrived <- c.line(); c.line(); c.send("bye\n") })
		files := map[string][]byte{"ca.pem": a.PEM()}
		l := startLabTLS(t, a, labOptions{files: files}, streamTLS(more, "pool: app", namedPool("app", o.addr)))
		config := &tls.Config{
			RootCAs: a.Pool(), ServerName: "a.example", Certificates: []tls.Certificate{a.pair("c")},
			ClientSessionCache: tls.NewLRUClientSessionCache(1),
		}
		for _, resumes := range []bool{false, true} {
			raw := l.dial()
			c := tls.Client(recordReader{raw.Conn}, config)
			newPeer(t, c).send("message\n")
			if got := <-arrived; got != "message" || c.ConnectionState().DidResume != resumes {
				t.Fatalf("the backend got %q, resumed: %v", got, c.ConnectionState().DidResume)
			}
			socket, _ := raw.Conn.(*net.TCPConn).SyscallConn()
			socket.Control(func(fd uintptr) {
				if !engine.IsSilent(int(fd)) {
					t.Error("the client has unread bytes")
				}
			})
			io.WriteString(c, "answer\n")
			if got := newPeer(t, c).readAll(); !strings.HasPrefix(got, "bye") {
				t.Errorf("got %q", got)
			}
		}
	}
}

// ticketSizes is the session cache of a client.
type ticketSizes struct {
	tls.ClientSessionCache
	largest atomic.Int64
}

func (c *ticketSizes) Put(key string, s *tls.ClientSessionState) {
	ticket, _, _ := s.ResumptionState()
	c.ClientSessionCache.Put(key, s)
	c.largest.Store(max(c.largest.Load(), int64(len(ticket))))
}

func TestTicketsOfClientsWithAChainAreSmallAndKeepTheirIdentity(t *testing.T) {
	t.Parallel()
	a, root := newAuthority("ca"), newAuthority("root")
	issuer := root.Intermediate("issuer")
	o := startOrigin(t, func(p *peer) { p.send("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + p.request()).Close() })
	document := strings.Replace(listenerTLS(", client_ca: ca.pem, client_crl: ca.crl", o.addr), "pool: app",
		`filters: [headers: { request: { set: { client-cert: "{tls.cert}", client-cert-chain: "{tls.chain}" } } }], pool: app`, 1)
	encoded := func(der []byte) string { return ":" + base64.StdEncoding.EncodeToString(der) + ":" }
	for name, version := range versions {
		for size, resumes := range map[int]bool{300: true, 1200: false} { // 300: only without the root
			t.Run(name, func(t *testing.T) {
				me := issuer.Issue(time.Hour, strings.Repeat("x", size)).TLS()
				me.Certificate = append(me.Certificate, issuer.Certificate.Raw, root.Certificate.Raw)
				want := "client-cert: " + encoded(me.Certificate[0]) + "\nclient-cert-chain: " +
					encoded(me.Certificate[1]) + ", " + encoded(me.Certificate[2]) + "\n"
				tickets := &ticketSizes{ClientSessionCache: tls.NewLRUClientSessionCache(1)}
				config := &tls.Config{
					RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version, Certificates: []tls.Certificate{me},
					ClientSessionCache: tickets,
				}
				node := func(ca, list []byte) *lab { // shares nothing with the others but the keys
					l := startLabTLS(t, a, labOptions{files: map[string][]byte{"ca.pem": ca, "ca.crl": list}, stock: true}, document)
					if err := l.proxy.SetTicketKeys([][32]byte{{1}}); err != nil {
						t.Fatal(err)
					}
					return l
				}
				for i := range 3 {
					if got, resumed := node(root.PEM(), root.Revoke()).tryTLS(config); !strings.Contains(got, want) ||
						resumed != (resumes && i > 0) {
						t.Errorf("connection %d, resumed %t: got %s\nwant %s", i+1, resumed, got, want)
					}
				}
				if got := tickets.largest.Load(); got > 1536 {
					t.Errorf("a ticket has %d bytes", got)
				}
				session, _ := tickets.Get("a.example")
				revoked := root.Revoke(certtest.Pair{Cert: issuer.PEM(), Key: keyPEM(t, issuer)})
				for why, l := range map[string]*lab{
					"a revoked issuer": node(root.PEM(), revoked), "a removed CA": node(a.PEM(), a.Revoke()),
				} {
					tickets.Put("a.example", session)
					if got, _ := l.tryTLS(config); strings.Contains(got, "200 OK") {
						t.Errorf("%s gets %s", why, got)
					}
				}
			})
		}
	}
}

func TestHTTP3ResumesASmallTicket(t *testing.T) {
	t.Parallel()
	root := newAuthority("root")
	issuer := root.Intermediate("issuer")
	me := issuer.Issue(time.Hour, "me").TLS()
	me.Certificate = append(me.Certificate, issuer.Certificate.Raw)
	l := startLabH3(t, root.trusted(), listenerTLS(", client_ca: ca.pem", startOrigin(t, respondWith(ok)).addr))
	tickets := &ticketSizes{ClientSessionCache: tls.NewLRUClientSessionCache(1)}
	for _, resumes := range []bool{false, true} {
		c := l.client()
		config := c.Transport.(*http3.Transport).TLSClientConfig
		config.Certificates, config.ClientSessionCache = []tls.Certificate{me}, tickets
		if res, body := exchangeH3(t, c, newRequest(t, "GET", "/", nil)); body != "ok" || res.TLS.DidResume != resumes {
			t.Errorf("got %q, resumed: %t", body, res.TLS.DidResume)
		}
		l.await(func() bool { return tickets.largest.Load() > 0 })
	}
	if got := tickets.largest.Load(); got > 1536 {
		t.Errorf("a ticket has %d bytes", got)
	}
}

func keyPEM(t *testing.T, a *certtest.Authority) []byte {
	der, err := x509.MarshalPKCS8PrivateKey(a.Key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

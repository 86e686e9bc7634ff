package proxy

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// admissionChange is a reload of the listener "web", which trusts the CA of the client.
type admissionChange struct {
	name       string
	anonymous  bool              // the client has no certificate
	isServer   bool              // its certificate lacks the usage clientAuth, and the listener exempts it at first
	files      map[string][]byte // that change
	web, other string            // keys of tls; "": no such listener. If "other" exists, it gets the address of "web"
	admits     bool
}

const trustsClient = "client_ca: ca.pem, client_crl: ca.crl, client_auth: optional"
const trustsPartner = trustsClient + ", " + exemptsPartner

func TestOneRuleAdmitsAClientCertificate(t *testing.T) {
	t.Parallel()
	ca, stranger := newAuthority("clients"), newAuthority("strangers")
	me, server := ca.Issue(time.Hour, "me"), ca.IssueForServer(time.Hour, "me", "partner.example")
	renewed, err := x509.CreateCertificate(rand.Reader, ca.Certificate, ca.Certificate, &ca.Key.PublicKey, ca.Key)
	if err != nil {
		t.Fatal(err)
	}
	type files = map[string][]byte
	for _, change := range []admissionChange{
		{name: "CA added", files: files{"ca.pem": slices.Concat(stranger.PEM(), ca.PEM())}, web: trustsClient, admits: true},
		{
			name: "CA renewed", files: files{"ca.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: renewed})},
			web: trustsClient, admits: true,
		},
		{name: "CA replaced", files: files{"ca.pem": stranger.PEM(), "ca.crl": stranger.Revoke()}, web: trustsClient},
		{name: "revoked", files: files{"ca.crl": ca.Revoke(me)}, web: trustsClient},
		{name: "required and present", web: "client_ca: ca.pem", admits: true},
		{name: "required and absent", anonymous: true, web: "client_ca: ca.pem"},
		{name: "exemption added", web: trustsPartner, admits: true},
		{name: "exemption kept", isServer: true, web: "client_ca: ca.pem, client_usage_exempt: [a.example, partner.example]", admits: true},
		{name: "exemption removed", isServer: true, web: trustsClient},
		{name: "exemption replaced", isServer: true, web: trustsClient + ", client_usage_exempt: [a.example]"},
		{name: "exempt but revoked", isServer: true, files: files{"ca.crl": ca.Revoke(server)}, web: trustsPartner},
		{name: "address moved", web: trustsClient, other: "client_ca: other.pem"},
		{name: "renamed and revoked", files: files{"new.crl": ca.Revoke(me)}, other: "client_ca: ca.pem, client_crl: new.crl"},
	} {
		for _, protocol := range []string{"http1", "h2", "h3", "tunnel", "stream", "postgresql"} {
			for _, moment := range []string{"handshake", "open", "lingering", "reserved", "reclaimed", "receiver first"} {
				isRelay := !strings.HasPrefix(protocol, "h")
				if moment == "lingering" && !isRelay || strings.HasPrefix(moment, "re") && protocol == "h3" {
					continue // idle HTTP connections do not linger, and HTTP/3 does not move
				}
				if moment != "handshake" && moment != "open" && protocol != "tunnel" && !testenv.Thorough() {
					continue
				}
				t.Run(change.name+"/"+protocol+"/"+moment, func(t *testing.T) {
					t.Parallel()
					l := startAdmissionLab(t, protocol, files{"ca.pem": ca.PEM(), "ca.crl": ca.Revoke(), "other.pem": stranger.PEM()})
					if !change.anonymous {
						l.certificate = me.TLS()
					}
					if change.isServer {
						l.certificate, l.initial = server.TLS(), trustsPartner
						l.reload(l.document(l.initial, ""))
					}
					if err := l.useAfter(change, moment); (err == nil) != change.admits {
						t.Errorf("the connection has the error %v; want admitted: %v", err, change.admits)
					}
					if moment != "open" {
						return
					}
					if err := l.connect(func() {})(); (err == nil) != change.admits {
						t.Errorf("the next connection, which may resume the session, has the error %v; want admitted: %v",
							err, change.admits)
					}
				})
			}
		}
	}
}

// admissionLab is a proxy and a client of one protocol.
type admissionLab struct {
	*labH3
	test              *testing.T
	protocol, backend string
	initial           string // the keys of tls before the change
	certificate       tls.Certificate
	sessions          tls.ClientSessionCache
}

func startAdmissionLab(t *testing.T, protocol string, files map[string][]byte) *admissionLab {
	l := &admissionLab{test: t, protocol: protocol, backend: startEchoServer(t), initial: trustsClient,
		sessions: tls.NewLRUClientSessionCache(1)}
	if o, document := (labOptions{files: files}), l.document(trustsClient, ""); protocol == "h3" {
		l.labH3 = startLabH3(t, o, strings.Replace(document, "http3: true,", "", 1))
	} else {
		a := newAuthority("ca")
		l.labH3 = &labH3{lab: startLabTLS(t, a, o, document), authority: a}
	}
	if protocol == "stream" || protocol == "postgresql" {
		l.letTimeFlow() // before a relay resets its client, it polls for the acknowledgement of its output
	}
	return l
}

func (l *admissionLab) document(web, other string) string {
	keys, routes := "protocol: https, tls: {", "routes: [pool: app]"
	switch l.protocol {
	case "h3":
		keys = "protocol: https, http3: true, tls: {"
	case "stream", "postgresql":
		keys, routes = "protocol: tls, pool: app, tls: { alpn: "+l.protocol+",", ""
	}
	text, port := "listeners:\n", 1
	for _, listener := range [][2]string{{"other", other}, {"web", web}} {
		if listener[1] != "" {
			text += fmt.Sprintf("  %s: { bind: \"127.0.0.1:%d\", %s certificates: [{ cert: a.pem, key: a.key }], %s } }\n",
				listener[0], port, keys, listener[1])
			port++
		}
	}
	return text + routes + "\npools:\n" + namedPool("app", l.backend)
}

// useAfter applies the change at a moment in the life of a connection, and returns the error of its next use.
func (l *admissionLab) useAfter(change admissionChange, moment string) error {
	apply := func(to *lab) {
		maps.Copy(to.files, change.files)
		to.reload(l.document(change.web, change.other))
	}
	if moment == "handshake" {
		return l.connect(func() { apply(l.lab) })()
	}
	use := l.connect(func() {})
	if err := use(); err != nil {
		l.t.Fatalf("before the change: %v", err)
	}
	if moment == "lingering" {
		l.proxy.Drain(time.Now(), time.Now().Add(time.Hour))
	}
	if moment == "open" || moment == "lingering" {
		apply(l.lab)
		return use()
	}
	to := startLab(l.t, labOptions{files: l.files}, l.document(l.initial, ""))
	exported := make(chan *Handover, 1)
	l.proxy.Export(SupportedFormats, func(h *Handover) { exported <- h })
	h := <-exported
	l.proxy.EndExport()
	if moment == "receiver first" {
		apply(to)
	}
	got := overTheWire(l.t, h, SupportedFormats)
	isReserved := moment != "reclaimed" && to.proxy.Reserve(got) == nil
	apply(to)
	apply(l.lab)
	if isReserved {
		l.proxy.Transferred(h, true)
		to.proxy.Import(got)
	} else {
		l.proxy.Reclaim(h, true)
	}
	return use()
}

// connect opens a connection, and calls inHandshake when the proxy requests the certificate. Each call of the result sends
// something to the backend and back on this connection.
func (l *admissionLab) connect(inHandshake func()) (use func() error) {
	config := l.tlsConfig()
	config.ClientSessionCache = l.sessions
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		inHandshake()
		return &l.certificate, nil
	}
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	l.t.Cleanup(cancel)
	var client http.RoundTripper
	var err error
	switch l.protocol {
	case "h3":
		var conn *quicgo.Conn
		if conn, err = quicgo.DialAddr(ctx, l.udp, config, &quicgo.Config{HandshakeIdleTimeout: patience}); err == nil {
			l.t.Cleanup(func() { conn.CloseWithError(0, "") })
			client = new(http3.Transport).NewClientConn(conn)
		}
	case "h2":
		config.NextProtos = []string{"h2"}
		//lint:ignore SA1019 the test controls the handshake, so it needs a client for an existing connection
		client, err = new(http2.Transport).NewClientConn(tls.Client(pgDial(l.test, l.addr), config))
	default:
		config.NextProtos = nil
		return l.connectStream(config)
	}
	return func() error {
		if err != nil {
			return err
		}
		req, _ := http.NewRequestWithContext(ctx, "GET", "https://a.example/", nil)
		res, err := client.RoundTrip(req)
		if err == nil {
			_, err = io.Copy(io.Discard, res.Body)
		}
		return err
	}
}

func (l *admissionLab) connectStream(config *tls.Config) (use func() error) {
	var negotiation []string
	if l.protocol == "postgresql" {
		negotiation = []string{pgSSLRequest}
	}
	p := newPeer(l.t, tls.Client(pgDial(l.test, l.addr, negotiation...), config))
	exchange := func(message, end string) error {
		io.WriteString(p.Conn, message) // the read reports an error
		if got, found := p.readThrough(end); !found {
			return fmt.Errorf("got %q", got)
		}
		return nil
	}
	switch l.protocol {
	case "http1":
		return func() error { return exchange(keptRequest, "\r\n\r\n/") }
	case "tunnel":
		if err := exchange(upgradeToEcho, "\r\n\r\n"); err != nil {
			return func() error { return err }
		}
	}
	return func() error { return exchange(pgStartup, pgStartup) }
}

func TestACertificateThatNoListenerVerifiesLastsForTheDrain(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, timeout := range []string{"1h", "1s"} {
		ca := newAuthority("clients")
		l := startAdmissionLab(t, "tunnel", map[string][]byte{"ca.pem": ca.PEM(), "ca.crl": ca.Revoke()})
		l.certificate = ca.pair("me")
		use := l.connect(func() {})
		l.reload(l.document("", "strict_sni: false") + "drain: { timeout: " + timeout + " }")
		if timeout == "1s" {
			l.awaitClients(0)
		} else if err := use(); err != nil {
			t.Errorf("during the drain: %v", err)
		}
	}
}

func TestAPlainTunnelEndsWhenItsAddressRequiresCertificates(t *testing.T) {
	t.Parallel()
	backend := startEchoServer(t)
	for _, name := range []string{"web", "other"} {
		l := startLabTLS(t, newAuthority("ca"), labOptions{}, pool(backend))
		tunnel := dialHandoverClient(t, l.addr, upgradeToEcho)
		l.reload(strings.Replace(listenerTLS(", client_ca: a.pem", backend), "web", name, 1))
		if tunnel.echo() == nil {
			t.Errorf("listener %s: the tunnel is still open", name)
		}
	}
}

func TestAnOpenConnectionHasTheIntermediatesThatItsClientSent(t *testing.T) {
	t.Parallel()
	root := newAuthority("root")
	policy := root.Intermediate("policy")
	issuer := policy.Intermediate("issuer")
	for _, sendsChain := range []bool{true, false} {
		l := startAdmissionLab(t, "tunnel", map[string][]byte{"ca.pem": issuer.PEM(), "ca.crl": issuer.Revoke()})
		l.certificate = issuer.Issue(time.Hour, "me").TLS()
		trusted := policy.PEM()
		if sendsChain {
			l.certificate.Certificate = append(l.certificate.Certificate, issuer.Certificate.Raw, policy.Certificate.Raw)
			trusted = root.PEM()
		}
		open := l.useAfter(admissionChange{files: map[string][]byte{"ca.pem": trusted}, web: "client_ca: ca.pem"}, "open")
		if next := l.connect(func() {})(); (open == nil) != sendsChain || (next == nil) != sendsChain {
			t.Errorf("the open connection has the error %v, and the next one %v; want admitted: %v", open, next, sendsChain)
		}
	}
}

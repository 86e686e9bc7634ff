package proxy

import (
	"crypto/tls"
	"encoding/base64"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// tryTLS sends one request on a new connection, and returns the response or the error.
func (l *lab) tryTLS(config *tls.Config) (response string, resumed bool) {
	c, err := tls.Dial("tcp", l.addr, config)
	if err != nil {
		return err.Error(), false
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience))
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\nClient-Cert: :forged:\r\n\r\n")
	text, err := io.ReadAll(c)
	if err != nil {
		return err.Error(), false
	}
	return string(text), c.ConnectionState().DidResume
}

func TestOptionalClientCertificatesArePassedOn(t *testing.T) {
	t.Parallel()
	a, clients := newAuthority("ca"), newAuthority("clients")
	o := startOrigin(t, func(p *peer) {
		p.send("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + p.request()).Close()
	})
	document := strings.Replace(listenerTLS(", client_ca: ca.pem, client_auth: optional", o.addr), "pool: app",
		`filters: [headers: { request: { set: { client-cert: "{tls.cert}", client-cert-chain: "{tls.chain}" } } }], pool: app`, 1)
	l := startLabTLS(t, a, labOptions{files: map[string][]byte{"ca.pem": clients.PEM()}, stock: true}, document)
	config := &tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}
	if got, _ := l.tryTLS(config); !strings.Contains(got, "GET /") || strings.Contains(strings.ToLower(got), "client-cert") {
		t.Errorf("without a certificate: %s", got)
	}
	stranger := newAuthority("clients").pair("me")
	config.Certificates = []tls.Certificate{stranger}
	if got, _ := l.tryTLS(config); strings.Contains(got, "GET /") {
		t.Errorf("with the certificate of another CA: %s", got)
	}
	me := clients.pair("me")
	config.Certificates, config.ClientSessionCache = []tls.Certificate{me}, tls.NewLRUClientSessionCache(1)
	want := "client-cert: :" + base64.StdEncoding.EncodeToString(me.Certificate[0]) + ":\n" +
		"client-cert-chain: :" + base64.StdEncoding.EncodeToString(clients.Certificate.Raw) + ":\n"
	for i := range 2 {
		if got, resumed := l.tryTLS(config); !strings.Contains(got, want) || resumed != (i == 1) {
			t.Errorf("connection %d, resumed %t: got %s\nwant %s", i+1, resumed, got, want)
		}
	}
}

func TestRevocationEndsConnectionsAndSessions(t *testing.T) {
	t.Parallel()
	for name, version := range versions {
		t.Run(name, func(t *testing.T) {
			a, clients := newAuthority("ca"), newAuthority("clients")
			lost, kept := clients.Issue(time.Hour, "lost"), clients.Issue(time.Hour, "kept")
			document := listenerTLS(", client_ca: ca.pem, client_crl: ca.crl", startOrigin(t, respondWith(ok)).addr)
			l := startLabTLS(t, a, labOptions{files: map[string][]byte{"ca.pem": clients.PEM(), "ca.crl": clients.Revoke()}}, document)
			as := func(c tls.Certificate) *tls.Config {
				return &tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version, Certificates: []tls.Certificate{c},
					ClientSessionCache: tls.NewLRUClientSessionCache(1)}
			}
			thief := as(lost.TLS())
			stolen, _ := l.dialTLS(thief)
			stolen.get("/").want(t, "200", "ok")
			honest, _ := l.dialTLS(as(kept.TLS()))
			honest.get("/").want(t, "200", "ok")

			l.files["ca.crl"] = clients.Revoke(lost)
			l.configure(document)
			stolen.wantClosed(t)
			honest.get("/").want(t, "200", "ok")
			for _, config := range []*tls.Config{thief, as(lost.TLS())} {
				if got, _ := l.tryTLS(config); strings.Contains(got, "200 OK") {
					t.Errorf("a revoked certificate gets %s", got)
				}
			}
			l.await(func() bool { return handshakeFailures(l)["certificate"] == 2 })
		})
	}
}

func TestStrictSNIRejectsUnknownNames(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLabTLS(t, a, labOptions{}, listenerTLS(", strict_sni: true", startOrigin(t, respondWith(ok)).addr))
	for name, want := range map[string]string{"A.example": "200 OK", "b.example": "unrecognized name", "": "unrecognized name"} {
		for _, version := range versions {
			if got, _ := l.tryTLS(&tls.Config{
				InsecureSkipVerify: true, ServerName: name, MaxVersion: version,
			}); !strings.Contains(got, want) {
				t.Errorf("%q: got %s, want %s", name, got, want)
			}
		}
	}
	l.await(func() bool { return handshakeFailures(l)["server_name"] == 4 })
}

func TestAnExpiredCertificateYieldsToItsSuccessor(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	old := a.Issue(-time.Minute, "a.example", "a.example")
	document := strings.Replace(listenerTLS("", startOrigin(t, respondWith(ok)).addr),
		"certificates: [", "certificates: [{ cert: old.pem, key: old.key }, ", 1)
	l := startLabTLS(t, a, labOptions{files: map[string][]byte{"old.pem": old.Cert, "old.key": old.Key}}, document)
	if got, _ := l.tryTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"}); !strings.Contains(got, "200 OK") {
		t.Errorf("got %s", got)
	}
}

func TestAListenerSetsTheTimeoutsOfItsClients(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	document := pool(startOrigin(t, respondWith(ok)).addr)
	for key, opening := range map[string][]string{
		"keepalive_timeout": {"GET / HTTP/1.1\r\nHost: a\r\n\r\n", h2.Preface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"},
		"head_timeout":      {"", "GET / HT"},
	} {
		l := startLab(t, labOptions{}, strings.Replace(document, `bind: "127.0.0.1:1"`, `bind: "127.0.0.1:1", `+key+": 1s", 1))
		clients := []*peer{l.dial().send(opening[0]), l.dial().send(opening[1])}
		if key == "keepalive_timeout" {
			clients[0].response()
		}
		l.advance(headTimeout - time.Second) // less than any default
		for _, p := range clients {
			p.SetReadDeadline(time.Now().Add(patience))
			if _, err := io.ReadAll(p.r); err != nil {
				t.Errorf("%s: the connection stays open: %v", key, err)
			}
		}
	}
}

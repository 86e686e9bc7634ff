package proxy

import (
	"crypto/tls"
	"strings"
	"testing"
)

func TestClientsGetTheAlertForADamagedRecord(t *testing.T) {
	t.Parallel()
	a, o := newAuthority("ca"), startOrigin(t, respondWith(ok))
	for _, document := range []string{listenerTLS("", o.addr), streamTLS("", "pool: app", namedPool("app", o.addr))} {
		l := startLabTLS(t, a, labOptions{}, document)
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			p, conn := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example", MaxVersion: version})
			conn.NetConn().Write(append([]byte{23, 3, 3, 0, 32}, make([]byte, 32)...))
			if got := p.readAll(); !strings.Contains(got, "bad record MAC") {
				t.Errorf("%s: got %q, want the alert", tls.VersionName(version), got)
			}
		}
	}
}

func TestBackendsGetTheAlertForTheirCertificate(t *testing.T) {
	t.Parallel()
	stranger, result := newAuthority("other").pair("b", "b.example"), make(chan error, 16)
	o := startOrigin(t, func(c *peer) {
		result <- tls.Server(c.Conn, &tls.Config{Certificates: []tls.Certificate{stranger}}).Handshake()
	})
	ca, _ := newAuthority("ca").issue("c", "c.example")
	document := strings.Replace(pool(o.addr), "app: {", "app: { tls: { ca: ca.pem },", 1)
	startLab(t, labOptions{files: map[string][]byte{"ca.pem": ca}}, document).dial().get("/")
	if err := <-result; err == nil || !strings.Contains(err.Error(), "remote error") {
		t.Errorf("the handshake of the backend ends with %v, want an alert", err)
	}
}

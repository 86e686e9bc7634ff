package proxy

import (
	"crypto/tls"
	"errors"
	"io"
	"testing"
)

func TestAHandshakeThatTheGateRejectsGetsNoAlert(t *testing.T) {
	t.Parallel()
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", closedPort(t)))
	fillGate(l)
	// A TLS 1.2 client that supports tickets is rejected only at the signature.
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		c := &tls.Config{ServerName: "a.example", MaxVersion: version, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
		if err := tls.Client(l.dial().Conn, c).Handshake(); !errors.Is(err, io.EOF) {
			t.Errorf("%s: got %v, want the connection's end", tls.VersionName(version), err)
		}
	}
}

package proxy

import (
	"crypto/tls"
	"errors"
	"io"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

func TestAHandshakeThatTheGateRejectsGetsNoAlert(t *testing.T) {
	t.Parallel()
	l := startLabTLS(t, newAuthority("ca"), labOptions{}, listenerTLS("", closedPort(t)))
	holdGate(l)
	for i := range tlsconn.MaxWaitingHandshakes {
		other := fairshare.Client{Network: netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})}
		go l.proxy.engine.Handshakes.Full.Acquire(t.Context(), other)
	}
	awaitWaitingHandshakes(l, tlsconn.MaxWaitingHandshakes)
	// A TLS 1.2 client that supports tickets is rejected only at the signature.
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		c := &tls.Config{ServerName: "a.example", MaxVersion: version, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
		if err := tls.Client(l.dial().Conn, c).Handshake(); !errors.Is(err, io.EOF) {
			t.Errorf("%s: got %v, want the connection's end", tls.VersionName(version), err)
		}
	}
}

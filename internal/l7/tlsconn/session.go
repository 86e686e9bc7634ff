package tlsconn

import (
	"crypto/tls"
	"crypto/x509"
)

// session holds the results of a handshake, in a fraction of the memory of tls.ConnectionState. A session never
// changes.
type session struct {
	alpn, serverName string
	peer             *peerCertificates // nil if the peer sent none
	version, suite   uint16            // version stays 0 for as long as crypto/tls handles the connection
	curve            tls.CurveID
	resumed, retried bool
}

type peerCertificates struct {
	sent   []*x509.Certificate
	chains [][]*x509.Certificate
}

func sessionOf(s tls.ConnectionState) session {
	d := session{alpn: s.NegotiatedProtocol, serverName: s.ServerName, version: s.Version, suite: s.CipherSuite, curve: s.CurveID,
		resumed: s.DidResume, retried: s.HelloRetryRequest}
	if len(s.PeerCertificates) > 0 {
		d.peer = &peerCertificates{s.PeerCertificates, s.VerifiedChains}
	}
	return d
}

// blankState is an empty tls.ConnectionState on which it is safe to call ExportKeyingMaterial. On the zero value, that
// method panics. But if a connection permits renegotiation, the method just returns an error. So blankState comes from
// a dummy connection with that setting.
var blankState = tls.Client(nil, &tls.Config{Renegotiation: tls.RenegotiateOnceAsClient}).ConnectionState()

func (d *session) state() tls.ConnectionState {
	s := blankState
	s.HandshakeComplete, s.TLSUnique = true, nil
	s.NegotiatedProtocol, s.ServerName, s.Version, s.CipherSuite, s.CurveID = d.alpn, d.serverName, d.version, d.suite, d.curve
	s.DidResume, s.HelloRetryRequest = d.resumed, d.retried
	if d.peer != nil {
		s.PeerCertificates, s.VerifiedChains = d.peer.sent, d.peer.chains
	}
	return s
}

// State returns the results of a completed handshake. Any goroutine may call it. With the record layer, TLSUnique,
// OCSPResponse and SignedCertificateTimestamps are empty, and ExportKeyingMaterial returns an error.
func (c *Conn) State() tls.ConnectionState {
	if c.session.version != 0 {
		return c.session.state()
	}
	s := c.conn.ConnectionState()
	if c.Wire.chains != nil {
		s.VerifiedChains = c.Wire.chains
	}
	return s
}

// NoteChains records the chains of a peer's certificate that the caller has verified in place of crypto/tls. State then
// reports them. Call NoteChains only from a callback of the handshake.
func (w *Wire) NoteChains(chains [][]*x509.Certificate) { w.chains = chains }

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
	version, suite   uint16            // version is 0 unless the record layer has taken over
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

// blankState is an empty tls.ConnectionState whose ExportKeyingMaterial returns an error. On the zero value, that
// method would panic. crypto/tls makes the method return an error on connections that permit renegotiation, so the
// state is taken from such a connection.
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
	return c.conn.ConnectionState()
}

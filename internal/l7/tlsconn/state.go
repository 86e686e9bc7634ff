package tlsconn

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
)

// State is the TLS state of a connection on its way to another process. A State contains keys, so fmt and slog print
// none of its fields.
//
// At most one process may ever attach a State, because two processes would encrypt different records with the same
// nonce.
type State struct {
	Records tlsrecord.State `json:"records"` // version, suite, keys, sequence numbers and a pending KeyUpdate

	Input         []byte `json:"input,omitempty"`  // records that the user has not received, the last one possibly incomplete
	Ticket        []byte `json:"ticket,omitempty"` // a sealed record that must be sent before the next output
	CloseReceived bool   `json:"close_received,omitempty"`
	CloseSent     bool   `json:"close_sent,omitempty"`

	ALPN         []byte     `json:"alpn,omitempty"`
	ServerName   []byte     `json:"server_name,omitempty"`
	Curve        uint16     `json:"curve,omitempty"`
	Resumed      bool       `json:"resumed,omitempty"`
	Retried      bool       `json:"retried,omitempty"`      // the handshake included a HelloRetryRequest
	Certificates [][]byte   `json:"certificates,omitempty"` // DER, as the peer sent them
	Chains       [][][]byte `json:"chains,omitempty"`       // DER, from the peer's certificate to a CA

	peer *peerCertificates // Certificates and Chains, parsed
}

const redacted = "(TLS state)"

func (State) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }
func (State) LogValue() slog.Value       { return slog.StringValue(redacted) }

// CanDetach reports whether Detach may be called now. The connection may be paused or half-closed.
func (c *Conn) CanDetach() bool {
	return c.layer != nil && c.state != tlsClosed && !c.failed && !c.reading && c.raw.Movable() &&
		(c.readErr == nil || c.readErr == io.EOF || c.readErr == ErrTruncated)
}

// Detach closes c and destroys c's keys. It returns the socket, the ciphertext that is not sent yet, and the TLS state.
func (c *Conn) Detach() (fd int, unsent []byte, s *State) {
	c.flushPlaintext()
	d := &c.session
	s = &State{
		Records: c.layer.Detach(), Input: append([]byte(nil), c.input[c.inputAt:]...), Ticket: c.ticket,
		CloseReceived: c.closeReceived, CloseSent: c.closeSent,
		ALPN: []byte(d.alpn), ServerName: []byte(d.serverName), Curve: uint16(d.curve), Resumed: d.resumed,
		Retried: d.retried, peer: d.peer,
	}
	if d.peer != nil {
		s.Certificates = encodeChain(d.peer.sent)
		for _, chain := range d.peer.chains {
			s.Chains = append(s.Chains, encodeChain(chain))
		}
	}
	c.Release()
	c.conn, c.Wire, c.ticket = nil, nil, nil
	fd, unsent = c.raw.HandOver()
	return fd, unsent, s
}

// StateBytes returns the size of those parts of the State whose length the peer controls.
func (c *Conn) StateBytes() int {
	n := len(c.input[c.inputAt:]) + len(c.ticket) + len(c.session.serverName)
	if p := c.session.peer; p != nil {
		for _, certificate := range append(slices.Concat(p.chains...), p.sent...) {
			n += len(certificate.Raw)
		}
	}
	return n
}

func encodeChain(chain []*x509.Certificate) [][]byte {
	der := make([][]byte, len(chain))
	for i, c := range chain {
		der[i] = c.Raw
	}
	return der
}

// Attach rebuilds a detached TLS connection on top of the socket raw. The socket must be initialised, and must already
// hold the unsent output. The State must come from Detach or have passed Check. Attach wipes the keys in the State, and
// panics if it gets the same State again. The caller must call SetUser at once.
//
// The State may hold unread input or a close_notify. The user receives these after Attach has returned, through
// Loop.Later. A FIN needs no such handling, because the socket reports it again.
func Attach(l *loop.Loop, raw *loop.Conn, s *State) *Conn {
	layer, err := tlsrecord.Attach(&s.Records)
	if err == nil {
		err = s.parseCertificates()
	}
	if err != nil {
		panic("tlsconn: attach a state that does not pass Check: " + err.Error())
	}
	c := &Conn{raw: raw, loop: l, state: tlsOpen, layer: layer, session: s.session(), input: l.Append(nil, s.Input),
		ticket: append([]byte(nil), s.Ticket...), closeReceived: s.CloseReceived, closeSent: s.CloseSent}
	raw.SetUser(c)
	if s.CloseReceived {
		c.readErr = io.EOF
	}
	if s.CloseSent {
		raw.CloseWrite() // the old process may not have sent the FIN yet, if output was still queued
	}
	c.readLater()
	return c
}

// Check validates a state from another process.
func (s *State) Check() error {
	if err := s.Records.Check(); err != nil {
		return fmt.Errorf("TLS state: %w", err)
	}
	mayWithhold := s.Records.Version == tls.VersionTLS13 && !s.Records.Client && !s.CloseSent
	switch {
	case len(s.ALPN) > 255 || len(s.ServerName) > 65535:
		return errors.New("TLS state: the protocol or the server name is too long")
	case s.CloseReceived && len(s.Input) > 0:
		return errors.New("TLS state: input follows close_notify")
	case len(s.Ticket) > 0 && (!mayWithhold || tlsrecord.Missing(s.Ticket) > 0 || s.Ticket[0] != encryptedRecord):
		return errors.New("TLS state: invalid session ticket")
	}
	if err := s.parseCertificates(); err != nil {
		return fmt.Errorf("TLS state: certificates of the peer: %w", err)
	}
	return nil
}

// parseCertificates sets s.peer, once.
func (s *State) parseCertificates() error {
	if s.peer != nil || len(s.Certificates) == 0 && len(s.Chains) == 0 {
		return nil
	}
	parsed := map[string]*x509.Certificate{} // parse each certificate once, even if several chains contain it
	var all [][]*x509.Certificate
	for _, list := range slices.Concat([][][]byte{s.Certificates}, s.Chains) {
		if len(list) == 0 || !slices.Equal(list[0], s.Certificates[0]) {
			return errors.New("a chain does not begin with the peer's certificate")
		}
		chain := make([]*x509.Certificate, len(list))
		for i, der := range list {
			chain[i] = parsed[string(der)]
			if chain[i] != nil {
				continue
			}
			c, err := x509.ParseCertificate(der)
			if err != nil {
				return err
			}
			chain[i], parsed[string(der)] = c, c
		}
		all = append(all, chain)
	}
	s.peer = &peerCertificates{all[0], all[1:]}
	return nil
}

func (s *State) session() session {
	return session{alpn: string(s.ALPN), serverName: string(s.ServerName), peer: s.peer, version: s.Records.Version, suite: s.Records.Suite,
		curve: tls.CurveID(s.Curve), resumed: s.Resumed, retried: s.Retried}
}

// Security describes the TLS session. Call Check first.
func (s *State) Security() *Security {
	d := s.session()
	return SecurityOf(d.state())
}

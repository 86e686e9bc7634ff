package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"

	"golang.org/x/crypto/cryptobyte"
)

// This file keeps session tickets small when client certificates are used. By default, crypto/tls stores in the ticket
// both the certificates that the client sent and every verified chain up to a CA. wolfSSL stores a
// ticket of more than 1536 bytes, and then cannot connect again.

// maxTicket is the size of the largest ticket, in bytes. With a larger one, wolfSSL 5.5 cannot connect again.
const maxTicket = 1536

// noTicket is a dummy ticket that cannot resume a session. It is needed because crypto/tls cannot omit a ticket, and
// TLS 1.3 does not allow an empty one.
var noTicket = []byte("none")

// wrapSession implements tls.Config.WrapSession.
func (s *Server) wrapSession(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
	ticket, err := s.ticketConfig.EncryptTicket(state, session)
	if err != nil || len(ticket) <= maxTicket {
		return ticket, err
	}
	isCA := func(c *x509.Certificate) bool {
		return slices.ContainsFunc(state.VerifiedChains, func(chain []*x509.Certificate) bool { return chain[len(chain)-1].Equal(c) })
	}
	parts, err := splitSession(session)
	if err != nil || len(state.PeerCertificates) == 0 {
		return noTicket, nil
	}
	needed := slices.Concat(state.PeerCertificates[:1], slices.DeleteFunc(slices.Clone(state.PeerCertificates[1:]), isCA))
	if session, err = parts.join(needed, nil); err != nil {
		return noTicket, nil
	}
	ticket, err = s.ticketConfig.EncryptTicket(state, session)
	if len(ticket) > maxTicket {
		return noTicket, nil
	}
	return ticket, err
}

// unwrapSession implements tls.Config.UnwrapSession. If a ticket holds client certificates but not their chains,
// unwrapSession rebuilds the chains by verifying the certificates again. A nil session makes crypto/tls do a full
// handshake.
func (s *Server) unwrapSession(ticket []byte, state tls.ConnectionState) (*tls.SessionState, error) {
	session, err := s.ticketConfig.DecryptTicket(ticket, state)
	if session == nil {
		return nil, err
	}
	parts, err := splitSession(session)
	if err != nil || len(parts.certificates) == 0 || len(parts.chains) > 0 {
		// This is safe even if splitSession failed: crypto/tls refuses to resume a session that has a client
		// certificate but no verified chain, and verifyInPlaceOfTLS verifies such a certificate again.
		return session, nil
	}
	sent, err := parts.sent()
	if err != nil {
		return nil, nil
	}
	chains, err := s.verify(sent)
	if err != nil {
		return nil, nil
	}
	return parts.join(sent, chains)
}

// sessionParts is an encoded tls.SessionState, split into sections. It gives access to the certificates, which that
// type does not export. The encoding is documented in the source of crypto/tls. New Go versions only append to it,
// because different versions must be able to share tickets.
type sessionParts struct{ head, certificates, chains, tail cryptobyte.String }

var errSessionEncoding = errors.New("tls: unknown encoding of a session")

func splitSession(session *tls.SessionState) (p sessionParts, err error) {
	all, err := session.Bytes()
	if err != nil {
		return p, err
	}
	const versionToCreation, flags = 2 + 1 + 2 + 8, 2
	var secret, extra cryptobyte.String
	rest := cryptobyte.String(all)
	ok := rest.Skip(versionToCreation) && rest.ReadUint8LengthPrefixed(&secret) && rest.ReadUint24LengthPrefixed(&extra) && rest.Skip(flags)
	p.head = all[:len(all)-len(rest)]
	if !ok || !rest.ReadUint24LengthPrefixed(&p.certificates) || !rest.ReadUint24LengthPrefixed(&p.chains) {
		return p, errSessionEncoding
	}
	p.tail = rest
	return p, nil
}

// sent parses and returns the certificates that the client sent. Each is encoded as a CertificateEntry (RFC 8446,
// section 4.4.2).
func (p sessionParts) sent() (all []*x509.Certificate, err error) {
	for rest := p.certificates; !rest.Empty(); {
		var der, extensions cryptobyte.String
		if !rest.ReadUint24LengthPrefixed(&der) || !rest.ReadUint16LengthPrefixed(&extensions) {
			return nil, errSessionEncoding
		}
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, nil
}

// join reassembles the session, replacing its certificates and chains with the given ones.
func (p sessionParts) join(sent []*x509.Certificate, chains [][]*x509.Certificate) (*tls.SessionState, error) {
	b := cryptobyte.NewBuilder(bytes.Clone(p.head))
	add := func(b *cryptobyte.Builder, c *x509.Certificate) {
		b.AddUint24LengthPrefixed(func(b *cryptobyte.Builder) { b.AddBytes(c.Raw) })
	}
	b.AddUint24LengthPrefixed(func(b *cryptobyte.Builder) {
		for _, c := range sent {
			add(b, c)
			b.AddUint16(0) // no extensions
		}
	})
	b.AddUint24LengthPrefixed(func(b *cryptobyte.Builder) {
		for _, chain := range chains {
			b.AddUint24LengthPrefixed(func(b *cryptobyte.Builder) {
				for _, c := range chain[1:] { // skip the leaf, which is already encoded as sent[0]
					add(b, c)
				}
			})
		}
	})
	b.AddBytes(p.tail)
	all, err := b.Bytes()
	if err != nil {
		return nil, err
	}
	return tls.ParseSessionState(all)
}

package certs

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// This file lets the clients in client_usage_exempt present a server's certificate.

// verifyInPlaceOfTLS changes c, which is a copy of s.config for one handshake, so that s verifies the client's
// certificate. crypto/tls would insist on the usage clientAuth. It still checks that the client has the key, but reports
// no chains. So noteChains gets them, during the handshake, once the client is admitted.
func (s *Server) verifyInPlaceOfTLS(c *tls.Config, noteChains func([][]*x509.Certificate)) {
	c.ClientAuth = tls.RequestClientCert
	if s.config.ClientAuth == tls.RequireAndVerifyClientCert {
		c.ClientAuth = tls.RequireAnyClientCert
	}
	var chains [][]*x509.Certificate
	c.VerifyConnection = func(state tls.ConnectionState) (err error) {
		// In a resumed session, the chains come from the ticket or from unwrapSession.
		if len(state.PeerCertificates) > 0 && len(state.VerifiedChains) == 0 {
			state.VerifiedChains, err = s.verify(state.PeerCertificates)
			if err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
			}
		}
		if err := s.Admits(tlsconn.SecurityOf(state)); err != nil {
			return err
		}
		chains = state.VerifiedChains
		noteChains(chains)
		return nil
	}
	c.WrapSession = func(state tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
		state.VerifiedChains = chains
		return s.wrapSession(state, session)
	}
}

// lacksUsage reports whether the extended key usages of a chain forbid its use by a client. An exempt name still needs
// serverAuth, because a CA need not check the DNS names in certificates for other purposes, such as e-mail.
func (s *Server) lacksUsage(chain []*x509.Certificate) bool {
	return !permits(chain, x509.ExtKeyUsageClientAuth) && !(s.isExempt(chain) && permits(chain, x509.ExtKeyUsageServerAuth))
}

// permits reports whether every certificate of a chain allows a usage. One that lists no usages allows all (RFC 5280,
// section 4.2.1.12).
func permits(chain []*x509.Certificate, usage x509.ExtKeyUsage) bool {
	return !slices.ContainsFunc(chain, func(c *x509.Certificate) bool {
		isRestricted := len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) > 0
		return isRestricted && !slices.Contains(c.ExtKeyUsage, usage) && !slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
	})
}

// isExempt reports whether client_usage_exempt lists a name of the client's certificate. Wildcards are not expanded,
// because the certificate for *.hoster.example does not belong to the customer at shop.hoster.example.
//
// Private CAs often put the only name into the common name. That counts only without alternative names, because a CA may
// have checked only those (RFC 6125, section 6.4.4). It also does not count if a CA of the chain is restricted to some
// domains, because crypto/x509 does not apply such constraints to a common name.
func (s *Server) isExempt(chain []*x509.Certificate) bool {
	leaf := chain[0]
	names, otherNames := leaf.DNSNames, len(leaf.URIs)+len(leaf.IPAddresses)+len(leaf.EmailAddresses)
	isConstrained := func(c *x509.Certificate) bool { return len(c.PermittedDNSDomains)+len(c.ExcludedDNSDomains) > 0 }
	if len(names)+otherNames == 0 && !slices.ContainsFunc(chain, isConstrained) {
		names = []string{leaf.Subject.CommonName}
	}
	return slices.ContainsFunc(names, func(name string) bool {
		return slices.ContainsFunc(s.usageExempt, func(listed string) bool {
			return len(name) == len(listed) && strings.EqualFold(name, listed) // with equal lengths, only ASCII letters fold
		})
	})
}

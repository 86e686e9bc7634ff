package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// Errors of Admits.
var (
	ErrRevoked       = errors.New("tls: the client certificate is revoked")
	ErrNoCertificate = errors.New("tls: the listener requires a client certificate")
	// ErrNoCA rejects a client that authenticated with a certificate, if the listener has since stopped verifying
	// client certificates. Otherwise filters and backends would keep trusting a certificate that can no longer be
	// revoked.
	ErrNoCA = errors.New("tls: the listener no longer verifies client certificates")
)

// Admits returns nil if the listener's current settings accept a client. The same check applies to full and resumed
// handshakes, to open connections after a configuration change, and to connections handed over by another process. If a
// client presents a certificate, it must be valid even if none is required. s is nil for a listener without TLS, and
// client is nil for a connection without TLS.
func (s *Server) Admits(client *tlsconn.Security) error {
	if s != nil && client != nil {
		s = s.forName(client.ServerName)
	}
	hasCertificate := client != nil && client.Peer != nil
	switch {
	case s != nil && client != nil && client.Version < s.config.MinVersion:
		return fmt.Errorf("tls: the listener no longer accepts %s", tls.VersionName(client.Version))
	case s != nil && client != nil && !s.allowsCBC && cbcSuites.has(client.Suite):
		return ErrNeedsCBC
	case !hasCertificate && s != nil && s.config.ClientAuth == tls.RequireAndVerifyClientCert:
		return ErrNoCertificate
	case !hasCertificate:
		return nil
	case s == nil || s.config.ClientCAs == nil:
		return ErrNoCA
	}
	chains, err := s.validChains(client.Peer)
	if err != nil {
		return &tls.CertificateVerificationError{Err: err}
	}
	if s.revoked.Revokes(chains) {
		return ErrRevoked
	}
	return nil
}

// validChains returns the chains from a client certificate to the CAs of s. It reuses the chains from the handshake if
// they are all still valid. Otherwise it verifies the certificate again, which may still succeed, for example if the CA
// was renewed with the same key.
func (s *Server) validChains(peer *tlsconn.Peer) ([][]*x509.Certificate, error) {
	verified := peer.Chains
	if len(verified) == 0 {
		return nil, errors.New("no CA has issued the client certificate")
	}
	now, options := time.Now(), s.verifyOptions()
	isStale := func(chain []*x509.Certificate) bool {
		toRoot, err := chain[len(chain)-1].Verify(options) // cheap: just a lookup if the root is still a trusted CA
		return err != nil || len(toRoot[0]) > 1 || s.lacksUsage(chain) ||
			slices.ContainsFunc(chain, func(c *x509.Certificate) bool { return now.After(c.NotAfter) })
	}
	if !slices.ContainsFunc(verified, isStale) {
		return verified, nil
	}
	// Verify the certificates that the client originally sent. The old chains may omit some of them, and may include
	// others that came from the previous client_ca.
	return s.verify(peer.Sent)
}

// verify returns the chains for the certificates that a client has sent, as a handshake does.
func (s *Server) verify(sent []*x509.Certificate) ([][]*x509.Certificate, error) {
	chains, err := verifyChain(sent, s.verifyOptions())
	if err != nil {
		return nil, err
	}
	chains = slices.DeleteFunc(chains, s.lacksUsage)
	if len(chains) == 0 {
		return nil, x509.CertificateInvalidError{Cert: sent[0], Reason: x509.IncompatibleUsage}
	}
	return chains, nil
}

// verifyChain verifies the first of a peer's certificates, with the others as intermediates.
func verifyChain(sent []*x509.Certificate, options x509.VerifyOptions) ([][]*x509.Certificate, error) {
	options.Intermediates = x509.NewCertPool()
	for _, c := range sent[1:] {
		options.Intermediates.AddCert(c)
	}
	return sent[0].Verify(options)
}

// verifyOptions accepts every usage, so the caller must apply lacksUsage.
func (s *Server) verifyOptions() x509.VerifyOptions {
	return x509.VerifyOptions{Roots: s.config.ClientCAs, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
}

// AdmitsSame reports whether two listeners accept the same clients, that is, whether they agree on all settings and
// files that Admits uses. Either may be nil.
func (s *Server) AdmitsSame(other *Server) bool {
	if s == nil || other == nil {
		return s == other
	}
	return s.clientFiles == other.clientFiles && s.config.ClientAuth == other.config.ClientAuth &&
		s.config.MinVersion == other.config.MinVersion && s.allowsCBC == other.allowsCBC &&
		slices.Equal(s.usageExempt, other.usageExempt) && maps.EqualFunc(s.byName, other.byName, (*Server).AdmitsSame)
}

// verifyClients makes the listener request client certificates.
func (s *Server) verifyClients(c *config.ClientVerification, r *Files) (err error) {
	s.config.ClientAuth = tls.RequireAndVerifyClientCert
	if c.ClientAuth == "optional" {
		s.config.ClientAuth = tls.VerifyClientCertIfGiven
	}
	// Use VerifyConnection because, unlike VerifyPeerCertificate, it also runs for resumed sessions.
	s.config.VerifyConnection = func(state tls.ConnectionState) error { return s.Admits(tlsconn.SecurityOf(state)) }
	s.config.WrapSession, s.config.UnwrapSession = s.wrapSession, s.unwrapSession
	cas := config.Present(r.Files, c.ClientCA)
	s.clientFiles = r.Digest(cas, c.ClientCRL)
	s.config.ClientCAs = r.parsePool(cas)
	if c.ClientCRL != "" {
		s.revoked, err = r.revoked(c.ClientCRL, cas)
	}
	return err
}

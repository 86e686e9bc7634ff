package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/cirque-lb/lb/l7/internal/tlsconn"
)

// Admits returns nil if the listener would still accept a client whose handshake another process has performed. A
// client that has a certificate needs a valid one even if none is required, because filters and backends trust its subject.
func (s *Server) Admits(client *tlsconn.Security) error {
	switch {
	case s.config.GetConfigForClient != nil:
		return errors.New("tls: the listener verifies clients only in a handshake")
	case client == nil:
		return errors.New("tls: the listener requires TLS")
	case client.Version < s.config.MinVersion:
		return fmt.Errorf("tls: the listener no longer accepts %s", tls.VersionName(client.Version))
	case client.Peer == nil && s.config.ClientAuth == tls.RequireAndVerifyClientCert:
		return errors.New("tls: the listener requires a client certificate")
	case client.Peer == nil:
		return nil
	case s.config.ClientCAs == nil || len(client.Peer.Chains) == 0:
		return errors.New("tls: no CA of the listener has issued the client certificate")
	}
	intermediates := x509.NewCertPool()
	for _, chain := range client.Peer.Chains {
		for _, c := range chain[1:] {
			intermediates.AddCert(c)
		}
	}
	chains, err := client.Peer.Chains[0][0].Verify(x509.VerifyOptions{
		Roots: s.config.ClientCAs, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		return fmt.Errorf("tls: verify the client certificate: %w", err)
	}
	if s.Revoked.Revokes(chains) {
		return ErrRevoked
	}
	return nil
}

package peers

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"time"
)

// Nodes authenticate each other with TLS 1.3. Every node derives the same key pair from the cluster key, and accepts
// only peers that present this public key. During a key rotation there are two cluster keys, and so two accepted public
// keys. Names and dates in the certificates are ignored.

// nodeTLS holds the TLS configurations for connections between nodes.
type nodeTLS struct {
	Client, server *tls.Config
	digest         [32]byte // digest of the cluster secrets
	limits         [32]byte // secret for hashing the keys of limits, derived from the current cluster secret
}

// NewNodeTLS derives the keys for connections between nodes from the secrets of the cluster. It fails without a secret.
func NewNodeTLS(secrets [][]byte) (*nodeTLS, error) {
	if len(secrets) == 0 {
		return nil, errors.New("no secret for connections between nodes")
	}
	var accepted []ed25519.PublicKey
	var own tls.Certificate
	for i, secret := range secrets {
		seed, err := hkdf.Key(sha256.New, secret, nil, "cirque shared cache", ed25519.SeedSize)
		if err != nil {
			return nil, fmt.Errorf("derive the key for connections between nodes: %w", err)
		}
		key := ed25519.NewKeyFromSeed(seed)
		accepted = append(accepted, key.Public().(ed25519.PublicKey))
		if i > 0 {
			continue
		}
		if own, err = nodeCertificate(key); err != nil {
			return nil, err
		}
	}
	verify := func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errNoNode
		}
		public, _ := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
		for _, key := range accepted {
			if bytes.Equal(public, key) {
				return nil
			}
		}
		return errNoNode
	}
	base := &tls.Config{Certificates: []tls.Certificate{own}, VerifyConnection: verify, NextProtos: []string{"h2"},
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true}
	n := &nodeTLS{Client: base, server: base.Clone(), digest: sha256.Sum256(bytes.Join(secrets, nil))}
	limits, err := hkdf.Key(sha256.New, secrets[0], nil, "cirque limits", len(n.limits))
	if err != nil {
		return nil, fmt.Errorf("derive the key for limits: %w", err)
	}
	n.limits = [32]byte(limits)
	n.Client.InsecureSkipVerify = true // VerifyConnection compares the key instead
	n.server.ClientAuth = tls.RequireAnyClientCert
	return n, nil
}

var errNoNode = errors.New("the peer has no certificate with the key of this cluster")

func nodeCertificate(key ed25519.PrivateKey) (tls.Certificate, error) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, fmt.Errorf("create the certificate for connections between nodes: %w", err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

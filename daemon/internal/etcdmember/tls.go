package etcdmember

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// credentials authenticate the members and clients of one store. All nodes derive the same self-signed certificate from
// a cluster key and the name of the store. So a store's clients and members cannot talk to a later store at the same
// address.
type credentials struct {
	name    string
	own     []byte // PEM certificate and private key, derived from the first cluster key
	trusted []byte // PEM certificates derived from all cluster keys
}

func newCredentials(store identity, secrets [][]byte) (credentials, error) {
	c := credentials{name: store.name()}
	for _, secret := range secrets {
		certificate, key, err := deriveCertificate(c.name, secret)
		if err != nil {
			return c, fmt.Errorf("derive the certificate of the store: %w", err)
		}
		if c.own == nil {
			c.own = append(key, certificate...)
		}
		c.trusted = append(c.trusted, certificate...)
	}
	return c, nil
}

// deriveCertificate returns the same certificate on every node, which is possible because Ed25519 signatures are
// deterministic. The certificate never expires, and is accepted for as long as its cluster key is in use.
func deriveCertificate(name string, secret []byte) (certificate, key []byte, err error) {
	seed, err := hkdf.Key(sha256.New, secret, nil, name, ed25519.SeedSize)
	if err != nil {
		return nil, nil, err
	}
	private := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		// This NotAfter date means "never expires" (RFC 5280, section 4.1.2.5).
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if certificate, err = x509.CreateCertificate(nil, template, template, private.Public(), private); err != nil {
		return nil, nil, err
	}
	if key, err = x509.MarshalPKCS8PrivateKey(private); err != nil {
		return nil, nil, err
	}
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	return encode("CERTIFICATE", certificate), encode("PRIVATE KEY", key), nil
}

// dial returns a client without waiting for a connection.
func (c credentials) dial(endpoints ...string) (*clientv3.Client, error) {
	own, err := tls.X509KeyPair(c.own, c.own)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.trusted)
	// Shorten the reconnect back-off. By default, gRPC can take up to two minutes to notice that a member is back.
	redial := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		TLS: &tls.Config{
			Certificates: []tls.Certificate{own}, RootCAs: roots, ServerName: c.name, MinVersion: tls.VersionTLS13,
		},
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: redial, MinConnectTimeout: 5 * time.Second}),
			grpc.WithAuthority(c.name), grpc.WithNoProxy(),
		},
	})
}

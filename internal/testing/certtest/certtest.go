// Package certtest replaces certificates in the repository, which would expire, by new ones with ECDSA P-256 keys. Call
// SelfSigned, or New and Issue if the client verifies them. It panics on errors, which only a broken source of randomness can
// cause.
package certtest

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"
)

// Authority is a certificate authority.
type Authority struct {
	Certificate *x509.Certificate
	Key         *ecdsa.PrivateKey
}

// Pair is a certificate and its private key, both in PEM.
type Pair struct{ Cert, Key []byte }

var serial atomic.Int64

// New creates an authority that is valid for a day.
func New(name string) *Authority { return newAuthority(name, nil) }

// Intermediate creates an authority below a that is valid for a day.
func (a *Authority) Intermediate(name string) *Authority { return newAuthority(name, a) }

func newAuthority(name string, parent *Authority) *Authority {
	template := leaf(24*time.Hour, name)
	template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
	key := newKey()
	if parent == nil {
		parent = &Authority{template, key}
	}
	c, err := x509.ParseCertificate(sign(template, parent.Certificate, key, parent.Key))
	return &Authority{must(c, err), key}
}

// PEM returns the certificate of the authority.
func (a *Authority) PEM() []byte { return block("CERTIFICATE", a.Certificate.Raw) }

// Pool returns a pool that contains only this authority.
func (a *Authority) Pool() *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(a.Certificate)
	return p
}

// Issue creates a certificate for servers and clients. names are host names and IP
// addresses. If validity is negative, the certificate has expired.
func (a *Authority) Issue(validity time.Duration, subject string, names ...string) Pair {
	key := newKey()
	return pair(sign(leaf(validity, subject, names...), a.Certificate, key, a.Key), key)
}

// IssueForServer is like Issue, but the certificate lacks the usage clientAuth.
func (a *Authority) IssueForServer(validity time.Duration, subject string, names ...string) Pair {
	template, key := leaf(validity, subject, names...), newKey()
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	return pair(sign(template, a.Certificate, key, a.Key), key)
}

// Revoke returns a revocation list in PEM.
func (a *Authority) Revoke(pairs ...Pair) []byte {
	list := &x509.RevocationList{Number: big.NewInt(serial.Add(1)), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour)}
	for _, p := range pairs {
		entry := x509.RevocationListEntry{SerialNumber: p.TLS().Leaf.SerialNumber, RevocationTime: time.Now()}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	return block("X509 CRL", must(x509.CreateRevocationList(rand.Reader, list, a.Certificate, a.Key)))
}

// SelfSigned creates a self-signed certificate with the first name as its subject.
func SelfSigned(validity time.Duration, names ...string) Pair {
	template, key := leaf(validity, names[0], names...), newKey()
	return pair(sign(template, template, key, key), key)
}

// SelfSignedRSA is like SelfSigned, with a key of RSA 2048.
func SelfSignedRSA(validity time.Duration, names ...string) Pair {
	template, key := leaf(validity, names[0], names...), must(rsa.GenerateKey(rand.Reader, 2048))
	return pair(sign(template, template, key, key), key)
}

// TLS returns the pair as a tls.Certificate.
func (p Pair) TLS() tls.Certificate { return must(tls.X509KeyPair(p.Cert, p.Key)) }

// Write writes NAME.pem, NAME.key and NAME.both (certificate and key, as HAProxy expects
// them) to a directory. Each file is replaced atomically.
func (p Pair) Write(dir, name string) error {
	path := filepath.Join(dir, name)
	return errors.Join(replace(path+".pem", p.Cert), replace(path+".key", p.Key), replace(path+".both", p.Cert, p.Key))
}

func replace(path string, texts ...[]byte) error {
	if err := os.WriteFile(path+".new", bytes.Join(texts, nil), 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func leaf(validity time.Duration, subject string, names ...string) *x509.Certificate {
	now := time.Now()
	c := &x509.Certificate{
		SerialNumber: big.NewInt(now.Unix()<<20 + serial.Add(1)), Subject: pkix.Name{CommonName: subject},
		NotBefore: now.Add(min(-time.Hour, 2*validity)), NotAfter: now.Add(validity),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, n := range names {
		if ip := net.ParseIP(n); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, n)
		}
	}
	return c
}

func newKey() *ecdsa.PrivateKey { return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }

func sign(c, by *x509.Certificate, key, signer crypto.Signer) []byte {
	return must(x509.CreateCertificate(rand.Reader, c, by, key.Public(), signer))
}

func pair(der []byte, key crypto.Signer) Pair {
	return Pair{block("CERTIFICATE", der), block("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))}
}

func block(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

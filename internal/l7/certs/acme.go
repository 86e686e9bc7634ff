package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/json"
	"fmt"
	"math/big"
	"net"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/l7"
)

// challengePath is where a CA requests the answer to an HTTP-01 challenge (RFC 8555, section 8.3).
const challengePath = "/.well-known/acme-challenge/"

// Challenges answers a CA's ACME challenges for the certificates that lbd obtains. An answer consists only of the token
// from the request and the ACME account's thumbprint, so any node can compute it.
type Challenges struct {
	thumbprint string
	names      map[string]bool        // hosts of the certificates
	tls        map[string]*tls.Config // answers to TLS-ALPN-01 challenges in progress, by server name
}

// newChallenges returns nil if no certificate comes from ACME.
func newChallenges(c *config.Config, files map[string][]byte) (*Challenges, error) {
	certificates := c.ACMECertificates()
	if len(certificates) == 0 && c.ACME.OnDemand == nil || len(files[config.ACMEFile]) == 0 {
		return nil, nil
	}
	var answers config.ACMEAnswers
	if err := json.Unmarshal(files[config.ACMEFile], &answers); err != nil {
		return nil, fmt.Errorf("read the answers to ACME challenges: %w", err)
	}
	all := &Challenges{answers.Thumbprint, map[string]bool{}, map[string]*tls.Config{}}
	for name, authorization := range answers.TLS {
		certificate, err := challengeCertificate(name, authorization)
		if err != nil {
			return nil, fmt.Errorf("answer the ACME challenge for %s: %w", name, err)
		}
		all.tls[serverNameOf(name)] = &tls.Config{
			Certificates: []tls.Certificate{certificate}, NextProtos: []string{ACMETLS}, MinVersion: tls.VersionTLS12,
			CipherSuites: aeadSuites.all(), SessionTicketsDisabled: true,
		}
	}
	for _, name := range answers.Domains {
		all.names[name] = true
	}
	for _, f := range certificates {
		for _, name := range f.ACME {
			if strings.Contains(name, ":") {
				name = "[" + name + "]" // bracketed, as in the Host header
			}
			all.names[name] = true
		}
	}
	return all, nil
}

// Answer returns the response to an HTTP-01 challenge, or nil if r is not one. It also returns nil if the token is
// malformed, or if lbd obtains no certificate for the domain. Such a request may be meant for a backend that runs its
// own ACME client.
func (c *Challenges) Answer(r *l7.Request) *l7.Response {
	if c == nil || c.thumbprint == "" {
		return nil
	}
	token := ChallengeToken(r)
	if token == "" {
		return nil
	}
	if host, ok := h1.ParseAuthority(r.Host); !ok || !c.names[host.Name] {
		return nil
	}
	res := &l7.Response{Status: 200, Body: []byte(token + "." + c.thumbprint)}
	res.Header.Add("Content-Type", "text/plain")
	return res
}

// ChallengeToken returns the token if r has the form of an HTTP-01 challenge, and otherwise "".
func ChallengeToken(r *l7.Request) string {
	token, ok := strings.CutPrefix(r.Target, challengePath)
	if !ok || r.Scheme != "http" || r.Method != "GET" && r.Method != "HEAD" || !isToken(token) {
		return ""
	}
	return token
}

// ACMETLS is the ALPN protocol for TLS-ALPN-01 challenges (RFC 8737). A CA offers only this protocol when it connects.
const ACMETLS = "acme-tls/1"

// configFor returns the TLS configuration that answers a challenge. It returns nil if the client is not a CA, or if no
// challenge is in progress for this domain.
func (c *Challenges) configFor(h *tls.ClientHelloInfo) *tls.Config {
	if c == nil || len(h.SupportedProtos) != 1 || h.SupportedProtos[0] != ACMETLS {
		return nil
	}
	return c.tls[strings.ToLower(h.ServerName)]
}

// challengeCertificate returns the certificate of RFC 8737, section 3, which contains the digest of
// the key authorization.
func challengeCertificate(name, authorization string) (tls.Certificate, error) {
	digest := sha256.Sum256([]byte(authorization))
	value, err := asn1.Marshal(digest[:])
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{name}, NotBefore: time.Now().Add(-24 * time.Hour),
		NotAfter:        time.Now().Add(24 * time.Hour),
		ExtraExtensions: []pkix.Extension{{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 31}, Critical: true, Value: value}},
	}
	if ip := net.ParseIP(name); ip != nil {
		template.DNSNames, template.IPAddresses = nil, []net.IP{ip}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// isToken reports whether s could be a challenge token, judging by its characters and its length. In practice, tokens
// are 43 bytes long.
func isToken(s string) bool {
	return s != "" && len(s) <= 256 && !strings.ContainsFunc(s, func(c rune) bool {
		return !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_')
	})
}

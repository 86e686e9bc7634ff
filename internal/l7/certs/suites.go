package certs

import (
	"crypto"
	"crypto/rsa"
	"crypto/tls"
	"errors"
	"slices"
)

// ErrNeedsCBC explains the failure of a client that could connect if the listener had allow_cbc.
var ErrNeedsCBC = errors.New("the client needs a cipher suite with CBC; update it, or set tls.allow_cbc: true in the listener")

// suiteSet lists cipher suites of TLS 1.2 by the type of the server's key. Ed25519 keys use the suites for ECDSA.
type suiteSet struct{ ecdsa, rsa []uint16 }

// Listeners always accept aeadSuites, and cbcSuites only with allow_cbc. crypto/tls decides the order of preference.
var (
	aeadSuites = suiteSet{
		ecdsa: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256},
		rsa: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256},
	}
	cbcSuites = suiteSet{
		ecdsa: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA},
		rsa:   []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA},
	}
)

func (s suiteSet) all() []uint16 { return slices.Concat(s.ecdsa, s.rsa) }

func (s suiteSet) has(suite uint16) bool {
	return slices.Contains(s.ecdsa, suite) || slices.Contains(s.rsa, suite)
}

// isOffered reports whether a client offers one of the suites that work with the server's key.
func (s suiteSet) isOffered(hello *tls.ClientHelloInfo, key crypto.Signer) bool {
	usable := s.ecdsa
	if _, isRSA := key.Public().(*rsa.PublicKey); isRSA {
		usable = s.rsa
	}
	return slices.ContainsFunc(usable, func(suite uint16) bool { return slices.Contains(hello.CipherSuites, suite) })
}

// needsCBC reports whether a client can use the certificate only with CBC. The type of the key matters, because some old
// clients support AES-GCM with ECDSA but not with RSA.
func needsCBC(hello *tls.ClientHelloInfo, c *tls.Certificate) bool {
	key, ok := c.PrivateKey.(crypto.Signer)
	return ok && !slices.Contains(hello.SupportedVersions, tls.VersionTLS13) &&
		!aeadSuites.isOffered(hello, key) && cbcSuites.isOffered(hello, key)
}

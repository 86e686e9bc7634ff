package certs

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

func TestAValidECDSACertificateGoesBeforeRSA(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	withRSA := &tls.Certificate{PrivateKey: key, Leaf: &x509.Certificate{PublicKeyAlgorithm: x509.RSA, NotAfter: time.Now().Add(time.Hour)}}
	withRSA.Leaf.RawIssuer = []byte("CA")
	ca := certtest.New("CA")
	valid, expired, early := ca.Issue(time.Hour, "a").TLS(), ca.Issue(-time.Hour, "a").TLS(), ca.Issue(time.Hour, "a").TLS()
	early.Leaf.NotBefore = time.Now().Add(time.Minute)
	selfSigned := certtest.SelfSigned(time.Hour, "a").TLS()
	both := []tls.SignatureScheme{tls.PSSWithSHA256, tls.ECDSAWithP256AndSHA256}
	for name, c := range map[string]struct {
		schemes []tls.SignatureScheme
		all     []*tls.Certificate
		want    *tls.Certificate
	}{
		"RSA first":         {both, []*tls.Certificate{withRSA, &valid}, &valid},
		"ECDSA first":       {both, []*tls.Certificate{&valid, withRSA}, &valid},
		"a client with RSA": {both[:1], []*tls.Certificate{&valid, withRSA}, withRSA},
		"expired":           {both, []*tls.Certificate{&expired, withRSA}, withRSA},
		"not valid yet":     {both, []*tls.Certificate{&early, withRSA}, withRSA},
		"self-signed":       {both, []*tls.Certificate{withRSA, &selfSigned}, withRSA},
	} {
		hello := &tls.ClientHelloInfo{SupportedVersions: []uint16{tls.VersionTLS13}, SignatureSchemes: c.schemes}
		if got := bestFor(hello, c.all); got != c.want {
			t.Errorf("%s: got the certificate with %s", name, got.Leaf.PublicKeyAlgorithm)
		}
	}
}

package certfile

import (
	"crypto/x509"
	"math/big"
	"os"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// `openssl ca -gencrl` wrote the list. It has expired, and revokes the serial number 4660.
func TestAnExpiredListOfVersion1RevokesItsCertificatesOnly(t *testing.T) {
	ca, _ := os.ReadFile("testdata/ca.pem")
	list, _ := os.ReadFile("testdata/version1.crl")
	issuer, err := x509.ParseCertificate(blocks(ca, "CERTIFICATE")[0])
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range [][]byte{list, blocks(list, "X509 CRL")[0]} {
		s, err := ParseCRLs(text, ca)
		revokes := func(issuer []byte, serial int64) bool {
			return s.Revokes([][]*x509.Certificate{{{RawIssuer: issuer, SerialNumber: big.NewInt(serial)}}})
		}
		if err != nil || !revokes(issuer.RawSubject, 4660) || revokes(issuer.RawSubject, 4661) || revokes([]byte("other"), 4660) {
			t.Errorf("got %v, %v", s, err)
		}
	}
	if _, err := ParseCRLs(list, certtest.New("clients").PEM()); err == nil {
		t.Error("the list is accepted for another CA of the same name")
	}
}

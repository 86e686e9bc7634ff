package daemon

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"testing"
)

// negativeSerial is a certificate with the serial number -77, which only other
// tools than Go's make.
const negativeSerial = `-----BEGIN CERTIFICATE-----
MIIBGTCBzKADAgECAgGzMAUGAytlcDAMMQowCAYDVQQDDAFhMB4XDTI2MTIyMTA2
MTU1NloXDTI2MTIyMjA2MTU1NlowDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhALU7
BVtCJr617P/dGB8XmQybXFYuejvNANhA00OKg8Hao1MwUTAdBgNVHQ4EFgQUj4/f
ckdTUj40A1E6XsgRO0RIsG8wHwYDVR0jBBgwFoAUj4/fckdTUj40A1E6XsgRO0RI
sG8wDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXADQQAdcKkSCfAeenBDQfE6ZR5oALpo
AO69zyn2erIN8BwAPgTkb7K7GxuLXBipZVYlPdBnEpDSjKGfYOgA/Rbny70J
-----END CERTIFICATE-----`

func TestCertificatesMayHaveANegativeSerialNumber(t *testing.T) {
	block, _ := pem.Decode([]byte(negativeSerial))
	for _, c := range []struct {
		set, then string
		accepted  bool
	}{
		{"", "x509negativeserial=1", true},
		{"madvdontneed=1", "madvdontneed=1,x509negativeserial=1", true},
		{"x509negativeserial=0", "x509negativeserial=0", false},
	} {
		t.Setenv("GODEBUG", c.set)
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			t.Fatalf("GODEBUG=%s: accepted before", c.set)
		}
		acceptNegativeSerials()
		_, err := x509.ParseCertificate(block.Bytes)
		if got := os.Getenv("GODEBUG"); got != c.then || (err == nil) != c.accepted {
			t.Errorf("GODEBUG=%s: it is %q then, and the certificate gets %v", c.set, got, err)
		}
	}
}

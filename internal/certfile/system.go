package certfile

import (
	"cmp"
	"os"
)

// bundles lists where systems keep their certificate authorities; crypto/x509 has the same
// list.
var bundles = []string{
	"/etc/ssl/certs/ca-certificates.crt",                // Debian, Alpine, Arch
	"/etc/pki/tls/certs/ca-bundle.crt",                  // Fedora, RHEL
	"/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", // newer ones
	"/etc/ssl/ca-bundle.pem",                            // openSUSE
	"/etc/ssl/cert.pem",
}

// SystemCAs returns the path of the file with the system's certificate authorities.
func SystemCAs() string {
	for _, path := range bundles {
		if _, err := os.Stat(path); err == nil {
			return cmp.Or(os.Getenv("SSL_CERT_FILE"), path)
		}
	}
	return cmp.Or(os.Getenv("SSL_CERT_FILE"), bundles[0])
}

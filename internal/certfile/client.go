package certfile

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/cirque-lb/lb/internal/textfile"
)

// File is the content of a file, with its name for errors. A File without a name stands for none.
type File struct {
	Name string
	Text []byte
}

// ClientTLS returns the TLS settings with which lbd calls a service for its own needs, such as a registry or a CA.
// Without ca, they trust the system's CAs. Connections to backends get their settings from package certs.
func ClientTLS(ca, cert, key File) (*tls.Config, error) {
	c := &tls.Config{}
	if ca.Name != "" {
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM(textfile.Decode(ca.Text)) {
			return nil, fmt.Errorf("%s holds no certificate", ca.Name)
		}
	}
	if cert.Name != "" {
		pair, err := tls.X509KeyPair(textfile.Decode(cert.Text), textfile.Decode(key.Text))
		if err != nil {
			return nil, fmt.Errorf("%s and %s: %w", cert.Name, key.Name, err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	return c, nil
}

// Read returns the named file as read returns it, or no file if the name is empty.
func Read(name string, read func(name string) ([]byte, error)) (File, error) {
	if name == "" {
		return File{}, nil
	}
	text, err := read(name)
	return File{name, text}, err
}

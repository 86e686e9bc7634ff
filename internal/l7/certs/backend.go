package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"net/url"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// sessionCacheSize is how many sessions an endpoint keeps for resumption.
const sessionCacheSize = 64

// caFile returns the name of a pool's CA file, or "" if certificates are not verified. The default is the system's CA
// file. That file needs a name here too: workers open no files, so the supervisor must read it for them.
func caFile(c *config.ClientTLS) string {
	if c.CA == "" && !c.Insecure {
		return config.SystemCAs
	}
	return c.CA
}

// BackendHost returns the name to verify if the pool has no server_name and the backend no host name: the backend's IP
// address.
func BackendHost(address string) string {
	if strings.HasPrefix(address, "unix:") {
		return ""
	}
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return ""
	}
	return a.Addr().WithZone("").String()
}

// DefaultClientConfig returns the base TLS configuration for backends. It has no server name, no certificates from
// files and no session cache.
func DefaultClientConfig(protocol config.PoolProtocol) *tls.Config {
	cfg := &tls.Config{
		MinVersion:                  tls.VersionTLS12,
		NextProtos:                  []string{"http/1.1"},
		Renegotiation:               tls.RenegotiateFreelyAsClient,
		DynamicRecordSizingDisabled: true,
	}
	if protocol != config.HTTP1 {
		cfg.NextProtos, cfg.Renegotiation = []string{"h2"}, tls.RenegotiateNever // RFC 9113, section 9.2.1
	}
	return cfg
}

// ClientConfig builds the TLS configuration for connections to a backend.
func (r *Files) ClientConfig(c *config.ClientTLS, protocol config.PoolProtocol, address string) (*tls.Config, error) {
	cfg := DefaultClientConfig(protocol)
	cfg.ServerName, cfg.InsecureSkipVerify = cmp.Or(c.ServerName, BackendHost(address)), c.Insecure
	cfg.ClientSessionCache = tls.NewLRUClientSessionCache(sessionCacheSize)
	var err error
	if name := caFile(c); name != "" {
		cfg.RootCAs, err = r.pool(name)
		if err != nil {
			return nil, err
		}
	}
	if c.Cert != "" {
		certificate, err := r.pair(config.CertificateFiles{Cert: c.Cert, Key: c.Key})
		if err != nil {
			return nil, err
		}
		cfg.Certificates = []tls.Certificate{*withLeaf(&certificate.Certificate)}
	}
	return cfg, nil
}

// CheckConfig is ClientConfig for the health checks of a pool with TLS. If the result has no server name, each probe
// supplies its backend's.
func (r *Files) CheckConfig(p *config.Pool) (*tls.Config, error) {
	cfg, err := r.ClientConfig(p.TLS, p.Protocol, "")
	if err != nil {
		return nil, err
	}
	cfg.ClientSessionCache = nil // a resumed session would not show the certificate that the backend serves now
	switch {
	case p.TLS.AcceptsAnyName():
		cfg.ServerName = ""
		AcceptAnyName(cfg)
	case p.TLS.NamedByHost() && p.Check != nil:
		cfg.ServerName = (&url.URL{Host: p.Check.Host}).Hostname()
	case p.TLS.NamedByHost():
		cfg.ServerName = ""
	}
	return cfg, nil
}

// AcceptAnyName makes c accept every server certificate that c.RootCAs has signed, whatever names it holds. The chain,
// its dates and its key usage are still verified, and c.ServerName is still sent.
func AcceptAnyName(c *tls.Config) {
	roots := cmp.Or(c.RootCAs, x509.NewCertPool()) // nil would select the system's CAs
	// crypto/tls cannot skip only the name. VerifyConnection replaces its verification, and also runs for resumed sessions.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(s tls.ConnectionState) error {
		options := x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
		if c.Time != nil {
			options.CurrentTime = c.Time()
		}
		if _, err := verifyChain(s.PeerCertificates, options); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return nil
	}
}

// ClientDigest returns a digest of the files that a pool names for TLS.
func (r *Files) ClientDigest(c *config.ClientTLS) [32]byte {
	return r.Digest(caFile(c), c.Cert, c.Key)
}

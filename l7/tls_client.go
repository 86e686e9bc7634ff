package l7

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// clientTLS is the TLS configuration of an endpoint.
type clientTLS struct{ config *tls.Config }

// sessionCacheSize is how many sessions an endpoint keeps for resumption.
const sessionCacheSize = 64

// buildClientTLS builds the TLS configuration for connections to a backend.
func buildClientTLS(key *endpointKey, r *secretReader) (*clientTLS, error) {
	c := &key.tls
	cfg := &tls.Config{
		ServerName:                  c.ServerName,
		InsecureSkipVerify:          c.Insecure,
		MinVersion:                  tls.VersionTLS12,
		NextProtos:                  []string{"http/1.1"},
		Renegotiation:               tls.RenegotiateFreelyAsClient,
		ClientSessionCache:          tls.NewLRUClientSessionCache(sessionCacheSize),
		DynamicRecordSizingDisabled: true,
	}
	if key.protocol != config.HTTP1 {
		cfg.NextProtos, cfg.Renegotiation = []string{"h2"}, tls.RenegotiateNever // RFC 9113, section 9.2.1
	}
	if cfg.ServerName == "" {
		cfg.ServerName = backendHost(key.address)
	}
	var err error
	if name := caFile(c); name != "" {
		if cfg.RootCAs, err = r.pool(name); err != nil {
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
	return &clientTLS{cfg}, nil
}

// caFile returns the name of the CA file for a pool; "": certificates are not verified. The
// supervisor also reads the CA file of the system, because workers open no files.
func caFile(c *config.ClientTLS) string {
	if c.CA == "" && !c.Insecure {
		return config.SystemCAs
	}
	return c.CA
}

// backendHost returns the name to verify if the pool has no server_name: the backend's IP
// address.
func backendHost(address string) string {
	if strings.HasPrefix(address, "unix:") {
		return ""
	}
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return ""
	}
	return a.Addr().WithZone("").String()
}

// start begins a handshake on a connected raw. done runs on the loop afterwards, with an
// error if the backend selected another protocol.
func (c *clientTLS) start(t *thread, raw *loop.Conn, u loop.User, done func(err error)) *tlsConn {
	var secure *tlsConn
	secure = t.startTLS(raw, func(w *wire) *tls.Conn { return tls.Client(w, c.config) }, func(err error) {
		if err == nil {
			err = c.checkProtocol(secure.conn.ConnectionState().NegotiatedProtocol)
		}
		done(err)
	})
	secure.SetUser(u)
	if c.config.Renegotiation != tls.RenegotiateNever {
		secure.records = new(recordScanner)
	}
	return secure
}

// checkProtocol compares the protocol that the backend selected by ALPN with the pool's. A
// backend without ALPN uses HTTP/1.
func (c *clientTLS) checkProtocol(protocol string) error {
	if want := c.config.NextProtos[0]; want != "http/1.1" && protocol != want {
		return fmt.Errorf("backend negotiated the protocol %q instead of %s", protocol, want)
	}
	return nil
}

// tlsError returns the error of an attempt whose handshake failed. If the proxy has too
// many handshakes in progress, the backend is not at fault.
func tlsError(err error) *Error {
	if errors.Is(err, errTooManyHandshakes) {
		return &Error{Status: 503, Reason: lb.Overload, Err: err}
	}
	return &Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamTLS, Err: err, Failure: FailedConnect}
}

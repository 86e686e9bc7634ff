package certs

import (
	"cmp"
	"crypto/x509"
	"fmt"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// Each entry of tls.names is a Server of its own, which has the listener's certificates but verifies clients differently.
// The server name selects it in the handshake. Its tickets have the keys of its CA, so no session of another CA resumes there.

// addNames builds the entries. s must not verify clients yet.
func (s *Server) addNames(c *config.ServerTLS, r *Files) error {
	s.byName = make(map[string]*Server, len(c.Names))
	for name, clients := range c.Names {
		entry := &Server{store: s.store, config: s.config.Clone(), allowsCBC: s.allowsCBC}
		if err := entry.setClients(clients, c.ClientUsageExempt, r); err != nil {
			return fmt.Errorf("names.%s: %w", name, err)
		}
		s.byName[name] = entry
	}
	return nil
}

// forName returns the Server that verifies the clients of a name.
func (s *Server) forName(name string) *Server {
	return cmp.Or(config.ByServerName(s.byName, name), s)
}

// Serves reports whether a request's connection may ask for a host. The client chooses the host and the server name
// separately, so both must belong to the same entry. s may be nil.
func (s *Server) Serves(r *l7.Request, host string) bool {
	return s == nil || len(s.byName) == 0 || s.servesByName(r, host)
}

func (s *Server) servesByName(r *l7.Request, host string) bool {
	entry := s.forName(host)
	if entry != s.forName(r.ServerName) {
		return false
	}
	// A reload closes the connections that it no longer admits, but their requests can arrive first.
	client := tlsconn.Security{ServerName: r.ServerName, Version: r.TLSVersion}
	if len(r.Chain) > 0 {
		client.Peer = &tlsconn.Peer{Sent: r.Chain, Chains: [][]*x509.Certificate{r.Chain}}
	}
	return entry.Admits(&client) == nil
}

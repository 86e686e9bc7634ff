package config

import "strings"

// PoolFor returns the pool to which a tcp or tls listener sends a client with this server name (SNI), or "" if there is
// none.
func (l *Listener) PoolFor(serverName string) string {
	if pool := ByServerName(l.ServerNames, serverName); pool != "" {
		return pool
	}
	return l.Pool
}

// ServesPostgres reports whether the listener terminates TLS for clients of PostgreSQL.
func (l *Listener) ServesPostgres() bool {
	return l.TLS != nil && len(l.TLS.ALPN) == 1 && l.TLS.ALPN[0] == "postgresql"
}

// PassthroughFor returns the pool for TLS passthrough with this server name, or "" if there is none. The listener
// forwards connections to that pool without decrypting them.
func (l *Listener) PassthroughFor(serverName string) string {
	if pool := ByServerName(l.Passthrough, serverName); pool != "" || l.TLS != nil {
		return pool
	}
	return l.Pool
}

// ByServerName returns the entry for the exact name, or else for the longest matching wildcard, or else the zero value.
func ByServerName[T comparable](entries map[string]T, name string) (none T) {
	if len(entries) == 0 {
		return none
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if entry := entries[name]; entry != none {
		return entry
	}
	for i := 1; i < len(name); i++ { // a wildcard stands for at least one character
		if name[i] == '.' {
			if entry := entries["*"+name[i:]]; entry != none {
				return entry
			}
		}
	}
	return none
}

// OwnVerification returns the listener's own keys for client certificates, which apply to the names that Names lacks.
func (t *ServerTLS) OwnVerification() *ClientVerification {
	return &ClientVerification{ClientCA: t.ClientCA, ClientAuth: t.ClientAuth, ClientCRL: t.ClientCRL}
}

// verifications returns the settings for client certificates of all listeners and server names.
func (c *Config) verifications() (all []*ClientVerification) {
	for _, l := range c.Listeners {
		if l.TLS == nil {
			continue
		}
		all = append(all, l.TLS.OwnVerification())
		for _, name := range keys(l.TLS.Names) {
			all = append(all, l.TLS.Names[name])
		}
	}
	return all
}

// IsRequired reports whether clients must present a certificate. c may be nil.
func (c *ClientVerification) IsRequired() bool {
	return c != nil && c.ClientCA != "" && c.ClientAuth != "optional"
}

// AsksForCertificate reports whether a handshake with this server name asks for a client certificate. t may be nil.
func (t *ServerTLS) AsksForCertificate(serverName string) bool {
	return t != nil && (t.ClientCA != "" || ByServerName(t.Names, serverName) != nil)
}

package config

import "strings"

// PoolFor returns the pool to which a tcp or tls listener sends a client with this server name (SNI), or "" if there is
// none.
func (l *Listener) PoolFor(serverName string) string {
	if pool := poolByName(l.ServerNames, serverName); pool != "" {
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
	if pool := poolByName(l.Passthrough, serverName); pool != "" || l.TLS != nil {
		return pool
	}
	return l.Pool
}

// poolByName returns the pool for the exact name, or else for the longest matching wildcard, or else "".
func poolByName(pools map[string]string, name string) string {
	if len(pools) == 0 {
		return ""
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if pool := pools[name]; pool != "" {
		return pool
	}
	for i := 1; i < len(name); i++ { // a wildcard stands for at least one character
		if name[i] == '.' {
			if pool := pools["*"+name[i:]]; pool != "" {
				return pool
			}
		}
	}
	return ""
}

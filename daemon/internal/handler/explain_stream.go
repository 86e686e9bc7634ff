package handler

import (
	"fmt"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
)

// stream explains a connection to a listener without routes. serverName is the name that the client sends (SNI), or ""
// if the name is unknown.
func (e *explanation) stream(l *config.Listener, serverName string) {
	pool, how := l.PoolFor(serverName), ""
	if encrypted := l.PassthroughFor(serverName); l.Passthrough != nil && encrypted != "" {
		pool, how = encrypted, " without decryption"
	}
	if pool == "" {
		e.out.Verdict = fmt.Sprintf("closed (%s): listener %s has no pool for the server name %q", lb.NoRoute, l.Name, serverName)
		return
	}
	e.out.Pool, e.out.Target = pool, "pool "+pool
	e.out.Balance = e.pool(pool)
	e.out.Verdict = fmt.Sprintf("listener %s forwards the connection%s: %s", l.Name, how, e.streamVerdict())
	if how == "" {
		e.noteCertificate(l, serverName)
	}
	if serverName == "" && len(l.ServerNames)+len(l.Passthrough) > 0 {
		e.out.Verdict += fmt.Sprintf("; use tls://NAME:%d to see the pool of a server name", l.Bind.Port())
	}
}

func (e *explanation) streamVerdict() string {
	if e.node == nil {
		return e.out.Target
	}
	for _, b := range e.out.Backends {
		if b.Eligible {
			return e.backendVerdict()
		}
	}
	return fmt.Sprintf("%s, closed (%s)", e.out.Target, lb.NoHealthyBackend)
}

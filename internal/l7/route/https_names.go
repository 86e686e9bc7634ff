package route

import (
	"errors"
	"slices"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/l7"
)

var errVerifiedElsewhere = errors.New("another listener demands a client certificate for this host; " +
	"add the host to this listener's tls.names, or name both the listener and the host in the route's match")

// checkVerifiedName keeps the other listeners from serving a host for which one listener's tls.names demands a certificate.
func (h *HTTPS) checkVerifiedName(s *l7.Session, host h1.Authority, route *Rule) *l7.Error {
	if route == nil || route.Config.IsClosed() || route.isOnlyForChallenge(s.Request) {
		return nil
	}
	owner := h.ownerOf(host.Name, s.Request.Listener, route)
	if owner == nil && len(route.Config.Match.SNI) > 0 { // such a route serves the name whatever the Host is
		owner = h.ownerOf(strings.ToLower(s.Request.ServerName), s.Request.Listener, route)
	}
	if owner == nil {
		return nil
	}
	switch plain := h.plain[s.Request.Listener]; {
	case plain == nil:
		return &l7.Error{Status: 421, Source: l7.FromClient, Reason: lb.Misdirected, Err: errVerifiedElsewhere}
	case isPlainThroughout(s, plain.Config):
		return owner.redirect(s, host, plain.Config, errVerifiedElsewhere)
	}
	return &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.NeedsHTTPS, Err: errVerifiedElsewhere}
}

// ownerOf returns another listener that demands a certificate for a name, or nil if this listener's route may serve the name.
func (h *HTTPS) ownerOf(name, listener string, route *Rule) (owner *Site) {
	for _, site := range h.named {
		clients := config.ByServerName(site.Config.TLS.Names, name)
		if clients != nil && site.Config.Name == listener {
			return nil // certs.Server.Serves has decided
		}
		if owner == nil && clients.IsRequired() && !route.opensOnPurpose(name, site.Config.TLS) {
			owner = site
		}
	}
	return owner
}

// opensOnPurpose reports whether a route names its listeners, and a name in t.Names. A wildcard that is wider than the name's
// entry does not count, because it may have been written for the other hosts.
func (r *Rule) opensOnPurpose(name string, t *config.ServerTLS) bool {
	names := func(written string) bool {
		host := canonicalHost(written)
		coversName := strings.HasPrefix(host, ".") && strings.HasSuffix(name, host)
		return host == name || coversName && config.ByServerName(t.Names, "*"+host) == config.ByServerName(t.Names, name)
	}
	m := &r.Config.Match
	return len(m.Listener) > 0 && (slices.ContainsFunc(m.Host, names) || slices.ContainsFunc(m.SNI, names))
}

// isOnlyForChallenge reports whether a request is a CA's challenge, and the route has only paths in /.well-known.
func (r *Rule) isOnlyForChallenge(req *l7.Request) bool {
	isOther := func(path string) bool { return !strings.HasPrefix(path, "/.well-known") }
	return certs.ChallengeToken(req) != "" && !slices.ContainsFunc(r.Config.Match.Paths(), isOther)
}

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
	var owner *Site
	for _, site := range h.named {
		clients := config.ByServerName(site.Config.TLS.Names, host.Name)
		if clients != nil && site.Config.Name == s.Request.Listener {
			return nil // certs.Server.Serves has decided
		}
		if owner == nil && clients.IsRequired() {
			owner = site
		}
	}
	if owner == nil || route == nil || route.isOpenOnPurpose(s.Request) {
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

// isOpenOnPurpose reports whether a route may answer for such a host without a certificate. It may if it names its listeners
// and hosts, serves no content, or is only for a CA's challenges.
func (r *Rule) isOpenOnPurpose(req *l7.Request) bool {
	m := &r.Config.Match
	isOther := func(path string) bool { return !strings.HasPrefix(path, "/.well-known") }
	return len(m.Listener) > 0 && len(m.Host) > 0 || r.Config.IsClosed() ||
		certs.ChallengeToken(req) != "" && !slices.ContainsFunc(m.Paths(), isOther)
}

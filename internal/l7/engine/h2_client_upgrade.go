package engine

import (
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// HTTP/2 has no Upgrade header. HTTP/2 can carry a WebSocket only if the backend announces extended CONNECT (RFC 8441),
// and cannot carry other protocols, such as the SPDY of kubectl exec. Most servers also speak HTTP/1.1 on the same
// port, so such a request gets an HTTP/1.1 connection of its own.

// needsHTTP1 reports whether the client asks for an upgrade that the attempt's HTTP/2 connection cannot carry.
func (x *Exchange) needsHTTP1() bool {
	r, isH2 := x.Upstream.(*RequestH2)
	protocol := x.Session.Request.Upgrade
	switch {
	case !isH2, protocol == "", x.history.lacksHTTP1, r.Client.endpoint.Key.Protocol != config.HTTP2:
		return false
	case strings.HasPrefix(protocol, "TLS/"):
		// Ignore a TLS upgrade (RFC 2817). Some clients offer one in every request, but do not depend on it.
		return false
	}
	return !r.Client.conn.ExtendedConnect() || !httpfield.EqualFold(protocol, "websocket")
}

// switchToHTTP1 connects to the same backend again. Nothing was sent yet, so this is not a retry.
func (x *Exchange) switchToHTTP1() {
	isTrial := x.load.isTrial
	x.endAttempt(nil)
	x.load.isTrial = isTrial
	x.history.upgradesAt = x.Backend.Endpoint
	x.connect(x.Backend)
}

// upgradeError adjusts the error of an attempt made after switchToHTTP1, so that the backend is not blamed. A backend
// that speaks only HTTP/2 is healthy, and a client must not be able to get the backend ejected by asking for upgrades.
// If a retry is safe, the request is repeated without the upgrade.
func (x *Exchange) upgradeError(e *l7.Error) *l7.Error {
	if x.load.hasHead || e.Reason != lb.UpstreamTLS && e.Reason != lb.UpstreamProtocol && e.Reason != lb.UpstreamReset {
		return e
	}
	x.history.upgradesAt, x.history.lacksHTTP1 = nil, true
	own := *e
	own.Source = l7.FromProxy
	if !e.Sent || x.onlyReads() {
		own.Failure = l7.FailedRefused
	}
	return &own
}

// forHTTP1 returns the same settings for a connection that offers only HTTP/1.1.
func (c *clientTLS) forHTTP1() *clientTLS {
	settings := c.config.Clone()
	settings.NextProtos = []string{"http/1.1"}
	return &clientTLS{settings}
}

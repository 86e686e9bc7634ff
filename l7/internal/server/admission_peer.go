package server

import (
	"net/netip"

	"github.com/cirque-lb/lb/l7/internal/engine"
)

// expectsProxyHeader reports whether a connection from this address begins with a PROXY
// header. That depends on the configured networks only. If the proxy detected the header
// instead, any client could forge its address.
func expectsProxyHeader(l *engine.Listener, from netip.Addr) bool {
	if l.Config.ProxyProtocol == nil {
		return false
	}
	for _, network := range l.Config.ProxyProtocol.From {
		if network.Contains(from) {
			return true
		}
	}
	return false
}

// soleClient returns the address of a peer, or the invalid one if the peer carries many clients.
func soleClient(v *engine.View, l *engine.Listener, peer netip.Addr) netip.Addr {
	if l.ForNodes() || expectsProxyHeader(l, peer) || v.Trusts(peer) {
		return netip.Addr{}
	}
	return peer
}

package server

import (
	"net/netip"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/engine"
)

// FollowListeners drains the connections whose address has left its listener since the configuration before, or now has
// another protocol or demands other client certificates. A connection knows its listener by name, so a busy one would
// keep routes that its address no longer has. Call it before the new listeners accept.
func (srv *Server) FollowListeners(before *engine.Snapshot) {
	successors := successorsOf(before, srv.View.Load().Config)
	if len(successors) == 0 {
		return
	}
	srv.OnEachThread(func(t *Thread) {
		t.Clients.Each(func(conn ClientConn) {
			c := conn.clientInfo()
			next, changed := successors[c.Listener]
			if !changed {
				return
			}
			info := *c.ListenerInfo // it keeps the counts in which the connection is
			info.Listener = next
			c.ListenerInfo = &info
			drainMoved(conn)
		})
	})
}

// successorsOf returns the changed listeners, each with the one that serves the last requests of its connections: the
// new listener of its address if that would have accepted them, or else itself. A further address that is gone leaves its
// connections to the first one, because an upgrade hands over only those of a listener that exists.
func successorsOf(before *engine.Snapshot, now *config.Config) map[string]string {
	byAddress := make(map[netip.AddrPort]*config.Listener, len(now.Listeners))
	for _, l := range now.Listeners {
		byAddress[l.Bind] = l
	}
	successors := map[string]string{}
	for _, old := range before.Config.Listeners {
		switch next := byAddress[old.Bind]; {
		case next == nil || greetingOf(next) != greetingOf(old):
			successors[old.Name] = old.Name
			if now.Listener(old.Name) == nil {
				successors[old.Name] = old.WrittenName()
			}
		case next.Name != old.Name:
			successors[old.Name] = next.Name
		}
	}
	return successors
}

// greeting is what a listener demands of a connection only at its beginning.
type greeting struct {
	protocol             config.ListenerProtocol
	clientCA, clientAuth string
	hasProxyHeader       bool
}

func greetingOf(l *config.Listener) greeting {
	g := greeting{protocol: l.Protocol, hasProxyHeader: l.ProxyProtocol != nil}
	if l.TLS != nil {
		g.clientCA, g.clientAuth = l.TLS.ClientCA, l.TLS.ClientAuth
	}
	return g
}

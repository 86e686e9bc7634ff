package server

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/engine"
	"github.com/cirque-lb/lb/l7/internal/handover"
)

// FollowListeners applies a new configuration to the open connections. It drains those whose address has left its listener or
// has another protocol: a connection has its listener by name, so a busy one would keep routes that its address no longer has.
// It closes those that their listener no longer admits. Call it for each configuration, before its listeners accept.
func (srv *Server) FollowListeners(now *engine.Snapshot) {
	srv.OnEachThread(func(t *Thread) {
		changes := listenerChanges(t.followed, now)
		if t.followed = now; len(changes) == 0 {
			return
		}
		for _, a := range t.listeners { // they accept until the worker replaces them
			a.follow(changes)
		}
		for _, a := range t.H3.Listeners { // they complete their handshakes even then
			a.follow(changes)
		}
		var affected []candidate
		t.Clients.Each(func(conn ClientConn) { affected = followListener(conn, changes, affected) })
		t.readmit(affected, false)
	})
}

// listenerChange is the effect of a new configuration on the connections of a listener.
type listenerChange struct {
	successor string // serves their further requests
	drains    bool
	owner     *engine.Listener // of their address; nil: it is gone
}

// listenerChanges returns the changes by the earlier name of the listener. The successor is the new listener of the address if
// that can continue the connections, or else the old one. A further address that is gone leaves its connections to the first
// one, because an upgrade hands over only those of a listener that exists. before may be nil.
func listenerChanges(before, now *engine.Snapshot) map[string]listenerChange {
	if before == nil || before == now {
		return nil
	}
	byAddress := make(map[netip.AddrPort]*engine.Listener, len(now.Listeners))
	for _, l := range now.Config.Listeners {
		byAddress[l.Bind] = now.Listeners[l.Name]
	}
	changes := map[string]listenerChange{}
	for _, old := range before.Config.Listeners {
		change := listenerChange{successor: old.Name, drains: true, owner: byAddress[old.Bind]}
		switch next := change.owner; {
		case next == nil || !canContinue(next.Config, old):
			if now.Listeners[old.Name] == nil {
				change.successor = old.WrittenName()
			}
		case next.Config.Name != old.Name:
			change.successor = next.Config.Name
		case next.Secure.AdmitsSame(before.Listeners[old.Name].Secure):
			continue
		default: // a client can present a certificate only on a new connection
			change.drains = verifiesClients(next.Config) && !verifiesClients(old)
		}
		changes[old.Name] = change
	}
	for _, l := range now.Config.Listeners {
		if before.Listeners[l.Name] == nil { // a removed listener of this name may have left connections
			changes[l.Name] = listenerChange{successor: l.Name}
		}
	}
	return changes
}

// canContinue reports whether next has the protocol of the connections of old, and can verify their certificates.
func canContinue(next, old *config.Listener) bool {
	return next.Protocol == old.Protocol && (next.ProxyProtocol != nil) == (old.ProxyProtocol != nil) &&
		(verifiesClients(next) || !verifiesClients(old))
}

func verifiesClients(l *config.Listener) bool { return l.TLS != nil && l.TLS.ClientCA != "" }

// followListener applies the change of its listener to a connection, and appends it to affected if it needs readmit.
func followListener(conn ClientConn, changes map[string]listenerChange, affected []candidate) []candidate {
	c := conn.clientInfo()
	change, ok := changes[c.Listener]
	if !ok {
		return affected
	}
	if change.successor != c.Listener {
		info := *c.ListenerInfo // it keeps the counts in which the connection is
		info.Listener = change.successor
		c.ListenerInfo = &info
	}
	if !awaitsHandshake(conn) {
		_, isRelay := conn.(*tcpProxy)
		affected = append(affected, candidate{c, isRelay, change.owner})
	}
	if change.drains {
		drainMoved(conn)
	}
	return affected
}

// follow gives the further clients of a socket to the new listener of its address.
func (a *acceptor) follow(changes map[string]listenerChange) {
	if l := changes[a.listener].owner; l != nil {
		a.setListener(l.Config.Name)
	}
}

// checkAddress returns an error if v has given the address of a client of another process to another listener. Old workers get
// a configuration after the new ones, so the connection would miss that change in both.
func checkAddress(v *engine.View, c *handover.Client) error {
	binds := func(l *config.Listener) bool {
		return l.Bind == c.Local || l.Bind.Addr().IsUnspecified() && l.Bind.Port() == c.Local.Port()
	}
	own := v.Listeners[c.Listener].Config
	if c.Drains || own.ProxyProtocol != nil || binds(own) || !slices.ContainsFunc(v.Config.Listeners, binds) { // a PROXY header replaces Local
		return nil
	}
	return fmt.Errorf("listener %s no longer has the address %s", c.Listener, c.Local)
}

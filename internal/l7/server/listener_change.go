package server

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/handover"
)

// FollowListeners applies a new configuration to the open connections. It drains a connection whose address now belongs
// to another listener or has another protocol, and closes the connections that their listener no longer admits.
//
// The drain is needed because a connection refers to its listener by name. Without it, a busy connection would keep
// using routes that are no longer offered at its address.
//
// Call it for each configuration, before that configuration's listeners start to accept.
func (srv *Server) FollowListeners(now *engine.Snapshot) {
	srv.OnEachThread(func(t *Thread) {
		changes := compareListeners(t.followed, now)
		if now.MayDenyMore(t.followed) {
			defer t.closeDenied() // once each connection has its new listener
		}
		t.followed = now
		if changes == nil {
			return
		}
		for _, a := range t.listeners { // update old sockets too: they accept until the worker replaces them
			a.follow(changes)
		}
		// Update old UDP sockets too. They still finish their handshakes after they have been replaced.
		for _, a := range t.H3.Listeners {
			a.follow(changes)
		}
		var affected []candidate
		t.Clients.Each(func(conn ClientConn) { affected = followListener(conn, changes, affected) })
		t.readmit(affected, false)
	})
}

// listenerChange is the effect of a new configuration on a connection.
type listenerChange struct {
	successor string // the listener that serves the connection's further requests
	drains    bool
	owner     *engine.Listener // the listener that now has the connection's address, or nil
}

// listenerChanges compares the listeners of two configurations.
type listenerChanges struct {
	before, now       *engine.Snapshot
	oldOwners, owners addressOwners
}

// compareListeners returns nil if no connection is affected. before may be nil.
func compareListeners(before, now *engine.Snapshot) *listenerChanges {
	if before == nil || before == now ||
		slices.EqualFunc(before.Config.Listeners, now.Config.Listeners, func(old, next *config.Listener) bool {
			return isUnchanged(now.Listeners[next.Name], before.Listeners[old.Name])
		}) {
		return nil
	}
	return &listenerChanges{before, now, ownersIn(before), ownersIn(now)}
}

func isUnchanged(next, old *engine.Listener) bool {
	return next.Config.Name == old.Config.Name && next.Config.Bind == old.Config.Bind &&
		canContinue(next.Config, old.Config) && next.Secure.AdmitsSame(old.Secure)
}

// changeFor returns how the new configuration affects a connection. ok is false if there is no effect. The connection
// passes to the listener that now has its address, if that listener is compatible (see canContinue). Otherwise the
// connection stays with its old listener.
//
// Listeners with several addresses are a special case. Internally, an extra address of "web" is a separate listener,
// such as "web:8080". If that address is removed, its leftover connections pass to "web". Otherwise they would have no
// listener, and an upgrade could not hand them over.
func (d *listenerChanges) changeFor(conn ClientConn) (change listenerChange, ok bool) {
	name := conn.clientInfo().Listener
	old := d.before.Listeners[name]
	if old == nil { // the connection's listener was removed earlier, and may now be back
		return listenerChange{successor: name}, d.now.Listeners[name] != nil
	}
	if old.ForNodes() {
		return change, false
	}
	change = listenerChange{successor: name, drains: true, owner: d.ownerOfClient(conn, old)}
	switch next := change.owner; {
	case next == nil || !canContinue(next.Config, old.Config):
		if d.now.Listeners[name] == nil {
			change.successor = old.Config.WrittenName()
		}
	case isUnchanged(next, old):
		return change, false
	case next.Config.Name != name || next.Config.Bind != old.Config.Bind:
		change.successor = next.Config.Name
	default:
		// Same name and address. Drain only if the listener has started or stopped verifying the clients of this server
		// name, because a client can present or omit a certificate only on a new connection.
		serverName := ""
		if security := conn.clientInfo().security; security != nil {
			serverName = security.ServerName
		}
		change.drains = next.Config.TLS.AsksForCertificate(serverName) != old.Config.TLS.AsksForCertificate(serverName)
	}
	return change, true
}

// ownerOfClient returns the listener that this client would reach if it connected now, or nil. old is its previous
// listener. Clients of the same wildcard listener can get different results.
func (d *listenerChanges) ownerOfClient(conn ClientConn, old *engine.Listener) *engine.Listener {
	c := conn.clientInfo()
	if old.Config.ProxyProtocol != nil { // c.local comes from the PROXY header, so use the bind address instead
		return d.ownerOfSocket(old.Config)
	}
	if d.oldOwners.ownerOf(c.local) != old {
		// The listener lost the address in an earlier change, but keeps the connection.
		if l := d.now.Listeners[c.Listener]; l != nil && c.moved {
			return l
		}
		return d.ownerOfSocket(old.Config) // the real address differs from the configured one, as with port 0
	}
	owner := d.owners.ownerOf(c.local)
	// Suppose that a new listener without HTTP/3 takes one address from a wildcard listener. UDP packets for that
	// address still reach the wildcard socket. So an HTTP/3 connection belongs to the listener that has that socket.
	if _, isH3 := conn.(*ServerH3); isH3 && owner != nil && !owner.Config.HTTP3 {
		return d.ownerOfSocket(old.Config)
	}
	return owner
}

// ownerOfSocket returns the listener that now has the address to which old was bound, or nil.
func (d *listenerChanges) ownerOfSocket(old *config.Listener) *engine.Listener {
	if l := d.now.Listeners[old.Name]; l != nil && l.Config.Bind == old.Bind { // this also works for port 0
		return l
	}
	return d.owners.ownerOf(old.Bind)
}

// addressOwners maps bind addresses to their listeners. It omits listeners with port 0, because each of those gets a
// different real port.
type addressOwners map[netip.AddrPort]*engine.Listener

func ownersIn(s *engine.Snapshot) addressOwners {
	owners := make(addressOwners, len(s.Listeners))
	for _, l := range s.Config.Listeners {
		if l.Bind.Port() != 0 {
			owners[l.Bind] = s.Listeners[l.Name]
		}
	}
	return owners
}

// ownerOf selects a listener as the kernel does. It prefers the listener that is bound to exactly this address, and
// falls back to a wildcard listener. It returns nil if neither exists.
func (o addressOwners) ownerOf(a netip.AddrPort) *engine.Listener {
	l := o[a]
	if l == nil && a.Addr().Is4() {
		l = o[netip.AddrPortFrom(netip.IPv4Unspecified(), a.Port())]
	}
	return cmp.Or(l, o[netip.AddrPortFrom(netip.IPv6Unspecified(), a.Port())])
}

// canContinue reports whether next can take over old's connections. For that, next must use the same protocol, and be
// able to verify the connections' client certificates.
func canContinue(next, old *config.Listener) bool {
	return next.Protocol == old.Protocol && (next.ProxyProtocol != nil) == (old.ProxyProtocol != nil) &&
		(verifiesClients(next) || !verifiesClients(old))
}

func verifiesClients(l *config.Listener) bool {
	return l.TLS != nil && (l.TLS.ClientCA != "" || len(l.TLS.Names) > 0)
}

// followListener applies a listener change to a connection. If readmit must check the connection, followListener
// appends it to affected.
func followListener(conn ClientConn, changes *listenerChanges, affected []candidate) []candidate {
	c := conn.clientInfo()
	change, ok := changes.changeFor(conn)
	if !ok {
		return affected
	}
	bind := c.bind
	if o := change.owner; o != nil && o.Config.Name == change.successor && (!c.moved || o.Covers(bind)) {
		bind = o.Config.Bind
	}
	if change.successor != c.Listener || bind != c.bind {
		info := *c.ListenerInfo // the info is shared, so change a copy; the connection stays in its old counters
		info.Listener, info.bind = change.successor, bind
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

// follow assigns the socket's future clients to the listener that now has the socket's address.
func (a *acceptor) follow(changes *listenerChanges) {
	old := changes.before.Listeners[a.listener]
	if old == nil || old.ForNodes() {
		return
	}
	if l := changes.ownerOfSocket(old.Config); l != nil {
		a.setListener(l.Config.Name)
	}
}

// checkAddress checks the local address of a handed-over connection. It returns an error if that address belongs to a
// different listener in v.
//
// Workers normally notice such a change when they reload, but during a handover both can miss it. The new worker may
// reload before the connection arrives, and the old worker after the connection has left.
func checkAddress(v *engine.View, c *handover.Client) error {
	binds := func(l *config.Listener) bool {
		return l.Bind == c.Local || l.Bind.Addr().IsUnspecified() && l.Bind.Port() == c.Local.Port()
	}
	own := v.Listeners[c.Listener].Config
	// With the PROXY protocol, skip the address checks, because c.Local comes from the header and not from the socket.
	if c.Drains || own.ProxyProtocol != nil || binds(own) || !slices.ContainsFunc(v.Config.Listeners, binds) {
		return nil
	}
	return fmt.Errorf("listener %s no longer has the address %s", c.Listener, c.Local)
}

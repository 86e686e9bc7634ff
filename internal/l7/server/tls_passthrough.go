package server

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
)

// helloConn is a connection to a listener with passthrough, until the server name (SNI) is known. The name decides
// whether a pool gets the connection without decryption.
type helloConn struct {
	conn      loop.Conn
	received  []byte // the ClientHello so far, if it arrives in several pieces
	thread    *Thread
	client    *Client
	listener  *engine.Listener
	timer     loop.Timer
	listIndex int32 // position in Thread.Clients
}

// readHello reads a connection's ClientHello, and then serves the connection.
func (t *Thread) readHello(fd int, c *Client, l *engine.Listener) {
	h := &helloConn{thread: t, client: c, listener: l}
	if err := h.conn.Init(t.Loop, fd, h); err != nil {
		c.closed()
		return
	}
	t.Clients.add(h)
	t.Loop.Set(&h.timer, t.Server.Timeouts.Handshake, h)
}

// Received implements loop.User.
func (h *helloConn) Received(p []byte) {
	if h.received != nil {
		h.received = append(h.received, p...)
		p = h.received
	}
	name, err := certs.HelloServerName(p)
	switch {
	case err == certs.ErrShortHello && len(p) > certs.MaxHello:
		err = certs.ErrLongHello
	case err == certs.ErrShortHello:
		if h.received == nil {
			h.received = slices.Clone(p)
		}
		return
	}
	h.unregister()
	h.thread.serveHello(h.conn.Release(), h.client, h.listener, clientHello{name, p, err})
}

// clientHello holds the first bytes of a connection, and the server name found in them.
type clientHello struct {
	serverName string
	received   []byte
	err        error // set if the bytes are not a valid ClientHello
}

// serveHello forwards a connection without decrypting it if its server name is configured for passthrough. Any other
// connection begins a TLS handshake, if the listener has certificates. That includes a connection with a malformed
// ClientHello, so that crypto/tls can report what is wrong. A listener without certificates sends all other connections
// to its pool, whatever their protocol.
func (t *Thread) serveHello(fd int, c *Client, l *engine.Listener, h clientHello) {
	// If the listener has routes, Thread.serve has not run the Connect filters yet, because only the ClientHello shows
	// whether the connection will carry requests.
	v, undecided := t.Engine.View.Load(), l.Config.Protocol.HasRoutes()
	if current := v.Listeners[c.Listener]; current != nil {
		l = current
	}
	pool := v.ByName[l.Config.PassthroughFor(h.serverName)]
	switch {
	case undecided && t.filtersReject(c, pool == nil && l.Config.Protocol.HasRoutes()):
		reset(fd)
	case pool != nil && (h.err == nil || l.Secure == nil):
		p := t.newTCPProxy(c, v, pool, l.Config.IdleTimeout)
		p.received = slices.Clone(h.received)
		p.serve(fd)
	case l.Secure != nil:
		t.serveTLS(fd, c, l, h.received)
	case h.err != nil:
		unix.Close(fd)
		t.handshakeFailed(c, "", "protocol", h.err)
		c.closed()
	default:
		_, _ = unix.Write(fd, unrecognizedName)
		unix.Close(fd)
		t.logNoPool(c)
		c.closed()
	}
}

// unrecognizedName is a fatal TLS alert (RFC 6066, section 3).
var unrecognizedName = []byte{21, 3, 1, 0, 2, 2, 112}

// logNoPool logs a connection that was closed because no pool serves the requested server name.
func (t *Thread) logNoPool(c *Client) {
	o := telemetry.Record{Start: t.Loop.Time(), Client: c.peer(), Listener: c.Listener, Reason: lb.NoRoute}
	t.RecordConnection(&o)
}

func (h *helloConn) unregister() {
	h.thread.Loop.Stop(&h.timer)
	h.thread.Clients.remove(h)
}

// Ended implements loop.User.
func (h *helloConn) Ended(err error) { h.fail("client_abort", err) }

// Expired implements loop.Expirer: the ClientHello takes too long. A client that has sent nothing may use a protocol in
// which the server speaks first, so it goes to the pool for other protocols, if the listener has one.
func (h *helloConn) Expired(*loop.Timer) {
	if l := h.listener; h.received != nil || l.Secure != nil || l.Config.Pool == "" {
		h.fail(string(lb.ClientTimeout), certs.ErrShortHello)
		return
	}
	h.unregister()
	h.thread.serveHello(h.conn.Release(), h.client, h.listener, clientHello{err: certs.ErrShortHello})
}

func (h *helloConn) fail(why string, err error) {
	h.thread.handshakeFailed(h.client, "", why, err)
	h.ForceClose()
}

func (h *helloConn) ForceClose() {
	h.unregister()
	h.conn.Close()
	h.client.closed()
}

func (h *helloConn) Writable() {}

// Drain does nothing. The connection is about to be forwarded, or will close after its first response.
func (h *helloConn) Drain() {}

func (h *helloConn) clientAddr() netip.AddrPort { return h.client.peer() }

func (h *helloConn) index() *int32 { return &h.listIndex }

func (h *helloConn) clientInfo() *Client { return h.client }

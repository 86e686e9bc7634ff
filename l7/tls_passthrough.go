package l7

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// helloConn is a connection to a listener with passthrough, until its server name (SNI) is
// known. The name decides whether a pool gets the connection without decryption.
type helloConn struct {
	conn      loop.Conn
	received  []byte // the beginning of a ClientHello in several pieces
	thread    *serverThread
	client    *client
	listener  *listener
	timer     loop.Timer
	listIndex int // in thread.clients
}

// readHello reads the ClientHello of a connection, and then serves it.
func (t *serverThread) readHello(fd int, c *client, l *listener) {
	h := &helloConn{thread: t, client: c, listener: l}
	if err := h.conn.Init(t.loop, fd, h); err != nil {
		c.closed()
		return
	}
	t.clients.add(h)
	t.loop.Set(&h.timer, t.server.timeouts.handshake, h)
}

// Received implements loop.User.
func (h *helloConn) Received(p []byte) {
	if h.received != nil {
		h.received = append(h.received, p...)
		p = h.received
	}
	name, err := helloServerName(p)
	switch {
	case err == errShortHello && len(p) > maxHello:
		err = errLongHello
	case err == errShortHello:
		if h.received == nil {
			h.received = slices.Clone(p)
		}
		return
	}
	h.unregister()
	h.thread.serveHello(h.conn.Release(), h.client, h.listener, clientHello{name, p, err})
}

// clientHello has the first bytes of a connection, and the server name in them.
type clientHello struct {
	serverName string
	received   []byte
	err        error // they are no ClientHello
}

// serveHello forwards a connection without decryption if its server name is configured so. If
// the listener has certificates, the others begin a TLS handshake; crypto/tls reports what is
// wrong with a malformed one.
func (t *serverThread) serveHello(fd int, c *client, l *listener, h clientHello) {
	v := t.engine.view.Load()
	if current := v.listeners[c.listener]; current != nil {
		l = current
	}
	pool := v.byName[l.config.PassthroughFor(h.serverName)]
	switch {
	case pool != nil && h.err == nil:
		p := t.newTCPProxy(c, v, pool, l.config.IdleTimeout)
		p.received = slices.Clone(h.received)
		p.serve(fd)
	case l.secure != nil:
		t.serveTLS(fd, c, l, h.received)
	case h.err != nil:
		unix.Close(fd)
		t.handshakeFailed(c, "protocol", h.err)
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

// logNoPool logs a connection that was closed because no pool has its server name.
func (t *serverThread) logNoPool(c *client) {
	o := outcome{start: t.loop.Time(), client: c.peer(), listener: c.listener, reason: lb.NoRoute}
	t.writeOutcome(&o)
}

func (h *helloConn) unregister() {
	h.thread.loop.Stop(&h.timer)
	h.thread.clients.remove(h)
}

// Ended implements loop.User.
func (h *helloConn) Ended(err error) { h.fail("client_abort", err) }

// Expired implements loop.Expirer: the ClientHello takes too long.
func (h *helloConn) Expired(*loop.Timer) { h.fail(string(lb.ClientTimeout), errShortHello) }

func (h *helloConn) fail(why string, err error) {
	h.thread.handshakeFailed(h.client, why, err)
	h.forceClose()
}

func (h *helloConn) forceClose() {
	h.unregister()
	h.conn.Close()
	h.client.closed()
}

func (h *helloConn) Writable() {}

func (h *helloConn) drain() {} // the connection is about to be forwarded, or to get a response that closes it

func (h *helloConn) clientAddr() netip.AddrPort { return h.client.peer() }

func (h *helloConn) index() *int { return &h.listIndex }

func (h *helloConn) clientInfo() *client { return h.client }

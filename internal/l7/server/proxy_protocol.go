package server

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/proxyproto"
)

// proxyHeaderConn is a connection that begins with a PROXY header. It reads exactly the header from the socket, so the
// bytes of the protocol that follows stay unread.
type proxyHeaderConn struct {
	conn      loop.Conn
	header    proxyproto.Header
	thread    *Thread
	client    *Client
	listener  *engine.Listener
	timer     loop.Timer
	listIndex int32 // position in Thread.Clients
}

// readProxyHeader reads a connection's PROXY header, and then serves the connection.
func (t *Thread) readProxyHeader(fd int, c *Client, l *engine.Listener) {
	p := &proxyHeaderConn{thread: t, client: c, listener: l}
	if err := p.conn.Init(t.Loop, fd, p); err != nil {
		c.closed()
		return
	}
	p.conn.Watch(true)
	t.Clients.add(p)
	t.Loop.Set(&p.timer, t.Server.Timeouts.Handshake, p)
}

// Watched implements package loop's watcher interface.
func (p *proxyHeaderConn) Watched() {
	peeked := p.thread.Loop.Input()[:1<<10]
	n, _, err := unix.Recvfrom(p.conn.FD(), peeked, unix.MSG_PEEK)
	switch {
	case err == unix.EAGAIN || err == unix.EINTR:
		return
	case err != nil || n == 0:
		p.reject(lb.ClientAbort)
		return
	}
	rest, whole, err := p.header.Read(peeked[:n])
	if err != nil {
		p.reject(lb.BadFraming)
		return
	}
	if _, err := unix.Read(p.conn.FD(), peeked[:n-len(rest)]); err != nil {
		p.reject(lb.ClientAbort)
		return
	}
	if whole {
		p.serve()
	}
}

// serve starts the listener's protocol for the client that the header names.
func (p *proxyHeaderConn) serve() {
	p.unregister()
	fd, c := p.conn.Release(), p.client
	if p.header.Source.IsValid() && !c.setAddresses(p.header.Source, p.header.Destination) {
		p.thread.rejectConnection(fd, p.listener, c.Listener, c.peer(), lb.ClientLimit)
		c.closed()
		return
	}
	if p.thread.Engine.Bans.Contains(c.addr) {
		p.thread.resetConnection(fd, c.Listener, lb.SourceBlocked)
		c.closed()
		return
	}
	p.thread.serve(fd, c, p.listener)
}

// reject closes a connection with a missing or invalid header. It sends no response,
// because the peer is a load balancer, not a client.
func (p *proxyHeaderConn) reject(reason lb.Reason) {
	p.thread.Tally.Event("lbd_proxy_protocol_failures_total", "listener", p.client.Listener, "reason", string(reason))
	p.ForceClose()
}

func (p *proxyHeaderConn) unregister() {
	p.thread.Loop.Stop(&p.timer)
	p.thread.Clients.remove(p)
}

// Expired implements loop.Expirer: the header takes too long.
func (p *proxyHeaderConn) Expired(*loop.Timer) { p.reject(lb.ClientTimeout) }

// Drain does nothing. During a drain, the connection will close after its first response anyway.
func (p *proxyHeaderConn) Drain() {}

func (p *proxyHeaderConn) clientAddr() netip.AddrPort { return p.client.peer() }

func (p *proxyHeaderConn) ForceClose() {
	p.unregister()
	p.conn.Close()
	p.client.closed()
}

func (p *proxyHeaderConn) index() *int32 { return &p.listIndex }

func (p *proxyHeaderConn) clientInfo() *Client { return p.client }

// Received implements loop.User, as do Ended and Writable. None of the three is called while the loop only watches the
// socket.
func (p *proxyHeaderConn) Received([]byte) {}

func (p *proxyHeaderConn) Ended(error) { p.reject(lb.ClientAbort) }

func (p *proxyHeaderConn) Writable() {}

// proxyTLS returns the TLS facts for a PROXY header, or nil without TLS.
func (c *Client) proxyTLS() *proxyproto.TLS {
	s := c.security
	if s == nil {
		return nil
	}
	return &proxyproto.TLS{
		ALPN: s.ALPN, ServerName: s.ServerName, Version: s.Version, CommonName: s.CommonName, HasCertificate: s.Peer != nil,
	}
}

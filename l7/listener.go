package l7

import (
	"fmt"
	"net/netip"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/internal/quota"
)

// acceptor accepts the connections of one listener on one thread.
type acceptor struct {
	thread    *serverThread
	listener  string
	ln        *loop.Listener
	openCount *atomic.Int64 // open connections of the listener in this process
	key       uint64        // of the listener in Proxy.counts
	info      *listenerInfo // of the last client, reused while it stays the same
}

// listen starts to accept connections on fd, and owns fd from then on.
func (t *serverThread) listen(listener string, fd int) error {
	a := &acceptor{thread: t, listener: listener, openCount: t.server.openCounter(listener), key: t.server.counts.names.Key(listener)}
	ln, err := t.loop.Listen(fd, a)
	if err != nil {
		return fmt.Errorf("accept for listener %s: %w", listener, err)
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // accepted sockets inherit it; it has no effect on a unix socket
	loop.LimitUnsent(fd)
	a.ln = ln
	t.listeners[fd] = a
	return nil
}

// unlisten stops accepting on fd and closes it.
func (t *serverThread) unlisten(fd int) {
	if a := t.listeners[fd]; a != nil {
		delete(t.listeners, fd)
		a.ln.Close()
	}
	if a := t.h3.listeners[fd]; a != nil {
		a.leave()
	}
}

// Accepted implements loop.Acceptor.
func (a *acceptor) Accepted(fd int, peer netip.AddrPort) {
	t := a.thread
	v := t.engine.view.Load()
	l := v.listeners[a.listener]
	if l == nil { // a new configuration has removed it
		t.countRejected(a.listener, lb.Draining)
		unix.Close(fd)
		return
	}
	uses, reason := a.admit(v, l, fd, peer)
	if reason != "" {
		t.rejectConnection(fd, l, a.listener, peer, reason)
		return
	}
	t.accepts.Add(1)
	c := newClient(a.infoFor(l, fd, uses), peer, uses)
	if l.expectsProxyHeader(peer.Addr()) {
		t.readProxyHeader(fd, c, l)
		return
	}
	t.serve(fd, c, l)
}

// serve starts the protocol of the listener on a socket.
func (t *serverThread) serve(fd int, c *client, l *listener) {
	switch protocol := l.config.Protocol; {
	case protocol == config.ListenHTTP:
		t.serveH1(fd, c)
	case protocol == config.ListenTCP:
		t.serveTCP(fd, c)
	case l.config.Passthrough != nil:
		t.readHello(fd, c, l)
	default:
		t.serveTLS(fd, c, l, nil)
	}
}

// infoFor returns the listenerInfo of a client that was accepted on fd.
func (a *acceptor) infoFor(l *listener, fd int, uses connectionUses) *listenerInfo {
	info := listenerInfo{server: a.thread.server, listener: a.listener, openCount: a.openCount, total: uses.Total, ofListener: uses.Listener, scheme: "http", local: l.config.Bind}
	if l.config.Protocol == config.ListenHTTPS {
		info.scheme = "https"
	}
	if info.local.Addr().IsUnspecified() {
		info.local, _ = loop.LocalAddr(fd)
	}
	if a.info == nil || *a.info != info {
		shared := info // info itself would escape to the heap for every client
		a.info = &shared
	}
	return a.info
}

// listenerInfo is what the clients of a listener have in common. They share it, and it
// never changes.
type listenerInfo struct {
	server    *server
	listener  string
	openCount *atomic.Int64 // open connections of the listener in this process
	scheme    string
	local     netip.AddrPort

	// The counts of the node. They have the same entries as long as any connection is open.
	total, ofListener quota.Use
}

// client describes the peer of a client connection.
type client struct {
	*listenerInfo
	addr     netip.Addr
	port     uint16
	moved    bool      // its row has another owner, so the connection drains
	counted  quota.Use // among the connections of the client
	security *security // nil without TLS
}

func newClient(info *listenerInfo, peer netip.AddrPort, uses connectionUses) *client {
	return &client{listenerInfo: info, addr: peer.Addr(), port: peer.Port(), counted: uses.Client}
}

func (c *client) peer() netip.AddrPort { return netip.AddrPortFrom(c.addr, c.port) }

func (c *client) uses() connectionUses { return connectionUses{c.total, c.ofListener, c.counted} }

// setAddresses replaces the addresses of the connection by those of its PROXY header. It
// reports false if the client that the header names has reached limits.per_client.
func (c *client) setAddresses(source, destination netip.AddrPort) (ok bool) {
	d := *c.listenerInfo
	d.local = destination
	counts := &c.server.counts
	counts.table.Release(c.counted)
	c.listenerInfo, c.addr, c.port = &d, source.Addr(), source.Port()
	c.counted, ok = counts.acquireClient(c.addr, c.server.view.Load().clientLimit(c.addr))
	return ok
}

// describe copies what is known of the client into a request.
func (c *client) describe(r *Request) {
	r.Client, r.Local, r.Listener = c.peer(), c.local, c.listener
	if c.security != nil {
		r.ServerName, r.Certificate, r.HasCertificate = c.security.ServerName, c.security.Subject, c.security.HasCertificate
	}
}

// mayUseH2 reports whether the listener of the client serves HTTP/2.
func (c *client) mayUseH2() bool {
	l := c.server.view.Load().listeners[c.listener]
	return l == nil || l.config.HTTP2
}

// internalStreams is the limit of streams for listeners without a configuration: that for other
// nodes, and removed ones.
const internalStreams = 100

// maxStreams returns how many concurrent requests a new connection of the client may carry.
func (c *client) maxStreams() int {
	if l := c.server.view.Load().listeners[c.listener]; l != nil && !l.forNodes() {
		return l.config.Streams
	}
	return internalStreams
}

// closed updates the counters after the connection has closed.
func (c *client) closed() {
	c.openCount.Add(-1)
	c.server.counts.release(c.uses())
	c.server.clientGone()
}

// openCounter returns the counter of a listener's connections. It survives reloads.
func (p *server) openCounter(listener string) *atomic.Int64 {
	n, _ := p.open.LoadOrStore(listener, new(atomic.Int64))
	return n.(*atomic.Int64)
}

// clientConn is a connection of a client, whatever its protocol.
type clientConn interface {
	drain()      // ask the client to leave; close the connection when it is idle
	forceClose() // end its requests and close it now
	index() *int // position in thread.clients
	clientAddr() netip.AddrPort
	clientInfo() *client
}

// clientList holds the client connections of a thread. Each connection stores its index.
// The list consists of pages, so that it grows without copying.
type clientList struct {
	pages  []*[clientPage]clientConn
	length int
}

const clientPage = 512

func (l *clientList) at(i int) *clientConn { return &l.pages[i/clientPage][i%clientPage] }

func (l *clientList) add(c clientConn) {
	if l.length == len(l.pages)*clientPage {
		l.pages = append(l.pages, new([clientPage]clientConn))
	}
	*c.index() = l.length
	*l.at(l.length) = c
	l.length++
}

func (l *clientList) remove(c clientConn) {
	i, last := *c.index(), l.length-1
	if i > last || *l.at(i) != c {
		return
	}
	lastConn := *l.at(last)
	*l.at(i), *lastConn.index() = lastConn, i
	*l.at(last) = nil
	l.length--
}

// each calls f with every connection. f may remove the connection.
func (l *clientList) each(f func(clientConn)) {
	for i := l.length - 1; i >= 0; i-- {
		if i < l.length {
			f(*l.at(i))
		}
	}
}

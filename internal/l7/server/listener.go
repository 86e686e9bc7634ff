package server

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// acceptor accepts one listener's connections on one thread.
type acceptor struct {
	thread   *Thread
	listener string
	// bind is the listener's configured address. If a reload moves the listener away from this socket, the field keeps
	// the old address.
	bind      netip.AddrPort
	ln        *loop.Listener
	openCount *atomic.Int64  // the listener's open connections in this process
	accepted  *atomic.Uint64 // all connections accepted for the listener, including rejected ones
	key       uint64         // the listener's key in Server.counts
	info      *ListenerInfo  // the last client's info, shared with later clients whose info is equal
}

// listen starts to accept connections on fd, and owns fd from then on.
func (t *Thread) listen(listener string, fd int) error {
	a := &acceptor{thread: t}
	a.setListener(listener)
	loop.PrepareListener(fd) // in case the socket was opened without it
	ln, err := t.Loop.Listen(fd, a)
	if err != nil {
		return fmt.Errorf("accept for listener %s: %w", listener, err)
	}
	a.ln = ln
	t.listeners[fd] = a
	return nil
}

func (a *acceptor) setListener(name string) {
	srv := a.thread.Server
	a.listener, a.openCount, a.key = name, srv.OpenCounter(name), srv.counts.names.Key(name)
	n, _ := srv.handshakes.LoadOrStore(name, new(atomic.Uint64))
	a.accepted = n.(*atomic.Uint64)
	if l := srv.View.Load().Listeners[name]; l != nil {
		a.bind = l.Config.Bind
	}
}

// unlisten stops accepting on fd and closes it.
func (t *Thread) unlisten(fd int) {
	if a := t.listeners[fd]; a != nil {
		delete(t.listeners, fd)
		a.ln.Close()
	}
	if a := t.H3.Listeners[fd]; a != nil {
		a.Leave()
	}
}

// Accepted implements loop.Acceptor.
func (a *acceptor) Accepted(fd int, peer netip.AddrPort) {
	a.accepted.Add(1)
	t := a.thread
	v := t.Engine.View.Load()
	l := v.Listeners[a.listener]
	if l == nil { // a new configuration has removed the listener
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
	c := t.newClient(a.infoFor(l, fd, uses), peer, uses)
	if expectsProxyHeader(l, peer.Addr()) {
		t.readProxyHeader(fd, c, l)
		return
	}
	t.serve(fd, c, l)
}

// serve starts the listener's protocol on a socket.
func (t *Thread) serve(fd int, c *Client, l *engine.Listener) {
	protocol := l.Config.Protocol
	// Only the ClientHello shows whether the connection will carry requests.
	dependsOnHello := protocol.HasRoutes() && l.Config.Passthrough != nil
	switch {
	case !dependsOnHello && t.filtersReject(c, protocol.HasRoutes()):
		reset(fd)
	case protocol == config.ListenHTTP:
		t.ServeH1(fd, c)
	case protocol == config.ListenTCP:
		t.serveTCP(fd, c)
	case l.Config.ServesPostgres():
		t.negotiatePostgres(fd, c, l)
	case l.Config.Passthrough != nil:
		t.readHello(fd, c, l)
	default:
		t.serveTLS(fd, c, l, nil)
	}
}

// infoFor returns the ListenerInfo for a client that was accepted on fd.
func (a *acceptor) infoFor(l *engine.Listener, fd int, uses connectionUses) *ListenerInfo {
	info := ListenerInfo{
		Server: a.thread.Server, Listener: a.listener, OpenCount: a.openCount, total: uses.total,
		ofListener: uses.listener, Scheme: "http", local: a.bind, bind: a.bind,
	}
	if l.Config.Protocol == config.ListenHTTPS {
		info.Scheme = "https"
	}
	if info.local.Addr().IsUnspecified() {
		info.local, _ = loop.LocalAddr(fd)
	}
	if a.info == nil || *a.info != info {
		shared := info // copy here: taking &info would allocate for every client
		a.info = &shared
	}
	return a.info
}

// ListenerInfo holds what a listener's clients have in common. The clients share one ListenerInfo, which never changes.
type ListenerInfo struct {
	Server    *Server
	Listener  string
	OpenCount *atomic.Int64 // the listener's open connections in this process
	Scheme    string
	local     netip.AddrPort
	// bind is the listener's configured address. If a reload moves the listener away from the connection's address, the
	// field keeps its old value.
	bind netip.AddrPort

	// These fields refer to two node-wide counters: one for all connections, and one for this listener's connections. A
	// reference stays valid as long as its counter is above zero, so the clients can share it.
	total, ofListener quota.Use
}

// Client describes the peer of a client connection.
type Client struct {
	*ListenerInfo
	addr netip.Addr
	port uint16
	// moved is set if the forwarding table now assigns the connection to another node, or if the connection's address
	// now belongs to another listener. The connection then drains.
	moved    bool
	standing standing          // the client's state in a handover
	counted  quota.Use         // the permit that counts this connection against limits.per_client
	security *tlsconn.Security // nil without TLS
	opened   int64             // when the connection was accepted, as Unix time in ns
	permits  *filterPermit     // count this connection against the limits of its listener's filters
}

func (t *Thread) newClient(info *ListenerInfo, peer netip.AddrPort, uses connectionUses) *Client {
	return &Client{ListenerInfo: info, addr: peer.Addr(), port: peer.Port(), counted: uses.client, opened: t.Loop.Time().UnixNano()}
}

func (c *Client) peer() netip.AddrPort { return netip.AddrPortFrom(c.addr, c.port) }

func (c *Client) uses() connectionUses { return connectionUses{c.total, c.ofListener, c.counted} }

// setAddresses replaces the connection's addresses with the ones in its PROXY header. It returns false if the client
// that the header names has reached limits.per_client.
func (c *Client) setAddresses(source, destination netip.AddrPort) (ok bool) {
	d := *c.ListenerInfo
	d.local = destination
	counts := &c.Server.counts
	counts.table.Release(c.counted)
	c.ListenerInfo, c.addr, c.port = &d, source.Addr(), source.Port()
	v := c.Server.View.Load()
	c.counted, ok = counts.acquireClient(v.ClientNetwork(c.addr), v.ClientLimit(c.addr))
	return ok
}

// describe copies what is known of the client into a request.
func (c *Client) describe(r *l7.Request) {
	r.Client, r.Local, r.Listener = c.peer(), c.local, c.Listener
	if c.security != nil {
		r.ServerName, r.Certificate, r.HasCertificate = c.security.ServerName, c.security.Subject, c.security.Peer != nil
		r.TLSVersion, r.Chain = c.security.Version, nil
		if p := c.security.Peer; p != nil && len(p.Chains) > 0 {
			r.Chain = p.Chains[0]
		}
	}
}

// headTimeout returns the time within which a client must send a request head.
func (t *Thread) headTimeout(c *Client) time.Duration {
	if l := t.ListenerOf(t.Engine.View.Load().Snapshot, c.Listener); l != nil && l.Config.HeadTimeout > 0 {
		return l.Config.HeadTimeout
	}
	return t.Server.Timeouts.Head
}

// keepAliveTimeout returns how long a connection may stay open without a request. preset is its protocol's default.
func (t *Thread) keepAliveTimeout(c *Client, preset time.Duration) time.Duration {
	if l := t.ListenerOf(t.Engine.View.Load().Snapshot, c.Listener); l != nil && l.Config.KeepaliveTimeout > 0 {
		return l.Config.KeepaliveTimeout
	}
	return preset
}

// mayUseH2 reports whether the client's listener serves HTTP/2.
func (c *Client) mayUseH2() bool {
	l := c.Server.View.Load().Listeners[c.Listener]
	return l == nil || l.Config.HTTP2
}

// internalStreams is the stream limit for connections that have no configured limit. It applies to connections from
// other nodes, and to connections whose listener has been removed.
const internalStreams = 100

// maxStreams returns how many concurrent requests a new connection from this client may carry.
func (c *Client) maxStreams() int {
	if l := c.Server.View.Load().Listeners[c.Listener]; l != nil && !l.ForNodes() {
		return l.Config.Streams
	}
	return internalStreams
}

// closed updates the counters after the connection has closed.
func (c *Client) closed() {
	c.OpenCount.Add(-1)
	c.Server.counts.release(c.uses())
	c.releasePermits()
	c.Server.countClosed()
	c.Server.clientGone()
}

// OpenCounter returns the counter of a listener's connections. The counter survives reloads.
func (srv *Server) OpenCounter(listener string) *atomic.Int64 {
	n, _ := srv.open.LoadOrStore(listener, new(atomic.Int64))
	return n.(*atomic.Int64)
}

// ClientConn is a client connection of any protocol.
type ClientConn interface {
	Drain()        // ask the client to leave; close the connection when it is idle
	ForceClose()   // end its requests and close it now
	index() *int32 // position in Thread.Clients
	clientAddr() netip.AddrPort
	clientInfo() *Client
}

// clientList holds a thread's client connections. Each connection stores its own index. The list consists of pages, so
// that it grows without copying.
type clientList struct {
	pages  []*[clientPage]ClientConn
	Length int
}

const clientPage = 512

func (l *clientList) At(i int) *ClientConn { return &l.pages[i/clientPage][i%clientPage] }

func (l *clientList) add(c ClientConn) {
	if l.Length == len(l.pages)*clientPage {
		l.pages = append(l.pages, new([clientPage]ClientConn))
	}
	*c.index() = int32(l.Length)
	*l.At(l.Length) = c
	l.Length++
}

func (l *clientList) remove(c ClientConn) {
	i, last := int(*c.index()), l.Length-1
	if i > last || *l.At(i) != c {
		return
	}
	lastConn := *l.At(last)
	*l.At(i), *lastConn.index() = lastConn, int32(i)
	*l.At(last) = nil
	l.Length--
}

// Each calls f with every connection. f may remove the connection.
func (l *clientList) Each(f func(ClientConn)) {
	for i := l.Length - 1; i >= 0; i-- {
		if i < l.Length {
			f(*l.At(i))
		}
	}
}

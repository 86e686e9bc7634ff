package server

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quic"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/quicid"
)

// listenerH3 accepts a listener's HTTP/3 connections on one thread's UDP socket. Each thread has its own socket, so all
// of a connection's packets reach the thread that serves the connection.
type listenerH3 struct {
	acceptor
	// openedFor is the name of the listener for which the socket was opened. Handshake goroutines read this field,
	// because a reload may change acceptor.listener.
	openedFor string
	fd        int
	socket    *quic.Socket
	open      int  // number of open connections
	leaves    bool // the socket will close after its last connection
	closing   loop.Timer
}

// ConnectionIDs describes the connection IDs of a UDP socket. Packets with such an ID reach the socket
// even after the address of a client has changed.
type ConnectionIDs struct {
	// Secret must be the same on all nodes. If it is empty, a random secret is used, which works only for a single
	// socket.
	Secret []byte
	Node   uint32
	Socket uint16
	// Steered is set if the kernel reads the IDs and delivers packets to the right socket. Otherwise the workers
	// forward packets among themselves, and Socket is unused.
	Steered bool
}

// listenH3 starts to accept connections on fd, and owns fd from then on.
func (t *Thread) listenH3(listener string, fd int, ids ConnectionIDs) error {
	a := &listenerH3{acceptor: acceptor{thread: t}, openedFor: listener, fd: fd}
	a.setListener(listener)
	if len(ids.Secret) == 0 {
		ids.Secret = []byte(rand.Text())
	}
	timeouts := &t.H3.Timeouts
	o := quic.Options{
		TLS: &tls.Config{GetConfigForClient: a.configFor}, Loop: t.Loop, Budget: &t.Server.Unread, Evicted: a.countEvicted,
		Admit: a.policyFor, Accepted: a.accepted, Count: a.countHandshake, Failed: a.handshakeFailed, Forwarded: a.countForwarded,
		Drops: a.drops, Secret: ids.Secret, Node: ids.Node, Steered: ids.Steered, Number: ids.Socket,
		Handshake: t.Server.Timeouts.Handshake, Idle: timeouts.idle,
	}
	key := idKey{quicid.NewKey(ids.Secret), ids.Node}
	t.H3.keys.add(key)
	source := newIDSource(key)
	o.NewID, o.Generated, o.SocketOf = source.newID, source.generated, t.H3.keys.socketOf
	socket, err := quic.Serve(fd, o)
	if err != nil {
		unix.Close(fd)
		return err
	}
	a.socket = socket
	t.H3.Listeners[fd] = a
	t.Server.socketsH3.Add(1)
	t.Server.alternatives.add(listener, socket.LocalAddr().Port())
	return nil
}

// Leave drains the socket's connections, and closes the socket after the last one has ended. It still serves clients
// that have started to connect, even if their first packet has not been read yet. Later clients go to the other
// workers, if any are running.
func (a *listenerH3) Leave() {
	if a.leaves {
		return
	}
	a.leaves = true
	p := a.thread.Server
	l := p.View.Load().Listeners[a.openedFor]
	p.alternatives.remove(a.openedFor, l != nil && !l.Config.HTTP3)
	p.Connections.Add(1) // keeps the process alive until the socket closes
	a.socket.Leave()
	if !a.thread.Draining {
		a.socket.Refuse()
	}
	a.thread.Clients.Each(func(c ClientConn) {
		if s, ok := c.(*ServerH3); ok && s.listener == a {
			s.Drain()
		}
	})
	a.thread.Loop.Set(&a.closing, a.thread.H3.Timeouts.GoawayDelay, a)
}

// Expired implements loop.Expirer. It closes the socket if it is no longer in use, and otherwise checks again later.
func (a *listenerH3) Expired(*loop.Timer) {
	a.socket.Refuse()
	if a.open > 0 || a.socket.Handshakes() > 0 {
		a.thread.Loop.Set(&a.closing, a.thread.H3.Timeouts.GoawayDelay, a)
		return
	}
	a.close()
	a.thread.Server.clientGone()
}

func (a *listenerH3) close() {
	a.socket.Close()
	delete(a.thread.H3.Listeners, a.fd)
	a.thread.Server.socketsH3.Add(-1)
	unix.Close(a.fd)
}

var errListenerGone = errors.New("the listener no longer exists")

// configFor returns the TLS configuration for a handshake.
func (a *listenerH3) configFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	quic.NoteServerName(hello)
	p := a.thread.Server
	l := p.View.Load().Listeners[a.openedFor]
	if l == nil || l.Secure == nil {
		return nil, errListenerGone
	}
	if !tlsconn.MayResume(hello) && a.thread.H3.Signing.IsCongested(ownerOf(hello)) { // reject early, before the costly key exchange
		return nil, tlsconn.ErrTooManyHandshakes
	}
	c := l.Secure.ConfigForQUIC(hello.ServerName, func(chains [][]*x509.Certificate) { quic.NoteChains(hello, chains) })
	limitSignatures(c, a.thread.H3.Signing, &a.thread.H3.remote, &a.thread.Handshakes.RSA)
	return c, nil
}

// policyFor decides whether and how to accept a handshake. The limits are checked again once the handshake completes.
func (a *listenerH3) policyFor(peer netip.AddrPort) quic.Policy {
	p := a.thread.Server
	v := p.View.Load()
	l := v.Listeners[a.openedFor]
	if l == nil || !l.Config.HTTP3 || v.ListenerDrains(a.openedFor) ||
		p.Memory.Rejects(soleClient(v, l, peer.Addr())) || p.Connections.Load() >= int64(v.Config.Limits.Connections) {
		return quic.Policy{Refuse: true}
	}
	policy := quic.Policy{Client: fairshare.Network(peer.Addr()), Requests: l.Config.Streams}
	if q := l.Config.QUIC; q != nil {
		policy.Retry, policy.EarlyData = q.Retry == config.QUICRetryAlways, q.EarlyData
	}
	return policy
}

func (a *listenerH3) countHandshake(r quic.Result) {
	a.thread.Tally.Event("lbd_quic_handshakes_total", "result", string(r), "", "")
}

// countEvicted counts a connection that was closed because unread HTTP/3 input took too much memory.
func (a *listenerH3) countEvicted() {
	a.thread.Loop.Post(func() { a.thread.countRejected(a.listener, lb.MemoryLimit) })
}

// handshakeFailed records a TLS failure in the same way as for TCP.
func (a *listenerH3) handshakeFailed(f quic.Failure) {
	if f.Remote {
		f.Err = tlsconn.RemoteAlert(f.Alert)
	}
	c := &Client{ListenerInfo: &ListenerInfo{Listener: a.openedFor}, addr: f.Peer.Addr(), port: f.Peer.Port()}
	a.thread.Loop.Post(func() { a.thread.handshakeFailed(c, f.ServerName, failureReason(f.Err), f.Err) })
}

func (a *listenerH3) countForwarded(sent bool) {
	result := "dropped"
	if sent {
		result = "sent"
	}
	a.thread.Tally.Event("lbd_quic_forwarded_packets_total", "result", result, "", "")
}

// accepted serves a connection whose client has proven its address.
func (a *listenerH3) accepted(conn *quic.Conn) {
	t := a.thread
	v := t.Engine.View.Load()
	l, peer := v.Listeners[a.listener], conn.Peer()
	uses, reason := connectionUses{}, lb.Draining
	if l != nil {
		uses, reason = a.admit(v, l, 0, peer)
	}
	if reason != "" {
		conn.Refuse()
		t.countRejected(a.listener, reason)
		t.RecordConnection(&telemetry.Record{Start: t.Loop.Time(), Client: peer, Listener: a.listener, Reason: reason})
		return
	}
	t.accepts.Add(1)
	info := ListenerInfo{
		Server: t.Server, Listener: a.listener, OpenCount: a.openCount, total: uses.total, ofListener: uses.listener,
		Scheme: "https", local: conn.Local(), bind: a.bind,
	}
	if a.info == nil || *a.info != info {
		shared := info
		a.info = &shared
	}
	c := t.newClient(a.info, peer, uses)
	if t.filtersReject(c, true) {
		conn.Refuse()
		return
	}
	c.security = tlsconn.SecurityOf(conn.TLS())
	if err := t.admitsAfterHandshake(c); err != nil {
		conn.Refuse()
		t.handshakeFailed(c, c.security.ServerName, failureReason(err), err)
		c.closed()
		return
	}
	t.CountHandshake(c.Listener, c.security.ServerName, c.addr, "")
	a.open++
	t.H3.open.Add(1)
	t.serveH3(conn, a, c)
}

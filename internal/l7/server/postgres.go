package server

import (
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// postgresConn reads the first message from a PostgreSQL client on a tls listener. It is used twice for a connection.
// Before the TLS handshake, it answers the client's request to start TLS. After the handshake, a new postgresConn reads
// the first encrypted message. At both stages, the message may be a request to cancel a query.
type postgresConn struct {
	transport loop.Transport // &postgresConn.plain before the handshake, then postgresConn.secure
	plain     loop.Conn
	secure    *tlsconn.Conn // nil before the handshake
	received  []byte
	thread    *Thread
	client    *Client
	listener  *engine.Listener
	timer     loop.Timer
	listIndex int32 // position in Thread.Clients
	closed    bool

	declinedGSS bool
	cancels     []cancelConn
	pending     int // how many cancelConns are still open
}

// A client's first message begins with its length, followed by one of these codes or the protocol version.
const (
	postgresHead  = 8
	cancelRequest = 1234<<16 | 5678
	sslRequest    = 1234<<16 | 5679
	gssRequest    = 1234<<16 | 5680

	minCancel, maxCancel = 16, 12 + 256 // bytes; version 3.2 has keys of variable length
	maxCancelBackends    = 64
	tlsHandshakeRecord   = 22
)

// tlsRequired is a PostgreSQL ErrorResponse message.
const tlsRequired = "E\x00\x00\x00\x2bSFATAL\x00C28000\x00Mthis port requires TLS\x00\x00"

var errPostgresPlain = errors.New("the client of PostgreSQL does not request TLS")

// negotiatePostgres serves a new connection.
func (t *Thread) negotiatePostgres(fd int, c *Client, l *engine.Listener) {
	p := &postgresConn{thread: t, client: c, listener: l}
	if err := p.plain.Init(t.Loop, fd, p); err != nil {
		c.closed()
		return
	}
	p.register(&p.plain)
}

// readPostgresStartup serves a connection after its TLS handshake.
func (t *Thread) readPostgresStartup(secure *tlsconn.Conn, c *Client, l *engine.Listener) {
	p := &postgresConn{thread: t, client: c, listener: l, secure: secure}
	secure.SetUser(p)
	p.register(secure)
}

func (p *postgresConn) register(transport loop.Transport) {
	p.transport = transport
	p.thread.Clients.add(p)
	p.thread.Loop.Set(&p.timer, p.thread.Server.Timeouts.Handshake, p)
}

// Received implements loop.User.
func (p *postgresConn) Received(b []byte) {
	if p.cancels != nil {
		return
	}
	p.received = append(p.received, b...)
	if len(p.received) < postgresHead {
		return
	}
	length, code := binary.BigEndian.Uint32(p.received), binary.BigEndian.Uint32(p.received[4:])
	// A client that asks for TLS or GSS encryption must wait for the answer. Any bytes that it sent straight after the
	// request would be unencrypted, so the request must arrive alone.
	alone := length == postgresHead && len(p.received) == postgresHead
	switch {
	case code == cancelRequest && minCancel <= length && length <= maxCancel:
		if len(p.received) >= int(length) {
			p.cancel(p.received[:length])
		}
	case p.secure != nil:
		p.unregister()
		p.thread.serveDecrypted(p.secure, p.client, p.received)
	case p.received[0] == tlsHandshakeRecord:
		p.unregister()
		p.thread.serveTLS(p.plain.Release(), p.client, p.listener, p.received)
	case code == sslRequest && alone:
		p.unregister()
		p.reply('S')
		p.thread.serveTLS(p.plain.Release(), p.client, p.listener, nil)
	case code == gssRequest && alone && !p.declinedGSS:
		p.received, p.declinedGSS = nil, true
		p.reply('N')
	default:
		p.thread.handshakeFailed(p.client, "", "not_tls", errPostgresPlain)
		p.plain.Write([]byte(tlsRequired))
		p.finish()
	}
}

// reply writes one byte straight to the socket, because the caller may call loop.Conn.Release next, which discards
// buffered output. The socket is new, so its send buffer has room.
func (p *postgresConn) reply(b byte) {
	_, _ = unix.Write(p.plain.FD(), []byte{b}) // ignore errors: the next read reports a broken connection
}

// cancel forwards a client's request to cancel a query. The query may have gone through another worker or node, so the
// proxy does not know which backend is running it. The request therefore goes to all possible backends. The wrong ones
// do not recognise the key in the request, and ignore it.
//
// The client waits for this connection to close before it sends its next query. So that query cannot be cancelled by
// mistake.
func (p *postgresConn) cancel(request []byte) {
	backends := p.candidates()
	p.received, p.cancels = request, make([]cancelConn, len(backends))
	p.transport.Pause()
	for i, b := range backends {
		c := &p.cancels[i]
		c.owner, c.pool = p, b.Pool
		c.open = c.conn.Dial(p.thread.Loop, b.Endpoint.Remote, c) == nil
		if c.open {
			p.pending++
		}
	}
	if p.pending == 0 {
		p.finish()
		return
	}
	p.thread.Loop.Set(&p.timer, backends[0].Pool.Config.Connections.ConnectTimeout, p)
}

// candidates returns the backends of the pool that the server name selects. A request without TLS has no server name,
// so it goes to all pools of the listener. The result includes fallback pools, and backends that are down or drained,
// because they may have sessions too.
func (p *postgresConn) candidates() (all []*engine.Backend) {
	v := p.thread.Engine.View.Load()
	l := v.Listeners[p.client.Listener]
	if l == nil {
		return nil
	}
	var pools []string
	if p.secure != nil {
		pools = []string{l.Config.PoolFor(p.client.security.ServerName)}
	} else {
		pools = append([]string{l.Config.Pool}, slices.Sorted(maps.Values(l.Config.ServerNames))...)
	}
	seen := map[loop.Remote]bool{}
	for i := 0; i < len(pools); i++ {
		pool := v.ByName[pools[i]]
		if pool == nil {
			continue
		}
		if next := pool.Config.Fallback; next != "" && !slices.Contains(pools, next) {
			pools = append(pools, next)
		}
		for _, b := range pool.Members {
			if len(all) == maxCancelBackends {
				return all
			}
			if !seen[b.Endpoint.Remote] {
				seen[b.Endpoint.Remote], all = true, append(all, b)
			}
		}
	}
	return all
}

// Ended implements loop.User. A cancel request is delivered even if its client leaves.
func (p *postgresConn) Ended(err error) {
	switch {
	case p.cancels == nil && p.secure == nil:
		p.thread.handshakeFailed(p.client, "", "client_abort", err)
		p.ForceClose()
	case p.cancels == nil:
		p.ForceClose()
	case err != io.EOF:
		p.transport.Close()
	}
}

// Expired implements loop.Expirer: the client or a backend takes too long.
func (p *postgresConn) Expired(*loop.Timer) {
	if p.cancels == nil {
		p.thread.handshakeFailed(p.client, "", string(lb.ClientTimeout), errors.New("the client of PostgreSQL sent no complete message"))
	}
	p.finish()
}

// finish closes the connection after its output.
func (p *postgresConn) finish() {
	p.unregister()
	if !p.transport.Closed() {
		p.transport.Finish()
	}
	p.client.closed()
}

func (p *postgresConn) ForceClose() {
	if !p.closed {
		p.transport.Close()
		p.finish()
	}
}

func (p *postgresConn) unregister() {
	p.closed = true
	p.thread.Loop.Stop(&p.timer)
	p.thread.Clients.remove(p)
	for i := range p.cancels {
		if c := &p.cancels[i]; c.open {
			c.conn.Close()
		}
	}
}

func (p *postgresConn) Writable() {}

func (p *postgresConn) Drain() {} // nothing to do: the connection is about to be forwarded or closed

func (p *postgresConn) clientAddr() netip.AddrPort { return p.client.peer() }

func (p *postgresConn) index() *int32 { return &p.listIndex }

func (p *postgresConn) clientInfo() *Client { return p.client }

// cancelConn delivers a cancel request to one backend, which then closes the connection.
type cancelConn struct {
	conn  loop.Conn
	owner *postgresConn
	pool  *engine.Pool
	open  bool
}

// Connected implements loop.Dialer.
func (c *cancelConn) Connected(err error) {
	if err != nil {
		c.Ended(err)
		return
	}
	c.owner.client.sendProxyHeader(&c.conn, c.pool)
	c.conn.Write(c.owner.received)
}

// Ended implements loop.User, as do Received and Writable.
func (c *cancelConn) Ended(error) {
	c.conn.Close()
	c.open = false
	c.owner.pending--
	if c.owner.pending == 0 {
		c.owner.finish()
	}
}

func (c *cancelConn) Received([]byte) {}

func (c *cancelConn) Writable() {}

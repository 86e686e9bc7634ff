package l7

import (
	"io"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// tcpProxy forwards bytes between a client and a backend, in both directions, and passes on
// when either side closes its direction.
type tcpProxy struct {
	thread          *serverThread
	client          *client
	upstream        tcpDial
	clientEnd       tcpEnd
	backendEnd      tcpEnd
	timer           loop.Timer
	listIndex       int // in thread.clients
	startedAt       time.Duration
	received        []byte // bytes of the client that were read before the proxy was created
	finished        bool
	tunnel          bool          // it began as an HTTP request, which is already logged
	handoverRefused bool          // another process rejected the connection
	idleTimeout     time.Duration // time without traffic until it closes
}

// tcpEnd is one of the two connections of a tcpProxy.
type tcpEnd struct {
	transport  loop.Transport // conn, or TLS over the connection of a handshake
	conn       loop.Conn
	proxy      *tcpProxy
	peer       *tcpEnd
	received   int64 // bytes
	readClosed bool  // this side has sent FIN, or failed

	timer        loop.Timer // retries close
	lingerRounds int
}

// serveTCP connects a client to a backend of the listener's pool. It loads the view again,
// because pool and view must belong to the same configuration.
func (t *serverThread) serveTCP(fd int, c *client) {
	v := t.engine.view.Load()
	l := v.listeners[c.listener]
	if l == nil || l.pool == nil {
		unix.Close(fd)
		c.closed()
		return
	}
	t.newTCPProxy(c, v, l.pool, l.config.IdleTimeout).serve(fd)
}

// serve connects the client of a plain connection to a backend.
func (p *tcpProxy) serve(fd int) {
	if err := p.clientEnd.conn.Init(p.thread.loop, fd, &p.clientEnd); err != nil {
		p.client.closed()
		return
	}
	p.start()
}

// serveDecrypted connects a client to a backend after the TLS handshake. The server name
// selects the pool.
func (t *serverThread) serveDecrypted(secure *tlsConn, c *client) {
	v := t.engine.view.Load()
	l := v.listeners[c.listener]
	var pool *builtPool
	if l != nil { // a new configuration may have removed it
		pool = v.byName[l.config.PoolFor(c.security.ServerName)]
	}
	if pool == nil {
		t.logNoPool(c)
		secure.Finish()
		c.closed()
		return
	}
	p := t.newTCPProxy(c, v, pool, l.config.IdleTimeout)
	p.clientEnd.transport = secure
	secure.SetUser(&p.clientEnd)
	p.start()
}

func (t *serverThread) newTCPProxy(c *client, v *view, pool *builtPool, idleTimeout time.Duration) *tcpProxy {
	p := &tcpProxy{thread: t, client: c, startedAt: t.loop.Now(), idleTimeout: idleTimeout}
	p.upstream.init(t.thread, v, pool, c.peer(), p)
	p.clientEnd = tcpEnd{proxy: p, peer: &p.backendEnd}
	p.backendEnd = tcpEnd{proxy: p, peer: &p.clientEnd}
	p.clientEnd.transport, p.backendEnd.transport = &p.clientEnd.conn, &p.backendEnd.conn
	return p
}

// start connects to a backend. Until then nothing is read from the client.
func (p *tcpProxy) start() {
	p.clientEnd.transport.Pause()
	p.thread.clients.add(p)
	p.upstream.start()
}

// dial implements dialUser, as does cancelDial.
func (p *tcpProxy) dial(to loop.Remote) error {
	return p.backendEnd.conn.Dial(p.thread.loop, to, &p.backendEnd)
}

func (p *tcpProxy) cancelDial() { p.backendEnd.conn.Close() }

// Connected implements loop.Dialer.
func (end *tcpEnd) Connected(err error) {
	p := end.proxy
	if !p.upstream.connected(err) {
		return
	}
	if p.upstream.pool.Config.ProxyProtocol != "" {
		p.backendEnd.conn.Write(appendProxyHeader(nil, p.client.peer(), p.client.local, p.client.proxyTLS()))
	}
	if len(p.received) > 0 {
		p.clientEnd.Received(p.received)
		p.received = nil
	}
	p.clientEnd.transport.Resume()
	p.restartIdleTimer()
	if p.thread.handOver != nil {
		p.thread.loop.Later(p)
	}
}

// restartIdleTimer restarts the idle time-out.
func (p *tcpProxy) restartIdleTimer() { p.thread.loop.Set(&p.timer, p.idleTimeout, p) }

// Received implements loop.User: it forwards b, and pauses reading while the other side is
// slow.
func (e *tcpEnd) Received(b []byte) {
	p := e.proxy
	e.received += int64(len(b))
	to := e.peer.transport
	to.Write(b)
	if to.Blocked() || to.Buffered() > highWater {
		e.transport.Pause()
	}
	if len(b) >= largeRead {
		e.transport.SetReadSize(to.Room())
	}
	p.restartIdleTimer()
}

// Writable implements loop.User.
func (e *tcpEnd) Writable() {
	if !e.peer.readClosed {
		e.peer.transport.Resume()
	}
}

// Ended implements loop.User: it passes on a FIN, and closes both sides after an error.
func (e *tcpEnd) Ended(err error) {
	e.readClosed = true
	p := e.proxy
	switch {
	case p.finished: // while the last bytes were written
		e.transport.Close()
	case err == errTruncated && e.peer.readClosed: // many clients send no close_notify after that of the server
		p.finish(nil)
	case err != io.EOF && e == &p.clientEnd:
		p.finish(&Error{Source: FromClient, Reason: lb.ClientAbort, Err: err})
	case err != io.EOF:
		p.finish(&Error{Source: FromUpstream, Reason: lb.UpstreamReset, Err: err})
	case e.peer.readClosed:
		p.finish(nil)
	default:
		e.peer.transport.CloseWrite()
	}
}

// Expired implements loop.Expirer: the connection has been idle for too long.
func (p *tcpProxy) Expired(*loop.Timer) { p.finish(nil) }

// finish closes both sides and logs the connection. Without an error, buffered bytes are
// still written. After an error the data must not look complete.
func (p *tcpProxy) finish(e *Error) {
	if p.finished {
		return
	}
	p.finished = true
	p.thread.loop.Stop(&p.timer)
	p.record(e)
	if p.upstream.backend != nil && !p.upstream.isQueued() {
		p.backendEnd.close(e != nil)
	}
	p.upstream.close()
	p.clientEnd.close(e != nil)
	p.thread.clients.remove(p)
	p.client.closed()
}

// close closes one side. After a failure it sends a RST, because a FIN would make partial
// data look complete. A RST discards data that the peer has not received, so close first
// waits until everything is acknowledged, for up to maxLingerRounds*tcpLinger.
func (e *tcpEnd) close(failed bool) {
	switch {
	case !failed:
		e.transport.Finish()
	case e.peer.received == 0:
		e.transport.Close()
	case e.transport.Unacked() == 0 || e.lingerRounds == e.maxLingerRounds():
		e.transport.ResetOnClose()
		e.transport.Close()
	default:
		e.lingerRounds++
		e.transport.Pause()
		e.proxy.thread.loop.Set(&e.timer, tcpLinger, e)
	}
}

// Limits for a side that has to receive its data before a RST.
const (
	tcpLinger         = 100 * time.Millisecond
	tcpLingers        = 50
	tcpBackendLingers = 300 // clients that only write often close without close_notify, and cannot repeat their data
)

func (e *tcpEnd) maxLingerRounds() int {
	if e == &e.proxy.backendEnd {
		return tcpBackendLingers
	}
	return tcpLingers
}

// Expired implements loop.Expirer: it tries close again.
func (e *tcpEnd) Expired(*loop.Timer) {
	if !e.transport.Closed() {
		e.close(true)
	}
}

// record logs the connection like a request without a status.
func (p *tcpProxy) record(e *Error) {
	if p.tunnel {
		return
	}
	l := p.thread.loop
	o := outcome{start: l.At(p.startedAt), client: p.client.peer(), listener: p.client.listener, pool: p.upstream.pool.Name(),
		attempts: p.upstream.attempts(), bytesIn: p.clientEnd.received, bytesOut: p.backendEnd.received, total: l.Now() - p.startedAt}
	if p.upstream.backend != nil {
		o.backend = p.upstream.backend.Address()
	}
	if e != nil {
		o.reason, o.source, o.err = e.Reason, e.Source, e.Err
	}
	p.thread.writeOutcome(&o)
}

// drain implements clientConn. A TCP connection continues until the drain time is over,
// because the proxy cannot know when its data is complete. It only moves to another
// process.
func (p *tcpProxy) drain() { p.thread.tryHandOver(p) }

func (p *tcpProxy) clientAddr() netip.AddrPort { return p.client.peer() }

func (p *tcpProxy) forceClose() {
	p.finish(&Error{Reason: p.thread.engine.memory.closeReason(p.client.addr)})
}

func (p *tcpProxy) index() *int { return &p.listIndex }

func (p *tcpProxy) clientInfo() *client { return p.client }

package l7

import (
	"io"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// maxTCPAttempts bounds how many backends are tried for a client.
const maxTCPAttempts = 8

// tcpProxy forwards bytes between a client and a backend, in both directions, and passes on
// when either side closes its direction.
type tcpProxy struct {
	thread          *thread
	client          *client
	pool            *builtPool
	view            *view
	backend         *builtBackend
	tried           []int
	queueEntry      queueEntry // position in the queue of a busy backend
	dialedAt        time.Duration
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
	transport  transport // conn, or TLS over the connection of a handshake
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
func (t *thread) serveTCP(fd int, c *client) {
	v := t.proxy.view.Load()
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
func (t *thread) serveDecrypted(secure *tlsConn, c *client) {
	v := t.proxy.view.Load()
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

func (t *thread) newTCPProxy(c *client, v *view, pool *builtPool, idleTimeout time.Duration) *tcpProxy {
	p := &tcpProxy{thread: t, client: c, view: v, pool: pool, startedAt: t.loop.Now(), idleTimeout: idleTimeout}
	p.clientEnd = tcpEnd{proxy: p, peer: &p.backendEnd}
	p.backendEnd = tcpEnd{proxy: p, peer: &p.clientEnd}
	p.clientEnd.transport, p.backendEnd.transport = &p.clientEnd.conn, &p.backendEnd.conn
	return p
}

// start connects to a backend. Until then nothing is read from the client.
func (p *tcpProxy) start() {
	p.clientEnd.transport.Pause()
	p.thread.clients.add(p)
	p.connect()
}

// connect dials the next backend or waits in the queue of a busy one.
func (p *tcpProxy) connect() {
	e := &Error{Source: FromUpstream, Reason: lb.ConnectFailed}
	for len(p.tried) < min(maxTCPAttempts, max(1, len(p.view.poolViews[p.pool.index].backends))) {
		b := p.view.pick(p.thread, p.pool, p, &p.tried)
		if b == nil {
			p.finish(&Error{Reason: lb.NoHealthyBackend})
			return
		}
		if b.load.drained.Load() {
			p.useState(p.thread.proxy.view.Load())
			continue
		}
		p.backend = b
		if b.load.pending.Load() == 0 && p.hasRoom() {
			if e = p.dial(); e == nil {
				return
			}
			if e.Reason != lb.ConnectFailed { // the proxy lacks resources: another backend would not help
				p.finish(e)
				return
			}
			continue
		}
		if wait := p.pool.Config.Connections.Wait; wait > 0 {
			p.thread.loop.Set(&p.timer, wait, p)
			p.thread.enqueue(p, share.Of(p.client.peer()), &p.queueEntry, b)
			return
		}
		p.backend, e = nil, &Error{Reason: lb.Overload}
	}
	p.finish(e)
}

// hasRoom reports whether the backend may have one more connection. If necessary, it closes
// an idle HTTP connection to the same backend.
func (p *tcpProxy) hasRoom() bool {
	e, limits := p.backend.endpoint, &p.pool.Config.Connections
	return p.backend.hasRoom() && (limits.DefaultPerBackend || !e.atLimit(limits) || e.idle.Load() > 0 && e.evict(p.thread) && !e.atLimit(limits))
}

// dial starts to connect to the selected backend.
func (p *tcpProxy) dial() *Error {
	b := p.backend
	if b.load.begin(); b.load.drained.Load() { // since it was selected
		b.load.end()
		p.backend = nil
		return &Error{Source: FromUpstream, Reason: lb.ConnectFailed}
	}
	p.dialedAt = p.thread.loop.Now()
	if err := p.backendEnd.conn.Dial(p.thread.loop, b.endpoint.remote, &p.backendEnd); err != nil {
		e := dialError(err)
		if e.Reason == lb.ConnectFailed {
			p.connectFailed()
		}
		b.load.end()
		p.backend = nil
		return e
	}
	b.endpoint.longLived.Add(1)
	b.endpoint.open.Add(1)
	p.thread.loop.Set(&p.timer, p.pool.Config.Connections.ConnectTimeout, p)
	return nil
}

// tryConnect implements waiter, as does reselect.
func (p *tcpProxy) tryConnect() bool {
	if !p.hasRoom() {
		return false
	}
	p.leaveQueue(outcomeServed)
	switch e := p.dial(); {
	case e == nil:
	case e.Reason == lb.ConnectFailed:
		p.connect()
	default:
		p.finish(e)
	}
	return true
}

func (p *tcpProxy) leaveQueue(outcome string) {
	p.queueEntry.leave(outcome)
	p.thread.loop.Stop(&p.timer)
}

func (p *tcpProxy) reselect(current *view) {
	p.leaveQueue("gone")
	p.backend = nil
	p.useState(current)
	p.connect()
}

// hashKey implements waiter. A TCP connection can only be hashed by its client address.
func (p *tcpProxy) hashKey(c *config.HashKey) (uint64, bool) {
	if c != nil && !c.Client {
		return 0, false
	}
	return hashOfAddress(p.client.addr), true
}

// connectFailed records a failed attempt for health and load balancing.
func (p *tcpProxy) connectFailed() {
	b, now := p.backend, p.thread.loop.Now()
	b.endpoint.reachability.connectFailed(now)
	b.load.failed()
	b.observeLatency(now, max(now-p.dialedAt, failureLatency))
	b.observeOutcome(p.thread, true)
}

// Connected implements loop.Dialer.
func (end *tcpEnd) Connected(err error) {
	p := end.proxy
	p.thread.loop.Stop(&p.timer)
	if err != nil {
		p.connectFailed()
		p.releaseBackend()
		p.connect()
		return
	}
	now := p.thread.loop.Now()
	p.backend.endpoint.reachability.connected()
	p.backend.observeLatency(now, now-p.dialedAt) // the time to connect is the only latency that is known
	p.backend.observeOutcome(p.thread, false)
	if p.pool.Config.ProxyProtocol != "" {
		p.backendEnd.conn.Write(appendProxyHeader(nil, p.client.peer(), p.client.local, p.client.security))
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

// Expired implements loop.Expirer for the time-outs of the queue, the connect and idle
// connections.
func (p *tcpProxy) Expired(*loop.Timer) {
	if p.queueEntry.queue != nil {
		p.leaveQueue("timeout")
		p.backend = nil
		p.finish(&Error{Reason: lb.Overload})
		return
	}
	if p.clientEnd.received == 0 && p.backendEnd.received == 0 && p.backendEnd.conn.Connecting() {
		p.connectFailed()
		p.backendEnd.conn.Close()
		p.releaseBackend()
		p.connect()
		return
	}
	p.finish(nil)
}

// releaseBackend updates the counters after the backend connection has closed.
func (p *tcpProxy) releaseBackend() {
	p.backend.load.end()
	p.backend.endpoint.longLived.Add(-1)
	p.backend.endpoint.connectionClosed(p.thread)
	p.backend = nil
}

// finish closes both sides and logs the connection. Without an error, buffered bytes are
// still written. After an error the data must not look complete.
func (p *tcpProxy) finish(e *Error) {
	if p.finished {
		return
	}
	p.finished = true
	p.thread.loop.Stop(&p.timer)
	p.record(e)
	if p.queueEntry.queue != nil { // the client has left the queue
		p.leaveQueue("gone")
		p.backend = nil
	}
	if p.backend != nil {
		p.backendEnd.close(e != nil)
		p.releaseBackend()
	}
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
	o := outcome{start: l.At(p.startedAt), client: p.client.peer(), listener: p.client.listener, pool: p.pool.Name(),
		attempts: len(p.tried), bytesIn: p.clientEnd.received, bytesOut: p.backendEnd.received, total: l.Now() - p.startedAt}
	if p.backend != nil {
		o.backend = p.backend.Address()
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
	p.finish(&Error{Reason: p.thread.proxy.memory.closeReason(p.client.addr)})
}

func (p *tcpProxy) index() *int { return &p.listIndex }

func (p *tcpProxy) clientInfo() *client { return p.client }

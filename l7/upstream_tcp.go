package l7

import (
	"net/netip"
	"os"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// maxTCPAttempts bounds how many backends are tried for a client.
const maxTCPAttempts = 8

// tcpDial selects the backend of a TCP client, waits in its queue if it is busy, and counts the connection in its load
// and limits. The user owns the socket.
type tcpDial struct {
	thread  *thread
	view    *view
	pool    *builtPool
	backend *builtBackend // nil unless it is dialed, connected or waited for
	client  netip.AddrPort
	user    dialUser
	tried   []int

	queueEntry queueEntry // position in the queue of a busy backend
	timer      loop.Timer // for the queue and the connect
	startedAt  time.Duration
	dialedAt   time.Duration
}

// dialUser is the owner of a tcpDial.
type dialUser interface {
	// dial starts to connect. The user passes the result to tcpDial.connected.
	dial(loop.Remote) error
	// cancelDial closes a socket that is still connecting.
	cancelDial()
	// finish ends the client's connection, and calls tcpDial.close.
	finish(*Error)
}

// init prepares d for a client of a pool of v. start or adopt follows.
func (d *tcpDial) init(t *thread, v *view, pool *builtPool, client netip.AddrPort, user dialUser) {
	*d = tcpDial{thread: t, view: v, pool: pool, client: client, user: user, startedAt: t.loop.Now()}
}

// start connects to a backend.
func (d *tcpDial) start() {
	d.thread.dials[d] = struct{}{}
	d.connect()
}

// adopt takes a connection to b that another process has handed over. It is in the load of b already.
func (d *tcpDial) adopt(b *builtBackend) {
	d.thread.dials[d], d.backend = struct{}{}, b
	b.load.requests.Add(1)
	b.endpoint.longLived.Add(1)
	b.endpoint.open.Add(1)
}

// attempts returns how many backends were tried.
func (d *tcpDial) attempts() int { return len(d.tried) }

// isQueued reports whether the client waits for a busy backend.
func (d *tcpDial) isQueued() bool { return d.queueEntry.queue != nil }

// connected records the result of a dial, and reports whether it succeeded. Otherwise it tries the next backend.
func (d *tcpDial) connected(err error) bool {
	d.thread.loop.Stop(&d.timer)
	if err != nil {
		d.connectFailed()
		d.releaseBackend()
		d.connect()
		return false
	}
	now := d.thread.loop.Now()
	d.backend.endpoint.reachability.connected()
	d.backend.observeLatency(now, now-d.dialedAt) // the time to connect is the only latency that is known
	d.backend.observeOutcome(d.thread, false)
	return true
}

// Expired implements loop.Expirer for the time-outs of the queue and the connect.
func (d *tcpDial) Expired(*loop.Timer) {
	if d.isQueued() {
		d.leaveQueue("timeout")
		d.backend = nil
		d.user.finish(&Error{Reason: lb.Overload})
		return
	}
	d.user.cancelDial()
	d.connected(os.ErrDeadlineExceeded)
}

// close leaves the queue, or counts the end of the connection.
func (d *tcpDial) close() {
	delete(d.thread.dials, d)
	d.thread.loop.Stop(&d.timer)
	switch {
	case d.isQueued():
		d.leaveQueue("gone")
		d.backend = nil
	case d.backend != nil:
		d.releaseBackend()
	}
}

// closeDials ends the TCP connections and handed-over tunnels to backends that were just disabled.
func (t *thread) closeDials(disabled map[lb.BackendID]bool) {
	if len(disabled) == 0 {
		return
	}
	for d := range t.dials {
		if d.backend != nil && disabled[d.backend.id] {
			d.user.finish(&Error{Reason: lb.Draining})
		}
	}
}

// connect dials the next backend or waits in the queue of a busy one.
func (d *tcpDial) connect() {
	e := &Error{Source: FromUpstream, Reason: lb.ConnectFailed}
	for len(d.tried) < min(maxTCPAttempts, max(1, len(d.view.poolViews[d.pool.index].backends))) {
		b := d.view.pick(d.thread, d.pool, d, &d.tried)
		if b == nil {
			d.user.finish(&Error{Reason: lb.NoHealthyBackend})
			return
		}
		if b.load.drained.Load() {
			d.useState(d.thread.engine.view.Load())
			continue
		}
		d.backend = b
		if b.load.pending.Load() == 0 && d.hasRoom() {
			if e = d.dial(); e == nil {
				return
			}
			if e.Reason != lb.ConnectFailed { // the proxy lacks resources: another backend would not help
				d.user.finish(e)
				return
			}
			continue
		}
		if wait := d.pool.Config.Connections.Wait; wait > 0 {
			d.thread.loop.Set(&d.timer, wait, d)
			d.thread.enqueue(d, share.Of(d.client), &d.queueEntry, b)
			return
		}
		d.backend, e = nil, &Error{Reason: lb.Overload}
	}
	d.user.finish(e)
}

// hasRoom reports whether the backend may have one more connection. If necessary, it closes
// an idle HTTP connection to the same backend.
func (d *tcpDial) hasRoom() bool {
	e, limits := d.backend.endpoint, &d.pool.Config.Connections
	return d.backend.hasRoom() && (limits.DefaultPerBackend || !e.atLimit(limits) || e.idle.Load() > 0 && e.evict(d.thread) && !e.atLimit(limits))
}

// dial starts to connect to the selected backend.
func (d *tcpDial) dial() *Error {
	b := d.backend
	if b.load.begin(); b.load.drained.Load() { // since it was selected
		b.load.end()
		d.backend = nil
		return &Error{Source: FromUpstream, Reason: lb.ConnectFailed}
	}
	d.dialedAt = d.thread.loop.Now()
	if err := d.user.dial(b.endpoint.remote); err != nil {
		e := dialError(err)
		if e.Reason == lb.ConnectFailed {
			d.connectFailed()
		}
		b.load.end()
		d.backend = nil
		return e
	}
	b.endpoint.longLived.Add(1)
	b.endpoint.open.Add(1)
	d.thread.loop.Set(&d.timer, d.pool.Config.Connections.ConnectTimeout, d)
	return nil
}

// tryConnect implements waiter, as does reselect.
func (d *tcpDial) tryConnect() bool {
	if !d.hasRoom() {
		return false
	}
	d.leaveQueue(outcomeServed)
	switch e := d.dial(); {
	case e == nil:
	case e.Reason == lb.ConnectFailed:
		d.connect()
	default:
		d.user.finish(e)
	}
	return true
}

func (d *tcpDial) leaveQueue(outcome string) {
	d.queueEntry.leave(outcome)
	d.thread.loop.Stop(&d.timer)
}

func (d *tcpDial) reselect(current *view) {
	d.leaveQueue("gone")
	d.backend = nil
	d.useState(current)
	d.connect()
}

// hashKey implements waiter. A TCP connection can only be hashed by its client address.
func (d *tcpDial) hashKey(c *config.HashKey) (uint64, bool) {
	if c != nil && !c.Client {
		return 0, false
	}
	return hashOfAddress(d.client.Addr()), true
}

// connectFailed records a failed attempt for health and load balancing.
func (d *tcpDial) connectFailed() {
	b, now := d.backend, d.thread.loop.Now()
	b.endpoint.reachability.connectFailed(now)
	b.load.failed()
	b.observeLatency(now, max(now-d.dialedAt, failureLatency))
	b.observeOutcome(d.thread, true)
}

// releaseBackend updates the counters after the backend connection has closed.
func (d *tcpDial) releaseBackend() {
	d.backend.load.end()
	d.backend.endpoint.longLived.Add(-1)
	d.backend.endpoint.connectionClosed(d.thread)
	d.backend = nil
}

// useState is exchange.useState for a TCP connection.
func (d *tcpDial) useState(current *view) {
	if current != d.view && current.Snapshot == d.view.Snapshot {
		d.view, d.tried = current, d.tried[:0]
	}
}

// A connection that is handed over counts in the load of its backend in both processes while it is between them, so
// that a drained backend does not look empty.

// beginTransit counts a connection that this process has sent.
func (b *builtBackend) beginTransit() { b.load.active.Add(1) }

// endTransit ends the count of a connection that this process has received and cannot serve.
func (b *builtBackend) endTransit() { b.load.end() }

// countTransit adds n to the load of a backend, if the engine has it. It takes a lock, so loops must not call it.
func (p *engine) countTransit(id lb.BackendID, n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.loads[id]; l != nil {
		l.active.Add(n)
	}
}

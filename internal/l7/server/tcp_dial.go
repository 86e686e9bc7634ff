package server

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/balance"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/l7"
)

// This file connects TCP clients to backends. It selects a backend, waits in that backend's queue, and tries the next
// backend after a failure. All of this code runs on the client's loop.

// maxDialAttempts bounds how many backends are tried for a client.
const maxDialAttempts = 8

// tcpDial selects the backend for a TCP client, waits in the queue if the backend is busy, and counts the connection in
// the backend's load and limits. The dialUser owns the socket.
type tcpDial struct {
	thread  *engine.Thread
	view    *engine.View
	pool    *engine.Pool
	backend *engine.Backend // the backend being waited for, dialled or used; otherwise nil
	client  netip.AddrPort
	user    dialUser
	tried   engine.Tried
	counted quota.Use // the permit that counts this connection among the node's connections to the backend

	listener *engine.Listener // the version of the client's listener that selected the pool; may be nil

	queueEntry engine.QueueEntry // position in the queue of a busy backend
	// timer runs while the client is queued, and again while the proxy connects to the backend and negotiates TLS.
	timer     loop.Timer
	startedAt time.Duration
	dialedAt  time.Duration
	connected bool
}

// dialUser is the owner of a tcpDial.
type dialUser interface {
	// Dial starts to connect. The implementation later calls tcpDial.established or tcpDial.failed.
	Dial(loop.Remote) error
	// CancelDial closes a socket that is still connecting, or in its TLS handshake.
	CancelDial()
	// IsDialQueued reports whether the event loop has yet to start the connection. See loop.Conn.IsDialQueued.
	IsDialQueued() bool
	// LimitUnacked calls loop.Conn.LimitUnacked on both sockets.
	LimitUnacked()
	// CountBytes adds the bytes that were forwarded since the last call to the metrics.
	CountBytes()
	// Finish ends the client's connection, and calls tcpDial.Close.
	Finish(*l7.Error)
}

// init prepares d to connect a client to one of v's pools. Call start or Adopt next.
func (d *tcpDial) init(t *engine.Thread, v *engine.View, pool *engine.Pool, client netip.AddrPort, user dialUser) {
	*d = tcpDial{thread: t, view: v, pool: pool, client: client, user: user, startedAt: t.Loop.Now()}
}

// start connects to a backend.
func (d *tcpDial) start() {
	d.thread.Dials[d] = struct{}{}
	d.connect()
}

// Adopt takes over a connection to b that another process has handed over. The connection must already be counted in
// b's load.
func (d *tcpDial) Adopt(b *engine.Backend) {
	d.thread.Dials[d], d.backend, d.connected = struct{}{}, b, true
	d.counted = b.AdoptDial(d.thread)
}

// attempts returns how many backends were tried. For an adopted connection, only the successful attempt is known.
func (d *tcpDial) attempts() int {
	if d.connected {
		return max(1, len(d.tried))
	}
	return len(d.tried)
}

// isQueued reports whether the client waits for a busy backend.
func (d *tcpDial) isQueued() bool { return d.queueEntry.Queue != nil }

// established records the success of an attempt.
func (d *tcpDial) established() {
	d.thread.Loop.Stop(&d.timer)
	d.connected = true
	d.backend.ObserveDial(d.thread, "")
}

// failed ends an attempt whose socket is closed, and tries the next backend.
func (d *tcpDial) failed(e *l7.Error) {
	d.thread.Loop.Stop(&d.timer)
	if e.Source != l7.FromUpstream { // the proxy lacks resources: another backend would not help
		d.user.Finish(e)
		return
	}
	d.backend.ObserveDial(d.thread, e.Reason)
	d.releaseBackend()
	d.connectOr(e)
}

func connectFailed() *l7.Error { return &l7.Error{Source: l7.FromUpstream, Reason: lb.ConnectFailed} }

// Expired implements loop.Expirer for the timeouts of the queue and the connect.
func (d *tcpDial) Expired(*loop.Timer) {
	if d.isQueued() {
		d.leaveQueue("timeout")
		d.backend = nil
		d.user.Finish(&l7.Error{Reason: lb.Overload})
		return
	}
	e := connectFailed()
	if d.user.IsDialQueued() { // the backend has never heard of this connection, so it is not to blame
		e = &l7.Error{Reason: lb.Overload}
	}
	d.user.CancelDial()
	d.failed(e)
}

// Close removes the client from the backend's queue if it is still waiting. Otherwise Close stops counting the
// connection in the backend's load and limits.
func (d *tcpDial) Close() {
	delete(d.thread.Dials, d)
	d.thread.Loop.Stop(&d.timer)
	switch {
	case d.isQueued():
		d.leaveQueue("gone")
		d.backend = nil
	case d.backend != nil:
		d.releaseBackend()
	}
}

// connect dials the next backend, or waits in the queue of a busy backend.
func (d *tcpDial) connect() { d.connectOr(connectFailed()) }

// connectOr is like connect, but ends the client's connection with e if no backend is left.
func (d *tcpDial) connectOr(e *l7.Error) {
	for len(d.tried) < maxDialAttempts {
		d.updatePool()
		if len(d.tried) > 0 && !d.view.HasUntried(d.pool, d.tried) {
			break
		}
		b, choice := d.view.Pick(d.thread, d.pool, d, &d.tried)
		if b == nil {
			d.user.Finish(&l7.Error{Reason: lb.NoHealthyBackend})
			return
		}
		if b.IsDrained() {
			continue
		}
		d.backend = b
		if !b.HasWaitersBefore(choice.IsFree) && d.backend.ReserveDial(d.thread) {
			e = d.dial()
			if e == nil {
				return
			}
			if e.Reason != lb.ConnectFailed { // the proxy lacks resources: another backend would not help
				d.user.Finish(e)
				return
			}
			continue
		}
		if wait := d.pool.Config.Connections.Wait; wait > 0 {
			d.thread.Loop.Set(&d.timer, wait, d)
			d.thread.Enqueue(d, fairshare.Of(d.client), &d.queueEntry, b, choice.IsFree)
			return
		}
		d.backend, e = nil, &l7.Error{Reason: lb.Overload}
	}
	d.user.Finish(e)
}

// dial starts to connect to the selected backend.
func (d *tcpDial) dial() *l7.Error {
	b := d.backend
	defer b.EndReservation()
	b.Load.Begin()
	if b.IsDrained() { // b was drained after it was selected
		b.End()
		d.backend = nil
		return connectFailed()
	}
	d.dialedAt = d.thread.Loop.Now()
	if err := d.user.Dial(b.Endpoint.Remote); err != nil {
		e := httpmsg.DialError(err)
		if e.Reason == lb.ConnectFailed {
			d.backend.ObserveDial(d.thread, e.Reason)
		}
		b.End()
		d.backend = nil
		return e
	}
	d.counted = b.BeginDial(d.thread)
	d.thread.Loop.Set(&d.timer, d.pool.Config.Connections.ConnectTimeout, d)
	return nil
}

// TryBackend tries to dial b for a queued client. TryBackend and Reselect implement the interface that Thread.Enqueue
// needs.
func (d *tcpDial) TryBackend(b *engine.Backend) bool {
	if !b.ReserveDial(d.thread) {
		return false
	}
	d.tried.Replace(d.backend, b)
	d.backend = b
	d.leaveQueue(engine.OutcomeServed)
	switch e := d.dial(); {
	case e == nil:
	case e.Reason == lb.ConnectFailed:
		d.connect()
	default:
		d.user.Finish(e)
	}
	return true
}

func (d *tcpDial) leaveQueue(outcome string) {
	d.queueEntry.Leave(outcome)
	d.thread.Loop.Stop(&d.timer)
}

func (d *tcpDial) Reselect() {
	d.tried.Undo(d.backend)
	d.leaveQueue("gone")
	d.backend = nil
	d.connect()
}

// HashKey returns the hash with which View.Pick selects a backend. For TCP, only the client's address can be hashed.
func (d *tcpDial) HashKey(c *config.HashKey) (uint64, bool) {
	if c != nil && !c.Client {
		return 0, false
	}
	return balance.HashAddress(d.client.Addr()), true
}

func (d *tcpDial) IsConnection() bool { return true }
func (d *tcpDial) CanRiskTrial() bool { return len(d.tried) <= 1 }
func (d *tcpDial) NeedsAnother() bool { return true }

// backendClosed is called when the backend closes the connection before the client does. If the connection is less than
// a second old, this counts as a backend error.
//
// For example, a database at its connection limit closes new connections at once. It would otherwise look lightly
// loaded, and the balancer would send it all new clients.
func (d *tcpDial) backendClosed() {
	if now := d.thread.Loop.Now(); d.backend != nil && now-d.dialedAt < time.Second {
		d.backend.Load.Stats.ErrorsOf(true).Add(now)
	}
}

// releaseBackend updates the counters after the backend connection has closed.
func (d *tcpDial) releaseBackend() {
	d.backend.EndDial(d.thread, d.counted)
	d.backend = nil
}

// updatePool makes d use the latest version of its pool, or that pool's fallback. If a reload has removed the pool, d
// keeps the old version, unless it can follow its listener to another pool.
func (d *tcpDial) updatePool() {
	now := d.thread.Engine.View.Load()
	if now != d.view && d.listener != nil {
		if to := now.MovedPool(d.listener); to != nil {
			d.view, d.pool, d.listener = now, to, now.Listeners[d.listener.Config.Name]
		}
	}
	if now != d.view {
		if next := cmp.Or(now.ByName[d.pool.Name], now.Renamed(d.pool)); next != nil {
			d.view, d.pool = now, next
		}
	}
	d.pool = d.view.FallBack(d.thread, d.pool, &d.tried)
}

// Target implements engine.Dial, as do the methods below.
func (d *tcpDial) Target() *engine.Backend { return d.backend }

func (d *tcpDial) Entry() *engine.QueueEntry { return &d.queueEntry }

func (d *tcpDial) LimitUnacked() { d.user.LimitUnacked() }

func (d *tcpDial) CountBytes() { d.user.CountBytes() }

func (d *tcpDial) Abort(reason lb.Reason) { d.user.Finish(&l7.Error{Reason: reason}) }

func (d *tcpDial) Fence(reason lb.Reason) {
	switch {
	case d.isQueued():
		d.Reselect()
	case !d.connected:
		d.thread.Loop.Stop(&d.timer)
		d.user.CancelDial()
		d.releaseBackend()
		d.connect()
	default:
		d.Abort(reason)
	}
}

func (d *tcpDial) PermitHolder() engine.PermitHolder {
	h := engine.PermitHolder{Since: d.startedAt, Loss: engine.LossOfWork, Preempt: func() { d.Abort(lb.Overload) }}
	if c, ok := d.user.(engine.StalledClient); ok {
		h.Stalled = c.Stalled()
	}
	if !d.view.Trusts(d.client.Addr().Unmap()) { // leave it unset for a trusted proxy, which carries many clients
		h.Network = fairshare.Network(d.client.Addr())
	}
	return h
}

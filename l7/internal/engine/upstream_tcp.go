package engine

import (
	"net/netip"
	"os"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/balance"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// maxTCPAttempts bounds how many backends are tried for a client.
const maxTCPAttempts = 8

// Dial selects the backend of a TCP client, waits in its queue if it is busy, and counts the connection in its load
// and limits. The user owns the socket.
type Dial struct {
	thread  *Thread
	view    *View
	Pool    *Pool
	Backend *Backend // nil unless it is dialed, connected or waited for
	client  netip.AddrPort
	user    DialUser
	tried   []int

	queueEntry QueueEntry // position in the queue of a busy backend
	timer      loop.Timer // for the queue and the connect
	startedAt  time.Duration
	dialedAt   time.Duration
	connected  bool
}

// DialUser is the owner of a Dial.
type DialUser interface {
	// Dial starts to connect. The user passes the result to Dial.Connected.
	Dial(loop.Remote) error
	// CancelDial closes a socket that is still connecting.
	CancelDial()
	// Finish ends the client's connection, and calls Dial.Close.
	Finish(*l7.Error)
}

// Init prepares d for a client of a pool of v. Start or Adopt follows.
func (d *Dial) Init(t *Thread, v *View, pool *Pool, client netip.AddrPort, user DialUser) {
	*d = Dial{thread: t, view: v, Pool: pool, client: client, user: user, startedAt: t.Loop.Now()}
}

// Start connects to a backend.
func (d *Dial) Start() {
	d.thread.dials[d] = struct{}{}
	d.connect()
}

// Adopt takes a connection to b that another process has handed over. It is in the load of b already.
func (d *Dial) Adopt(b *Backend) {
	d.thread.dials[d], d.Backend, d.connected = struct{}{}, b, true
	b.Load.Requests.Add(1)
	b.Endpoint.LongLived.Add(1)
	b.Endpoint.Open.Add(1)
	b.requests.Settle()
	b.connections.Settle()
	if t, fenced := d.thread, d.thread.Engine.View.Load().fenced; fenced[b.ID()] != "" { // while it was in transit
		t.Loop.Post(func() { t.closeFenced(fenced) })
	}
}

// Attempts returns how many backends were tried.
func (d *Dial) Attempts() int { return len(d.tried) }

// IsQueued reports whether the client waits for a busy backend.
func (d *Dial) IsQueued() bool { return d.queueEntry.Queue != nil }

// Connected records the result of a dial, and reports whether it succeeded. Otherwise it tries the next backend.
func (d *Dial) Connected(err error) bool {
	d.thread.Loop.Stop(&d.timer)
	if err != nil {
		d.connectFailed()
		d.releaseBackend()
		d.connect()
		return false
	}
	now := d.thread.Loop.Now()
	d.connected = true
	d.Backend.Endpoint.Reachability.Connected()
	d.Backend.observeLatency(now, now-d.dialedAt) // the time to connect is the only latency that is known
	d.Backend.observeOutcome(d.thread, false)
	return true
}

// Expired implements loop.Expirer for the time-outs of the queue and the connect.
func (d *Dial) Expired(*loop.Timer) {
	if d.IsQueued() {
		d.leaveQueue("timeout")
		d.Backend = nil
		d.user.Finish(&l7.Error{Reason: lb.Overload})
		return
	}
	d.user.CancelDial()
	d.Connected(os.ErrDeadlineExceeded)
}

// Close leaves the queue, or counts the end of the connection.
func (d *Dial) Close() {
	delete(d.thread.dials, d)
	d.thread.Loop.Stop(&d.timer)
	switch {
	case d.IsQueued():
		d.leaveQueue("gone")
		d.Backend = nil
	case d.Backend != nil:
		d.releaseBackend()
	}
}

// closeDials ends the TCP connections and handed-over tunnels to backends that were just disabled.
func (t *Thread) closeDials(disabled map[lb.BackendID]bool) {
	if len(disabled) == 0 {
		return
	}
	for d := range t.dials {
		if d.Backend != nil && disabled[d.Backend.ID()] {
			d.user.Finish(&l7.Error{Reason: lb.Draining})
		}
	}
}

// connect dials the next backend or waits in the queue of a busy one.
func (d *Dial) connect() {
	e := &l7.Error{Source: l7.FromUpstream, Reason: lb.ConnectFailed}
	for len(d.tried) < min(maxTCPAttempts, max(1, len(d.view.PoolViews[d.Pool.Index].Backends))) {
		d.Pool = d.view.fallBack(d.thread, d.Pool, &d.tried)
		b := d.view.pick(d.thread, d.Pool, d, &d.tried)
		if b == nil {
			d.user.Finish(&l7.Error{Reason: lb.NoHealthyBackend})
			return
		}
		if b.Load.drained.Load() {
			d.useState(d.thread.Engine.View.Load())
			continue
		}
		d.Backend = b
		if b.Load.Pending.Load() == 0 && d.reserve() {
			if e = d.dial(); e == nil {
				return
			}
			if e.Reason != lb.ConnectFailed { // the proxy lacks resources: another backend would not help
				d.user.Finish(e)
				return
			}
			continue
		}
		if wait := d.Pool.Config.Connections.Wait; wait > 0 {
			d.thread.Loop.Set(&d.timer, wait, d)
			d.thread.Enqueue(d, share.Of(d.client), &d.queueEntry, b)
			return
		}
		d.Backend, e = nil, &l7.Error{Reason: lb.Overload}
	}
	d.user.Finish(e)
}

// reserve reports whether the backend may have one more connection; dial must then follow. If necessary, it closes
// an idle HTTP connection to the same backend.
func (d *Dial) reserve() bool {
	b, e, limits := d.Backend, d.Backend.Endpoint, &d.Pool.Config.Connections
	hasRoom := b.HasRoom() && (limits.DefaultPerBackend || !e.atLimit(limits) || e.Idle.Load() > 0 && e.evict(d.thread) && !e.atLimit(limits))
	if !hasRoom || !b.requests.Reserve(limits.Requests) {
		return false
	}
	if !b.connections.Reserve(limits.PerBackend) {
		b.requests.Done()
		return false
	}
	return true
}

// dial starts to connect to the selected backend.
func (d *Dial) dial() *l7.Error {
	b := d.Backend
	defer b.requests.Done()
	defer b.connections.Done()
	if b.Load.Begin(); b.Load.drained.Load() { // since it was selected
		b.end()
		d.Backend = nil
		d.useState(d.thread.Engine.View.Load())
		return &l7.Error{Source: l7.FromUpstream, Reason: lb.ConnectFailed}
	}
	d.dialedAt = d.thread.Loop.Now()
	if err := d.user.Dial(b.Endpoint.Remote); err != nil {
		e := httpmsg.DialError(err)
		if e.Reason == lb.ConnectFailed {
			d.connectFailed()
		}
		b.end()
		d.Backend = nil
		return e
	}
	b.Endpoint.LongLived.Add(1)
	b.Endpoint.Open.Add(1)
	d.thread.Loop.Set(&d.timer, d.Pool.Config.Connections.ConnectTimeout, d)
	return nil
}

// TryConnect implements waiter, as does Reselect.
func (d *Dial) TryConnect() bool {
	if !d.reserve() {
		return false
	}
	d.leaveQueue(outcomeServed)
	switch e := d.dial(); {
	case e == nil:
	case e.Reason == lb.ConnectFailed:
		d.connect()
	default:
		d.user.Finish(e)
	}
	return true
}

func (d *Dial) leaveQueue(outcome string) {
	d.queueEntry.Leave(outcome)
	d.thread.Loop.Stop(&d.timer)
}

func (d *Dial) Reselect(current *View) {
	d.leaveQueue("gone")
	d.Backend = nil
	d.useState(current)
	d.connect()
}

// hashKey implements waiter. A TCP connection can only be hashed by its client address.
func (d *Dial) hashKey(c *config.HashKey) (uint64, bool) {
	if c != nil && !c.Client {
		return 0, false
	}
	return balance.HashAddress(d.client.Addr()), true
}

// connectFailed records a failed attempt for health and load balancing.
func (d *Dial) connectFailed() {
	b, now := d.Backend, d.thread.Loop.Now()
	b.Endpoint.Reachability.ConnectFailed(now)
	b.Load.failed()
	b.observeLatency(now, max(now-d.dialedAt, failureLatency))
	b.observeOutcome(d.thread, true)
}

// releaseBackend updates the counters after the backend connection has closed.
func (d *Dial) releaseBackend() {
	d.Backend.end()
	d.Backend.Endpoint.LongLived.Add(-1)
	d.Backend.Endpoint.connectionClosed(d.thread)
	d.Backend = nil
}

// useState is Exchange.useState for a TCP connection.
func (d *Dial) useState(current *View) {
	if current != d.view && current.Snapshot == d.view.Snapshot {
		d.view, d.tried = current, d.tried[:0]
	}
}

// A connection that is handed over counts in the load of its backend in both processes while it is between them, so
// that a drained backend does not look empty.

// BeginTransit counts a connection that this process has sent.
func (b *Backend) BeginTransit() { b.Load.Active.Add(1) }

// EndTransit ends the count of a connection that this process has received and cannot serve.
func (b *Backend) EndTransit() { b.end() }

// CountTransit adds n to the load of a backend, if the engine has it. It takes a lock, so loops must not call it.
func (en *Engine) CountTransit(id lb.BackendID, n int64) {
	en.Mu.Lock()
	defer en.Mu.Unlock()
	if l := en.Loads[id]; l != nil {
		l.Active.Add(n)
	}
}

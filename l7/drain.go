package l7

import (
	"math/rand/v2"
	"time"

	"github.com/cirque-lb/lb"
)

// idleGrace is how long a draining proxy keeps an idle connection at most. Closing it at
// once could cross a request of the client.
const idleGrace = 10 * time.Second

// mustClose reports whether the connections of this client close after their next response:
// because of a drain, or because memory is short.
func (t *thread) mustClose(c *client) bool {
	v := t.proxy.view.Load()
	return c.moved || t.draining || v.draining || v.listenerDrains(c.listener) || t.proxy.memory.level.Load() > memoryNormal
}

// listenerDrains reports whether a listener drains.
func (v *view) listenerDrains(listener string) bool {
	if len(v.drainingListeners) == 0 {
		return false
	}
	_, drains := v.drainingListeners[listener]
	return drains
}

// drainListeners drains the clients of listeners that are new in now, and closes the
// connections of those whose drain time is over.
func (p *Proxy) drainListeners(before, now map[string]bool) {
	toDrain, toClose := map[string]bool{}, map[string]bool{}
	for name, expired := range now {
		wasExpired, wasDraining := before[name]
		toDrain[name] = !wasDraining
		toClose[name] = expired && !wasExpired
	}
	if len(now) == 0 {
		return
	}
	p.onEachThread(func(t *thread) {
		t.clients.each(func(c clientConn) {
			switch name := c.clientInfo().listener; {
			case toClose[name]:
				c.forceClose()
			case toDrain[name]:
				c.drain()
			}
		})
	})
}

// drainMoved drains a connection of lb.State.Moved. A second drain would restart its timers.
func drainMoved(c clientConn) {
	if info := c.clientInfo(); !info.moved {
		info.moved = true
		c.drain()
	}
}

// drain accepts the connections in the accept queues, stops accepting and drains all
// clients.
func (t *thread) drain(half time.Duration) {
	t.draining, t.busyGrace, t.idleGrace = true, half, min(idleGrace, half)
	for fd, a := range t.listeners {
		a.ln.AcceptQueued()
		t.unlisten(fd)
	}
	for _, a := range t.h3.listeners {
		a.leave()
	}
	t.clients.each(clientConn.drain)
}

// randomIdleGrace returns a random part of idleGrace, so that clients do not all reconnect
// at the same time.
func (t *thread) randomIdleGrace() time.Duration {
	return t.idleGrace/2 + time.Duration(rand.Int64N(int64(t.idleGrace/2)+1))
}

// addActive and removeActive maintain the list of exchanges in progress.
func (t *thread) addActive(x *exchange) {
	x.activeIndex = len(t.active)
	t.active = append(t.active, x)
}

func (t *thread) removeActive(x *exchange) {
	last := len(t.active) - 1
	moved := t.active[last]
	t.active[x.activeIndex], moved.activeIndex = moved, x.activeIndex
	t.active[last] = nil
	t.active = t.active[:last]
}

// closeBackendRequests ends the attempts at backends that an operator disabled, or whose
// drain time is over.
func (t *thread) closeBackendRequests(disabled map[lb.BackendID]bool) {
	for i := len(t.active) - 1; i >= 0; i-- {
		if i >= len(t.active) {
			continue
		}
		x := t.active[i]
		if b := x.backend; b != nil && (x.upstream != nil || x.queueEntry.queue != nil) && disabled[b.id] {
			e := x.errorDisabled()
			if x.upstream != nil {
				x.upstream.abort()
			}
			x.upstreamFailed(e)
		}
	}
}

// errorDisabled returns the error of a request whose backend was disabled. The status is 503
// only if the backend did not get the request, because some clients repeat even a POST after
// a 503, such as Apache HttpClient 5.
func (x *exchange) errorDisabled() *Error {
	if x.upstream == nil || x.wait == waitConnection {
		return &Error{Status: 503, Reason: lb.NoHealthyBackend}
	}
	return &Error{Status: 502, Reason: lb.BackendDisabled, Sent: true}
}

// closeTCPProxies closes the TCP connections and tunnels to backends that were just
// disabled.
func (t *thread) closeTCPProxies(disabled map[lb.BackendID]bool) {
	if len(disabled) == 0 {
		return
	}
	t.clients.each(func(c clientConn) {
		if p, ok := c.(*tcpProxy); ok && p.backend != nil && disabled[p.backend.id] {
			p.forceClose()
		}
	})
}

// forceClose ends an exchange whose client connection is closed by force.
func (x *exchange) forceClose() {
	x.finish(&Error{Status: 503, Reason: x.thread.proxy.memory.closeReason(x.session.Request.Client.Addr())})
}

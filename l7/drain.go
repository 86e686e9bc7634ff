package l7

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

// idleGrace is how long a draining proxy keeps an idle connection at most. Closing it at
// once could cross a request of the client.
const idleGrace = 10 * time.Second

// mustClose reports whether the connections of this client close after their next response:
// because of a drain, or because memory is short.
func (t *serverThread) mustClose(c *client) bool {
	v := t.engine.view.Load()
	return c.moved || t.draining || v.draining || v.listenerDrains(c.listener) || t.engine.memory.level.Load() > memoryNormal
}

// drainListeners drains the clients of listeners that are new in now, and closes the
// connections of those whose drain time is over.
func (p *server) drainListeners(before, now map[string]bool) {
	toDrain, toClose := map[string]bool{}, map[string]bool{}
	for name, expired := range now {
		wasExpired, wasDraining := before[name]
		toDrain[name] = !wasDraining
		toClose[name] = expired && !wasExpired
	}
	if len(now) == 0 {
		return
	}
	p.onEachThread(func(t *serverThread) {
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
func (t *serverThread) drain(half time.Duration) {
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
func (t *serverThread) randomIdleGrace() time.Duration {
	return t.idleGrace/2 + time.Duration(rand.Int64N(int64(t.idleGrace/2)+1))
}

// Drain stops accepting connections and asks clients to close theirs. Done is closed when
// no connection is left, or at the deadline.
func (p *server) Drain(deadline time.Time) {
	if p.drainStarted.Swap(true) {
		return
	}

	p.mu.Lock()
	p.deadline = time.AfterFunc(time.Until(deadline), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.finishDrain()
	})
	p.mu.Unlock()
	half := max(0, time.Until(deadline)/2) // the deadline may have passed
	var left atomic.Int64
	left.Store(int64(len(p.threads)))
	p.onEachThread(func(t *serverThread) {
		t.drain(half)
		if left.Add(-1) > 0 {
			return
		}
		// Only now has every loop stopped accepting. Before, the process could end while
		// a loop accepts another connection.
		p.acceptStopped.Store(true)
		if p.connections.Load() == 0 {
			go p.finishAfterWrites()
		}
	})
}

// unsentCheckInterval is the interval at which a drain checks whether all data was sent.
const unsentCheckInterval = 20 * time.Millisecond

// finishAfterWrites ends a drain after the last connection. It waits for the end of the
// current iteration of every loop, which writes the last output, and until the kernel has
// sent that. If another process hands over a connection meanwhile, the drain continues
// until the end of that one.
func (p *server) finishAfterWrites() {
	p.mu.Lock()
	joined := p.handedOver
	p.mu.Unlock()
	if p.connections.Load() > 0 {
		return
	}
	var left atomic.Int64
	left.Store(int64(len(p.threads)))
	p.onEachThread(func(t *serverThread) {
		t.loop.Post(func() { // in the next iteration
			if left.Add(-1) == 0 {
				go p.finishAfterSends(joined)
			}
		})
	})
}

func (p *server) finishAfterSends(joined int) {
	for slices.ContainsFunc(p.threads, func(t *serverThread) bool { return t.loop.Flushing() > 0 }) {
		select {
		case <-time.After(unsentCheckInterval):
		case <-p.done: // the deadline has passed
			return
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.handedOver == joined {
		p.finishDrain()
	}
}

// finishDrain ends a drain. The caller holds mu.
func (p *server) finishDrain() {
	if !p.drainFinished {
		p.drainFinished = true
		p.deadline.Stop()
		close(p.done)
	}
}

// clientGone counts the end of a client connection.
func (p *server) clientGone() {
	if p.connections.Add(-1) == 0 && p.acceptStopped.Load() {
		go p.finishAfterWrites() // not on the loop, because it takes a lock
	}
}

// Done implements proxy.Proxy.Done.
func (p *server) Done() <-chan struct{} { return p.done }

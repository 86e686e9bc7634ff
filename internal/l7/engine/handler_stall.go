package engine

import (
	"fmt"

	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// While a side does not read, an exchange leaves the timeout to that side's connection. A bridge.Stream is no
// connection, so its owner applies the write timeout here.

// stallTimer finds a stream whose input nobody reads. That takes between one and two write timeouts.
type stallTimer struct {
	loop.Timer
	read int64 // Stream.BytesRead when the timer was set
}

// watch sets the timer if unread input may keep the exchange's own timeouts from expiring.
func (t *stallTimer) watch(x *Exchange, s *bridge.Stream, owner loop.Expirer) {
	if !t.Armed() && holdsUp(x, s) {
		t.read = s.BytesRead()
		x.Thread.Loop.Set(&t.Timer, x.WriteTimeout().After, owner)
	}
}

// check returns an error if nothing was read since the timer was set.
func (t *stallTimer) check(x *Exchange, s *bridge.Stream) error {
	if !holdsUp(x, s) || s.BytesRead() != t.read {
		return nil
	}
	timeout := x.WriteTimeout()
	return fmt.Errorf("in a handler: %w for %v (%s)", loop.ErrStalled, timeout.After, timeout.Key)
}

func holdsUp(x *Exchange, s *bridge.Stream) bool {
	return s.IsFull() || x.response.isTunnel() && s.Unread() > 0
}

// Expired ends a request whose handler has stopped reading. A handler that waits for a pool or for its client is
// excused, because those have their own timeouts.
func (c *handlerCall) Expired(*loop.Timer) {
	x := c.exchange
	waitsForPool := c.caller.waiting > 0 || c.caller.paused > 0
	onlyResponds := !c.isTunnel && (c.hasHead || x.responseH1.requestSent) // so the response's timeouts apply
	isExcused := waitsForPool || onlyResponds || c.isPaused || x.suspension != nil
	if err := c.stall.check(x, &c.Stream); err != nil && !isExcused {
		x.failAttempt(BackendError(err))
		return
	}
	c.stall.watch(x, &c.Stream, c)
}

// Expired ends a response that its handler has forgotten. As long as the client's request lasts, the handler may just be
// waiting for that client.
func (p *poolCall) Expired(*loop.Timer) {
	if err := p.stall.check(p.exchange, &p.stream); err != nil && p.from.exchange == nil {
		p.exchange.ClientGone(err)
		return
	}
	p.stall.watch(p.exchange, &p.stream, p)
}

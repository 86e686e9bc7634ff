package engine

import (
	"errors"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/l7"
)

// WriteTimeout returns how long the client or the backend may leave output unread.
func (x *Exchange) WriteTimeout() loop.Timeout {
	idle, tunnel := loop.DefaultWriteTimeout, loop.Timeout{Key: "timeout.tunnel", After: x.Timeout.Tunnel}
	if !x.Timeout.DefaultIdle && x.Timeout.Idle > 0 {
		idle.After = x.Timeout.Idle
	}
	switch {
	case x.response.isTunnel():
		return tunnel
	case x.Backend != nil && x.Backend.Pool.Config.Protocol == config.GRPC, x.handler != nil && x.allowsSilence():
		return idle.Longer(tunnel)
	}
	return idle
}

// descriptorsShortFor spans two checks of each stalled transfer.
const descriptorsShortFor = 10 * time.Second

// NoteFewDescriptors records that the worker is running out of file descriptors.
func (t *Thread) NoteFewDescriptors() {
	t.Engine.fewDescriptorsUntil.Store(int64(t.Loop.Now() + descriptorsShortFor))
}

// Shortage returns what the whole worker is short of, or nil.
func (t *Thread) Shortage() *loop.Shortage {
	switch {
	case t.Engine.Memory.Level.Load() > memlimit.Normal:
		return &loop.Shortage{Reason: lb.MemoryLimit, Limit: "limits.memory"}
	case int64(t.Loop.Now()) < t.Engine.fewDescriptorsUntil.Load():
		return &loop.Shortage{Reason: lb.NoDescriptors, Limit: "LimitNOFILE"}
	}
	return nil
}

// shortage also covers the limits on connections, which only the client's side knows.
func (x *Exchange) shortage() *loop.Shortage {
	if limits, ok := x.Downstream.(loop.WriteLimits); ok {
		return limits.Shortage()
	}
	return x.Thread.Shortage()
}

// The methods below implement loop.WriteLimits for backends.

func (c *ClientH1) Shortage() *loop.Shortage  { return c.Thread.Shortage() }
func (c *clientH2) Shortage() *loop.Shortage  { return c.thread.Shortage() }
func (r *RequestH2) Shortage() *loop.Shortage { return r.Client.Shortage() }

func (c *ClientH1) WriteTimeout() loop.Timeout {
	if c.exchange == nil {
		return c.lastTimeout
	}
	return c.exchange.WriteTimeout()
}

func (r *RequestH2) WriteTimeout() loop.Timeout {
	if r.exchange == nil {
		return r.lastTimeout
	}
	return r.exchange.WriteTimeout()
}

// WriteTimeout returns the longest timeout of the streams, so that one route cannot end the requests of another.
func (c *clientH2) WriteTimeout() loop.Timeout {
	longest := loop.DefaultWriteTimeout
	if c.conn != nil && !c.closed {
		c.conn.Each(func(s *h2.Stream) { longest = longest.Longer(s.Owner.(*RequestH2).WriteTimeout()) })
	}
	return longest
}

// ClientError describes a client's connection or stream that has ended with err.
func ClientError(err error) *l7.Error {
	e := &l7.Error{Status: 408, Source: l7.FromClient, Err: err}
	switch short, isShortage := errors.AsType[*loop.Shortage](err); {
	case isShortage:
		e.Reason = short.Reason
	case errors.Is(err, loop.ErrStalled):
		e.Reason = lb.ClientTimeout
	case errors.Is(err, loop.ErrSlow):
		e.Reason = lb.SlowClient
	default:
		e.Status, e.Reason = 499, lb.ClientAbort
	}
	return e
}

// BackendError describes a backend's connection that has ended with err.
func BackendError(err error) *l7.Error {
	e := &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: err}
	if loop.GaveUp(err) {
		e.Status, e.Reason = 504, lb.UpstreamTimeout
	}
	return e
}

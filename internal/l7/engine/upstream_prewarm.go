package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// prewarm opens idle connections to the available backends of pools with min_idle, so that requests need not wait for a
// connection. Idle HTTP/1 connections are shared, so one thread at a time opens the missing ones. An HTTP/2 connection
// belongs to its thread and serves many requests, so each thread keeps one.
func (t *Thread) prewarm() {
	v := t.Engine.View.Load()
	if v == nil || t.Draining {
		return
	}
	now := t.Loop.Now()
	t.prewarming = slices.DeleteFunc(t.prewarming, func(c *ClientH1) bool { return c.prewarmDone(now) })
	turn := int(now/SweepEvery)%len(t.Engine.Threads) == t.Index

	for _, p := range v.Pools {
		limits := &p.Config.Connections
		if limits.MinIdle == 0 {
			continue
		}
		for _, b := range v.PoolViews[p.Index].Backends {
			if p.Config.Protocol != config.HTTP1 {
				t.PrewarmH2(b.Endpoint, limits)
			} else if turn {
				t.prewarmH1(b.Endpoint, limits)
			}
		}
	}
}

func (t *Thread) prewarmH1(e *Endpoint, limits *config.PoolLimits) {
	for range int64(limits.MinIdle) - e.Idle.Load() - e.Prewarming.Load() {
		if e.atLimit(limits) || t.dialIdle(e, limits) != nil {
			return
		}
	}
}

// dialIdle opens a connection in advance, before any request needs it.
func (t *Thread) dialIdle(e *Endpoint, limits *config.PoolLimits) *l7.Error {
	c := &ClientH1{Thread: t, Endpoint: e, Limits: limits, OpenedAt: t.Loop.Now(), MaxAge: withJitter(limits.MaxAge)}
	if err := c.dial(); err != nil {
		return httpmsg.DialError(err)
	}
	e.Prewarming.Add(1)
	t.prewarming = append(t.prewarming, c)
	return nil
}

// prewarmDone reports whether the attempt to connect is over, successfully or not. It closes a connection that has
// reached connect_timeout.
func (c *ClientH1) prewarmDone(now time.Duration) bool {
	if c.State == clientConnecting && now-c.OpenedAt > c.Limits.ConnectTimeout {
		c.Endpoint.Reachability.prewarmFailures.Add(1)
		c.Endpoint.Prewarming.Add(-1)
		c.Close()
	}
	return c.State != clientConnecting
}

// PrewarmH2 opens an HTTP/2 connection to e, unless the thread has one.
func (t *Thread) PrewarmH2(e *Endpoint, limits *config.PoolLimits) {
	if g := t.H2.groups[e]; g == nil || len(g.conns) == 0 {
		_, _ = t.connectionH2(nil, e, limits, "") // ignore errors; the next sweep or request tries again
	}
}

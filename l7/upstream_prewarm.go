package l7

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb/config"
)

// prewarm opens idle connections to the available backends of pools with min_idle, so
// that requests need not wait for them. Idle HTTP/1 connections are shared, so one thread
// at a time opens the missing ones. An HTTP/2 connection belongs to its thread and serves
// many requests, so each thread keeps one.
func (t *thread) prewarm() {
	v := t.engine.view.Load()
	if v == nil || t.draining {
		return
	}
	now := t.loop.Now()
	t.prewarming = slices.DeleteFunc(t.prewarming, func(c *clientH1) bool { return c.prewarmDone(now) })
	turn := int(now/sweepEvery)%len(t.engine.threads) == t.index

	for _, p := range v.pools {
		limits := &p.Config.Connections
		if limits.MinIdle == 0 {
			continue
		}
		for _, b := range v.poolViews[p.index].backends {
			if p.Config.Protocol != config.HTTP1 {
				t.prewarmH2(b.endpoint, limits)
			} else if turn {
				t.prewarmH1(b.endpoint, limits)
			}
		}
	}
}

func (t *thread) prewarmH1(e *endpoint, limits *config.PoolLimits) {
	for range int64(limits.MinIdle) - e.idle.Load() - e.prewarming.Load() {
		if e.atLimit(limits) || t.dialIdle(e, limits) != nil {
			return
		}
	}
}

// dialIdle opens a connection for which no request waits.
func (t *thread) dialIdle(e *endpoint, limits *config.PoolLimits) *Error {
	c := &clientH1{thread: t, endpoint: e, limits: limits, openedAt: t.loop.Now(), maxAge: withJitter(limits.MaxAge)}
	if err := c.dial(); err != nil {
		return dialError(err)
	}
	e.prewarming.Add(1)
	t.prewarming = append(t.prewarming, c)
	return nil
}

// prewarmDone reports whether the connection is open or has failed. It closes one that
// has reached connect_timeout.
func (c *clientH1) prewarmDone(now time.Duration) bool {
	if c.state == clientConnecting && now-c.openedAt > c.limits.ConnectTimeout {
		c.endpoint.reachability.prewarmFailures.Add(1)
		c.endpoint.prewarming.Add(-1)
		c.close()
	}
	return c.state != clientConnecting
}

func (t *thread) prewarmH2(e *endpoint, limits *config.PoolLimits) {
	if g := t.h2.groups[e]; g == nil || len(g.conns) == 0 {
		_, _ = t.connectionH2(e, limits) // the next sweep or request tries again
	}
}

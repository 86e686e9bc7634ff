package engine

import (
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
)

// It makes sense for a request to wait for a connection that is serving another request. It makes no sense to wait for
// a connection that a client keeps for hours: a tunnel, a TCP connection, a stream, or an idle bound connection. So by
// default, connections.per_backend ignores long-lived connections. The per-client limits bound them instead.

// atLimit reports whether e has reached connections.per_backend.
func (e *Endpoint) atLimit(limits *config.PoolLimits) bool {
	open, limit := e.Open.Load(), int64(limits.PerBackend)
	if limits.DefaultPerBackend {
		return open >= limit && open-e.LongLived.Load() >= limit
	}
	return open >= limit || !e.permits.Load().HasRoom(limits.PerBackend)
}

// noteLongLived marks the connection as long-lived if it carries a tunnel or a stream. By default, that exempts it from
// connections.per_backend.
//
// An HTTP/2 or HTTP/3 client could abuse this by opening many streams over a single connection. So such a client gets
// at most limits.per_client exemptions. Its further backend connections count as ordinary ones.
func (c *ClientH1) noteLongLived() {
	x := c.exchange
	if c.longLived || c.State != clientTunnel && (c.State != clientBody || !x.isStream()) {
		return
	}
	if addr := x.Session.Request.Client.Addr(); x.Session.Request.Version >= l7.HTTP20 && addr.IsValid() {
		counts := c.Thread.Engine.ClientCounts
		var ok bool
		c.share, ok = counts.Table().Acquire(^counts.KeyOfAddress(x.View.ClientNetwork(addr)), x.View.ClientLimit(addr))
		if !ok {
			return
		}
	}
	c.beginLongLived()
}

func (c *ClientH1) beginLongLived() {
	c.longLived = true
	c.Endpoint.LongLived.Add(1)
	c.Endpoint.wakeQueue(c.Thread)
}

// endLongLived counts the connection as an ordinary one again.
func (c *ClientH1) endLongLived() {
	if c.longLived {
		c.longLived = false
		c.Endpoint.LongLived.Add(-1)
		c.Thread.Engine.Limits.Release(c.share)
		c.share = 0
	}
}

package engine

import (
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
	"github.com/cirque-lb/lb/l7/internal/tlsconn"
)

// This file handles a ClientH1 between two requests, when any thread may take it from the
// pool.

// Watched implements loop.Watcher: an idle connection was closed, or received unexpected
// bytes. Another thread may have taken it in the meantime.
func (c *ClientH1) Watched() {
	if c.Endpoint.IdleByThread[c.Thread.Index].Remove(&c.Endpoint.Idle, func(other *ClientH1) bool { return other == c }) == nil {
		return
	}
	if c.Endpoint.secure != nil {
		c.unwatch() // read it first: it may only be a session ticket
		c.returnToPool()
		return
	}
	c.Thread.Counts.Stale.Add(1)
	c.Endpoint.idleTimeout.Observe(c.Thread.Loop.Now() - c.idleSince)
	c.Close()
}

// startTLS begins the TLS handshake with the backend.
func (c *ClientH1) startTLS() {
	c.Transport = c.Endpoint.secure.start(c.Thread, &c.Conn, c, func(err error) {
		x := c.x
		if err != nil {
			c.detach()
			c.Close()
			if x == nil {
				c.Endpoint.Reachability.PrewarmFailures.Add(1)
				c.Endpoint.Prewarming.Add(-1)
				return
			}
			x.UpstreamFailed(httpmsg.TLSError(err))
			return
		}
		c.finishConnect(x)
	})
}

// watchIdle stops reading from an idle connection. The loop only reports events, because
// another thread may take the connection.
func (c *ClientH1) watchIdle() {
	c.Conn.SetUser(c)
	c.Conn.Watch(true)
}

// unwatch resumes reading.
func (c *ClientH1) unwatch() {
	c.Conn.Watch(false)
	if secure, ok := c.Transport.(*tlsconn.Conn); ok {
		c.Conn.SetUser(secure)
	}
}

// returnToPool makes the connection available to all threads. A TLS connection first has to
// process the records that it has received.
func (c *ClientH1) returnToPool() {
	if c.Endpoint.secure != nil {
		c.idleAfterTLS = true
		return
	}
	c.Endpoint.AddIdle(c, c.Limits)
}

// TransportIdle implements the idleUser of package tlsconn.
func (c *ClientH1) TransportIdle() {
	if c.idleAfterTLS && c.State == ClientIdle {
		c.idleAfterTLS = false
		c.Endpoint.AddIdle(c, c.Limits)
	}
}

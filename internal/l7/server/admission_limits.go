package server

import (
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/quota"
)

// On a tcp or tls listener, the filter rate_limit counts connections. A connection that moves to another process gives up
// its permits, and gets new ones there whatever the limit, as a request does.

// filterPermit counts a connection against one filter's limit. A client's permits form a list, so that a Client without
// any stays small.
type filterPermit struct {
	use  quota.Use
	next *filterPermit
}

// limitConnection counts a new connection against a filter's limits, or returns the reason to reject it.
func (t *Thread) limitConnection(c *Client, f *engine.Filter) error {
	use, err := f.Connections.Admit(t.Engine.View.Load().ClientNetwork(c.addr), t.Loop.Time())
	c.hold(use)
	if err != nil && f.Connections.IsDryRun() {
		t.Tally.Event("lbd_filter_events_total", "filter", f.Name, "event", "would_reject")
		return nil
	}
	return err
}

// countMoved counts a connection from another process against the limits of its listener.
func (t *Thread) countMoved(c *Client, v *engine.View) {
	l := v.Listeners[c.Listener]
	if l == nil || l.Common == nil {
		return
	}
	filters := l.Common.Unrouted.Chain.Filters
	for i := range filters {
		if f := &filters[i]; limitsConnections(l, f) && c.meetsCondition(f) {
			c.hold(f.Connections.Count(v.ClientNetwork(c.addr)))
		}
	}
}

// limitsConnections reports whether a filter of l counts connections. On a listener with routes it counts only requests.
func limitsConnections(l *engine.Listener, f *engine.Filter) bool {
	return f.Connections != nil && !l.Config.Protocol.HasRoutes()
}

func (c *Client) hold(use quota.Use) {
	if use != 0 {
		c.permits = &filterPermit{use, c.permits}
	}
}

func (c *Client) releasePermits() {
	for ; c.permits != nil; c.permits = c.permits.next {
		c.Server.counts.table.Release(c.permits.use)
	}
}

package server

import (
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/fairshare"
	"github.com/cirque-lb/lb/l7/internal/handover"
	"github.com/cirque-lb/lb/l7/internal/quota"
)

// connectionCounts has the numbers of open client connections on this node. All workers share them,
// so limits.connections, the limit of a listener and limits.per_client apply to the node.
type connectionCounts struct {
	table   *quota.Table
	names   *quota.Counts // of all connections, by "", and of each listener, by its name
	clients *quota.Counts
	total   uint64 // key of all connections
}

func newConnectionCounts(t *quota.Table, clients *quota.Counts) connectionCounts {
	c := connectionCounts{table: t, names: t.Counts("connections", nil), clients: clients}
	c.total = c.names.Key("")
	return c
}

// connectionUses is a connection in these counts.
type connectionUses struct{ Total, Listener, Client quota.Use }

// connectionLimits are the limits for a new connection; 0: none.
type connectionLimits struct {
	total, listener, client int

	// ofNode: the connection counts only in its listener, so that clients cannot lock out other nodes.
	ofNode bool
}

// acquire counts a new connection, or returns the limit that rejects it.
func (c *connectionCounts) acquire(listener uint64, client netip.Addr, limits connectionLimits) (u connectionUses, reason lb.Reason) {
	var ok bool
	if !limits.ofNode {
		if u.Total, ok = c.table.Acquire(c.total, limits.total); !ok {
			return u, lb.ConnectionLimit
		}
	}
	if u.Listener, ok = c.table.Acquire(listener, limits.listener); !ok {
		c.release(u)
		return u, lb.ConnectionLimit
	}
	if u.Client, ok = c.acquireClient(client, limits.client); !ok {
		c.release(u)
		return u, lb.ClientLimit
	}
	return u, ""
}

// acquireClient counts a connection of a client. One without an address has no limit.
func (c *connectionCounts) acquireClient(client netip.Addr, limit int) (quota.Use, bool) {
	if !client.IsValid() {
		return 0, true
	}
	return c.table.Acquire(c.clientKey(client), limit)
}

func (c *connectionCounts) clientKey(a netip.Addr) uint64 {
	return c.clients.KeyOfAddress(fairshare.Network(a))
}

func (c *connectionCounts) release(u connectionUses) {
	c.table.Release(u.Client)
	c.table.Release(u.Listener)
	c.table.Release(u.Total)
}

// memoryID differs for each memory, because the keys do.
func (c *connectionCounts) memoryID() uint64 { return c.names.Key("\x00memory") }

func (c *connectionCounts) moving(u connectionUses) handover.Counted {
	return handover.Counted{Total: u.Total, Listener: u.Listener, Client: u.Client, Process: c.table.Process(), Memory: c.memoryID()}
}

// takeOver counts a connection that another process handed over, without a limit.
func (c *connectionCounts) takeOver(m handover.Counted, listener uint64, client netip.Addr) (u connectionUses) {
	if m.Memory != c.memoryID() { // the other process belongs to an older version
		m = handover.Counted{Process: -1}
	}
	u.Total = c.table.TakeOver(c.total, m.Total, m.Process)
	u.Listener = c.table.TakeOver(listener, m.Listener, m.Process)
	if client.IsValid() {
		u.Client = c.table.TakeOver(c.clientKey(client), m.Client, m.Process)
	}
	return u
}

package server

import (
	"context"
	"math"
	"net/netip"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
)

// This file enforces the limits on connections and memory. New clients are rejected above limits.connections, a
// listener's connection limit or limits.per_client. They are also rejected when the only free file descriptors are
// those reserved for backends. A request gets a 503 if no descriptor is left for its backend connection. When memory
// use approaches limits.memory, the proxy first ends keep-alive, and then rejects requests from the clients that use
// the most memory.

// admit counts a new client, or returns the reason to reject it.
func (a *acceptor) admit(v *engine.View, l *engine.Listener, fd int, peer netip.AddrPort) (connectionUses, lb.Reason) {
	p := a.thread.Server
	limits := &v.Config.Limits
	if !l.ForNodes() {
		if p.Bans.Contains(peer.Addr()) {
			return connectionUses{}, lb.SourceBlocked
		}
		if reason := p.protection.Load().rejectsConnection(peer.Addr()); reason != "" {
			return connectionUses{}, reason
		}
	}
	if isNear(fd, int(p.BackendDescriptor.Load())) {
		a.thread.NoteFewDescriptors()
	}
	switch {
	case v.ListenerDrains(a.listener):
		return connectionUses{}, lb.Draining
	case p.Memory.Level.Load() >= memlimit.Exceeded && p.Memory.Rejects(soleClient(v, l, peer.Addr())):
		return connectionUses{}, lb.MemoryLimit
	case int64(fd) >= p.BackendDescriptor.Load():
		return connectionUses{}, lb.NoDescriptors
	}
	allowed := connectionLimits{limits.Connections, l.Config.Connections, v.ClientLimit(peer.Addr()), l.ForNodes()}
	if l.ForNodes() || expectsProxyHeader(l, peer.Addr()) {
		allowed.client = 0 // no per-client limit here: the peer carries many clients, which are counted separately
	}
	uses, reason := p.counts.acquire(a.key, v.ClientNetwork(peer.Addr()), allowed)
	if reason != "" {
		return uses, reason
	}
	p.Connections.Add(1)
	a.openCount.Add(1)
	return uses, ""
}

// The last file descriptors are reserved for connections to backends, because a client
// cannot be served without a backend.
const (
	reservedShare = 8 // one descriptor in 8 is reserved
	minReserved   = 8
	maxReserved   = 512
)

// BackendDescriptor returns the lowest descriptor number that is reserved for backends. The kernel always assigns the
// lowest free number. So if a client gets a reserved number, all descriptors for clients are in use.
func BackendDescriptor() int64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil || limit.Cur > math.MaxInt32 {
		return math.MaxInt32
	}
	n := int64(limit.Cur)
	return n - min(max(n/reservedShare, minReserved), maxReserved)
}

// rejectConnection closes a connection that exceeds a limit. A plain HTTP client first gets a 503, if the response can
// be sent without blocking.
func (t *Thread) rejectConnection(fd int, l *engine.Listener, name string, peer netip.AddrPort, reason lb.Reason) {
	if reason == lb.SourceBlocked || reason == lb.SourceLimited {
		t.resetConnection(fd, name, reason)
		return
	}
	entry := telemetry.Record{Start: t.Loop.Time(), Client: peer, Listener: name, Reason: reason}
	if l.Config.Protocol == config.ListenHTTP {
		entry.Status, entry.Generated = 503, true
		// Discard the request. Closing with unread input would send an RST, and the client could lose the response.
		_, _ = unix.Read(fd, t.Loop.Input()[:16<<10])
		_, _ = unix.Write(fd, rejection(reason))
	}
	unix.Close(fd)
	t.countRejected(name, reason)
	t.RecordConnection(&entry)
}

// countRejected counts a client connection that the proxy has rejected.
func (t *Thread) countRejected(listener string, reason lb.Reason) {
	t.Tally.Event(stats.MetricRejectedConnections, "listener", listener, "reason", string(reason))
}

// rejection returns a complete 503 response.
func rejection(reason lb.Reason) []byte {
	text := "503 " + h1.Reason(503) + ": " + string(reason) + "\n"
	return []byte("HTTP/1.1 503 " + h1.Reason(503) + "\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: " +
		strconv.Itoa(len(text)) +
		"\r\nRetry-After: 1\r\nConnection: close\r\n\r\n" + text)
}

// WatchMemory updates the memory level until ctx ends.
func (srv *Server) WatchMemory(ctx context.Context) {
	m := &srv.Memory
	m.Init()
	for pause := srv.NewPacer(); pause.Wait(ctx, memlimit.Interval, m.Level.Load() > memlimit.Normal); {
		srv.shareMemory(ctx)
		srv.logMemoryPressure()

		m.FreeUnused(m.Used.Load())
	}
}

// SetMemoryLevel sets the memory pressure level, and starts the measures that the new level calls for.
func (srv *Server) SetMemoryLevel(level int32) {
	m := &srv.Memory
	previous := m.Level.Swap(level)
	if previous == level {
		return
	}
	if level > memlimit.Normal && time.Since(m.LastWarning) > time.Minute {
		m.LastWarning = time.Now()
		srv.Log.Warn("memory pressure", "used", m.Used.Load(), "limit", m.Limit.Load(), "rejecting", level == memlimit.Exceeded)
	}
	if level == memlimit.Exceeded {
		srv.OnEachThread(func(t *Thread) { t.RejectQueued() })
	}
	if previous == memlimit.Normal {
		srv.OnEachThread(func(t *Thread) { t.Clients.Each(ClientConn.Drain) })
	}
}

// logMemoryPressure logs, at most once a minute, how many connections were closed because their clients did not read
// while kernel memory was short.
func (srv *Server) logMemoryPressure() {
	m := &srv.Memory
	var closed uint64
	for _, t := range srv.Threads {
		closed += t.Loop.PressureClosed()
	}
	if closed > m.PressureClosed && time.Since(m.LastPressureWarning) > time.Minute {
		m.LastPressureWarning = time.Now()
		srv.Log.Warn("kernel TCP memory is short: closing connections of clients that do not read", "clients", closed-m.PressureClosed)
		m.PressureClosed = closed
	}
}

// SetMemoryLimit applies limits.memory.
func (srv *Server) SetMemoryLimit(c *config.Config) {
	limit := int64(c.Limits.Memory)
	if limit == 0 {
		limit = memlimit.OfHost() / 100 * 70 / int64(max(1, c.Workers.Processes))
	}
	srv.Unread.SetLimit(limit / 4)
	srv.Memory.Limit.Store(limit)
}

// connectionCounts counts the open client connections on this node. All workers share the counts, so
// limits.connections, each listener's limit and limits.per_client apply to the whole node.
type connectionCounts struct {
	table *quota.Table
	// names turns a listener's name into the key under which that listener's connections are counted.
	names   *quota.Counts
	clients *quota.Counts
	total   uint64 // the key that counts all connections
}

func newConnectionCounts(t *quota.Table, clients *quota.Counts) connectionCounts {
	c := connectionCounts{table: t, names: t.Counts("connections", nil), clients: clients}
	c.total = c.names.Key("")
	return c
}

// connectionUses records where one connection is counted in connectionCounts, so that the counts can be released.
type connectionUses struct{ total, listener, client quota.Use }

// connectionLimits holds the limits for a new connection. 0 means no limit.
type connectionLimits struct {
	total, listener, client int

	// fromNode is set for a connection from another node. Such a connection counts only against its listener's limit,
	// so that clients cannot lock out other nodes.
	fromNode bool
}

// acquire counts a new connection, or returns the limit that rejects it.
func (c *connectionCounts) acquire(listener uint64, client netip.Addr, limits connectionLimits) (u connectionUses, reason lb.Reason) {
	var ok bool
	if !limits.fromNode {
		u.total, ok = c.table.Acquire(c.total, limits.total)
		if !ok {
			return u, lb.ConnectionLimit
		}
	}
	u.listener, ok = c.table.Acquire(listener, limits.listener)
	if !ok {
		c.release(u)
		return u, lb.ConnectionLimit
	}
	u.client, ok = c.acquireClient(client, limits.client)
	if !ok {
		c.release(u)
		return u, lb.ClientLimit
	}
	return u, ""
}

// acquireClient counts a connection against its client's limit. The client address must come from View.ClientNetwork. A
// client without an address has no limit.
func (c *connectionCounts) acquireClient(client netip.Addr, limit int) (quota.Use, bool) {
	if !client.IsValid() {
		return 0, true
	}
	return c.table.Acquire(c.clients.KeyOfAddress(client), limit)
}

func (c *connectionCounts) release(u connectionUses) {
	c.table.Release(u.client)
	c.table.Release(u.listener)
	c.table.Release(u.total)
}

// memoryID identifies the shared memory that holds the counts. Each shared memory maps the same string to a different
// key. So the key for an arbitrary constant string can serve as the ID.
func (c *connectionCounts) memoryID() uint64 { return c.names.Key("\x00memory") }

func (c *connectionCounts) moving(u connectionUses) handover.Counted {
	return handover.Counted{Total: u.total, Listener: u.listener, Client: u.client, Process: c.table.Process(), Memory: c.memoryID()}
}

// takeOver counts a connection that another process handed over. No limit applies.
func (c *connectionCounts) takeOver(m handover.Counted, listener uint64, client netip.Addr) (u connectionUses) {
	if m.Memory != c.memoryID() { // the other process counted the connection in a different shared memory
		m = handover.Counted{Process: -1}
	}
	u.total = c.table.TakeOver(c.total, m.Total, m.Process)
	u.listener = c.table.TakeOver(listener, m.Listener, m.Process)
	if client.IsValid() {
		u.client = c.table.TakeOver(c.clients.KeyOfAddress(client), m.Client, m.Process)
	}
	return u
}

// expectsProxyHeader reports whether a connection from this address begins with a PROXY header. The answer depends only
// on the configured networks. If the proxy detected the header instead, any client could forge its address.
func expectsProxyHeader(l *engine.Listener, from netip.Addr) bool {
	return l.ProxySenders.Contains(from)
}

// soleClient returns the peer's address, or an invalid address if the peer carries traffic for many clients.
func soleClient(v *engine.View, l *engine.Listener, peer netip.Addr) netip.Addr {
	if l.ForNodes() || expectsProxyHeader(l, peer) || v.Trusts(peer) {
		return netip.Addr{}
	}
	return peer
}

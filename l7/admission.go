package l7

import (
	"context"
	"math"
	"net/netip"
	"runtime/debug"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/h1"
)

// This file enforces the limits on connections and memory. New clients are rejected above
// limits.connections, the connection limit of a listener and limits.per_client, and when
// only the file descriptors reserved for backends are left. Without a descriptor for a
// backend connection a request gets a 503. When memory use approaches limits.memory, the
// proxy first ends keep-alive, then rejects the requests of the largest clients.

// admit counts a new client, or returns the reason to reject it.
func (a *acceptor) admit(v *view, l *listener, fd int, peer netip.AddrPort) (connectionUses, lb.Reason) {
	p := a.thread.server
	limits := &v.config.Limits
	switch {
	case v.listenerDrains(a.listener):
		return connectionUses{}, lb.Draining
	case p.memory.level.Load() >= memoryExceeded && p.memory.rejects(v.soleClient(l, peer.Addr())):
		return connectionUses{}, lb.MemoryLimit
	case int64(fd) >= p.backendDescriptor.Load():
		return connectionUses{}, lb.NoDescriptors
	}
	allowed := connectionLimits{limits.Connections, l.config.Connections, v.clientLimit(peer.Addr()), l.forNodes()}
	if l.forNodes() || l.expectsProxyHeader(peer.Addr()) {
		allowed.client = 0 // each client behind the proxy counts separately
	}
	uses, reason := p.counts.acquire(a.key, peer.Addr(), allowed)
	if reason != "" {
		return uses, reason
	}
	p.connections.Add(1)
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

// backendDescriptor returns the lowest descriptor number that is reserved. The kernel
// assigns the lowest free number. So if a client gets this one or a higher one, all
// descriptors for clients are in use.
func backendDescriptor() int64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil || limit.Cur > math.MaxInt32 {
		return math.MaxInt32
	}
	n := int64(limit.Cur)
	return n - min(max(n/reservedShare, minReserved), maxReserved)
}

// rejectConnection closes a connection that exceeds a limit. A plain HTTP client gets a 503
// if that needs no waiting.
func (t *serverThread) rejectConnection(fd int, l *listener, name string, peer netip.AddrPort, reason lb.Reason) {
	entry := outcome{start: t.loop.Time(), client: peer, listener: name, reason: reason}
	if l.config.Protocol == config.ListenHTTP {
		entry.status, entry.generated = 503, true
		_, _ = unix.Read(fd, t.loop.Input()[:16<<10]) // a close with unread bytes would send a RST, and the client could lose the response
		_, _ = unix.Write(fd, rejection(reason))
	}
	unix.Close(fd)
	t.countRejected(name, reason)
	t.writeOutcome(&entry)
}

// countRejected counts a client connection that was accepted from the kernel and closed.
func (t *serverThread) countRejected(listener string, reason lb.Reason) {
	t.tally.event("lbd_rejected_connections_total", "listener", listener, "reason", string(reason))
}

// rejection returns a complete 503 response.
func rejection(reason lb.Reason) []byte {
	text := "503 " + h1.Reason(503) + ": " + string(reason) + "\n"
	return []byte("HTTP/1.1 503 " + h1.Reason(503) + "\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: " + strconv.Itoa(len(text)) +
		"\r\nRetry-After: 1\r\nConnection: close\r\n\r\n" + text)
}

// watchMemory updates the memory level until ctx ends.
func (p *server) watchMemory(ctx context.Context) {
	m := &p.memory
	m.init()
	tick := time.NewTicker(memoryInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		p.shareMemory(ctx)
		p.logMemoryPressure()
		collector.adjust()
		m.freeUnused(m.used.Load())
	}
}

// setMemoryLevel applies a level.
func (p *server) setMemoryLevel(level int32) {
	m := &p.memory
	previous := m.level.Swap(level)
	if previous == level {
		return
	}
	if level > memoryNormal && time.Since(m.lastWarning) > time.Minute {
		m.lastWarning = time.Now()
		p.log.Warn("memory pressure", "used", m.used.Load(), "limit", m.limit.Load(), "rejecting", level == memoryExceeded)
	}
	if level == memoryExceeded {
		p.onEachThread(func(t *serverThread) { t.rejectQueued() })
	}
	if previous == memoryNormal {
		p.onEachThread(func(t *serverThread) { t.clients.each(clientConn.drain) })
	}
}

// logMemoryPressure logs that connections of clients that do not read were closed.
func (p *server) logMemoryPressure() {
	m := &p.memory
	var closed uint64
	for _, t := range p.threads {
		closed += t.loop.PressureClosed()
	}
	if closed > m.pressureClosed && time.Since(m.lastPressureWarning) > time.Minute {
		m.lastPressureWarning = time.Now()
		p.log.Warn("kernel TCP memory is short: closing connections of clients that do not read", "clients", closed-m.pressureClosed)
		m.pressureClosed = closed
	}
}

// setMemoryLimit applies limits.memory. The garbage collector works harder before requests
// are rejected.
func (p *server) setMemoryLimit(c *config.Config) {
	limit := int64(c.Limits.Memory)
	if limit == 0 {
		limit = hostMemory() / 100 * 70 / int64(max(1, c.Workers.Processes))
	}
	p.unread.SetLimit(limit / 4)
	if p.memory.limit.Swap(limit) != limit {
		debug.SetMemoryLimit(limit / 100 * 80)
	}
}

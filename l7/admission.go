package l7

import (
	"context"
	"errors"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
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
	p := a.thread.proxy
	limits := &v.config.Limits
	switch {
	case v.listenerDrains(a.listener):
		return connectionUses{}, lb.Draining
	case p.memory.level.Load() >= memoryExceeded && p.memory.rejects(v.soleClient(l, peer.Addr())):
		return connectionUses{}, lb.MemoryLimit
	case int64(fd) >= p.backendDescriptor.Load():
		return connectionUses{}, lb.NoDescriptors
	}
	allowed := connectionLimits{limits.Connections, l.config.Connections, v.clientLimit(peer.Addr()), l.forNodes}
	if l.forNodes || l.expectsProxyHeader(peer.Addr()) {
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

// soleClient returns the address of a peer, or the invalid one if the peer carries many clients.
func (v *view) soleClient(l *listener, peer netip.Addr) netip.Addr {
	if l.forNodes || l.expectsProxyHeader(peer) || v.trusts(peer) {
		return netip.Addr{}
	}
	return peer
}

// clientLimit returns how many connections an address may have; 0: no limit. Trusted
// proxies have none, because they carry the connections of many clients.
func (v *view) clientLimit(a netip.Addr) int {
	if v.trusts(a) {
		return 0
	}
	return v.config.Limits.PerClient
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
func (t *thread) rejectConnection(fd int, l *listener, name string, peer netip.AddrPort, reason lb.Reason) {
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
func (t *thread) countRejected(listener string, reason lb.Reason) {
	t.tally.event("lbd_rejected_connections_total", "listener", listener, "reason", string(reason))
}

// rejection returns a complete 503 response.
func rejection(reason lb.Reason) []byte {
	text := "503 " + h1.Reason(503) + ": " + string(reason) + "\n"
	return []byte("HTTP/1.1 503 " + h1.Reason(503) + "\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: " + strconv.Itoa(len(text)) +
		"\r\nRetry-After: 1\r\nConnection: close\r\n\r\n" + text)
}

// dialError returns the error of a failed dial. If the proxy has no descriptors or memory
// left, the backend is not at fault, and another backend would not help.
func dialError(err error) *Error {
	for _, shortage := range []error{unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM} {
		if errors.Is(err, shortage) {
			return &Error{Status: 503, Reason: lb.NoDescriptors, Err: err}
		}
	}
	return &Error{Status: 502, Source: FromUpstream, Reason: lb.ConnectFailed, Err: err, Failure: FailedConnect}
}

// freeDescriptor closes an idle connection to any backend, and reports whether there was
// one.
func (t *thread) freeDescriptor() bool {
	for _, e := range *t.proxy.endpointList.Load() {
		if e.idle.Load() > 0 && e.evict(t) {
			return true
		}
	}
	return false
}

// Memory levels.
const (
	memoryNormal   int32 = iota
	memoryHigh           // connections close after their next response, and idle ones soon
	memoryExceeded       // requests and connections are rejected, see memoryShares
)

const (
	memoryInterval = 250 * time.Millisecond
	// minFreeInterval is the minimum time between two calls of debug.FreeOSMemory. It
	// doubles, up to maxFreeInterval, after each call that freed less than a quarter of a
	// heap above largeHeap.
	minFreeInterval   = 10 * time.Second
	maxFreeInterval   = 10 * time.Minute
	largeHeap         = 64 << 20
	minFreeable       = 8 << 20 // memory use below which the call is not worth its time
	defaultHostMemory = 1 << 30 // used if the memory of the host cannot be read
)

// memoryWatcher compares the memory use of the process with its limit.
type memoryWatcher struct {
	level  atomic.Int32
	used   atomic.Int64
	limit  atomic.Int64
	shares atomic.Pointer[memoryShares] // nil below memoryExceeded

	samples       []metrics.Sample // the fields from here on belong to the watcher's goroutine
	gcCycles      uint64           // garbage collections so far
	lastGC        time.Time        // when a new collection was first seen
	lastFree      time.Time
	lastFreeCycle uint64 // gcCycles at that time
	freeInterval  time.Duration
	usedAfterFree int64 // bytes in use after the last call of debug.FreeOSMemory
	lastWarning   time.Time

	pressureClosed      uint64 // connections closed so far because kernel TCP memory was short
	lastPressureWarning time.Time
}

// Indices of memoryWatcher.samples.
const (
	memoryTotal = iota
	memoryReleased
	memoryCycles
)

// watchMemory updates the memory level until ctx ends.
func (p *Proxy) watchMemory(ctx context.Context) {
	m := &p.memory
	m.samples = []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}, {Name: "/gc/cycles/total:gc-cycles"}}
	m.freeInterval = minFreeInterval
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

// read returns the memory in use, in bytes, and notes whether the garbage collector ran.
func (m *memoryWatcher) read() int64 {
	metrics.Read(m.samples)
	used := int64(m.samples[memoryTotal].Value.Uint64() - m.samples[memoryReleased].Value.Uint64())
	if cycles := m.samples[memoryCycles].Value.Uint64(); cycles != m.gcCycles {
		m.gcCycles, m.lastGC = cycles, time.Now()
	}
	m.used.Store(used)
	return used
}

// memoryLevel computes the next level. Each level ends at a lower memory use than it begins
// at, so that small changes do not switch it on and off.
func memoryLevel(now int32, used, limit int64) int32 {
	share := func(percent int64) int64 { return limit / 100 * percent }
	switch {
	case limit <= 0:
		return memoryNormal
	case used >= limit, now == memoryExceeded && used >= share(92):
		return memoryExceeded
	case used >= share(85), now >= memoryHigh && used >= share(78):
		return memoryHigh
	}
	return memoryNormal
}

// freeUnused collects garbage and returns unused memory to the system, if freeDue.
func (m *memoryWatcher) freeUnused(used int64) {
	if !m.freeDue(used, time.Now()) {
		return
	}
	m.free()
	if m.usedAfterFree > used/4*3 && used > largeHeap {
		m.freeInterval = min(2*m.freeInterval, maxFreeInterval)
	}
}

func (m *memoryWatcher) free() {
	debug.FreeOSMemory()
	m.usedAfterFree = m.read()
	m.lastFree, m.lastFreeCycle = time.Now(), m.gcCycles
}

// freeDue reports whether freeUnused should return unused memory to the system: memory is
// short, or the garbage collector has run since the last time, but not in the last seconds.
// After a burst of requests it may not run again for minutes. If memory use grows by a
// quarter, freeInterval starts again at its minimum.
func (m *memoryWatcher) freeDue(used int64, now time.Time) bool {
	if used > m.usedAfterFree+m.usedAfterFree/4+minFreeable/2 {
		m.freeInterval = minFreeInterval
	}
	switch {
	case used < minFreeable, now.Sub(m.lastFree) < m.freeInterval:
		return false
	case m.level.Load() > memoryNormal:
		return true
	}
	return m.gcCycles != m.lastFreeCycle && now.Sub(m.lastGC) >= minFreeInterval/2
}

// setMemoryLevel applies a level.
func (p *Proxy) setMemoryLevel(level int32) {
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
		p.onEachThread((*thread).rejectQueued)
	}
	if previous == memoryNormal {
		p.onEachThread(func(t *thread) { t.clients.each(clientConn.drain) })
	}
}

// rejectQueued rejects the requests of large clients that buffer part of their body while they
// wait for a backend.
func (t *thread) rejectQueued() {
	t.eachQueued(func(p *queueEntry) {
		if x, ok := p.waiter.(*exchange); ok && len(x.requestBuffer) > 0 && t.proxy.memory.rejects(p.place.Client().Network) {
			x.upstreamFailed(&Error{Status: 503, Reason: lb.MemoryLimit})
		}
	})
}

// logMemoryPressure logs that connections of clients that do not read were closed.
func (p *Proxy) logMemoryPressure() {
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
func (p *Proxy) setMemoryLimit(c *config.Config) {
	limit := int64(c.Limits.Memory)
	if limit == 0 {
		limit = hostMemory() / 100 * 70 / int64(max(1, c.Workers.Processes))
	}
	p.unread.SetLimit(limit / 4)
	if p.memory.limit.Swap(limit) != limit {
		debug.SetMemoryLimit(limit / 100 * 80)
	}
}

// hostMemory is the memory of the host or of the control group, whichever is less, in
// bytes.
var hostMemory = sync.OnceValue(func() int64 {
	var info unix.Sysinfo_t
	most := int64(defaultHostMemory)
	if unix.Sysinfo(&info) == nil {
		most = int64(info.Totalram) * int64(info.Unit)
	}
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, path, ok := strings.Cut(strings.TrimSpace(string(groups)), "0::")
	for ok && path != "" {
		text, err := os.ReadFile(filepath.Join("/sys/fs/cgroup", path, "memory.max"))
		if n, bad := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && bad == nil {
			most = min(most, n)
		}
		if path == "/" || path == "." {
			break
		}
		path = filepath.Dir(path)
	}
	return most
})

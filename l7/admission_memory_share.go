package l7

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/share"
)

// At limits.memory, the proxy rejects only the client networks that hold more than the average. Their
// open connections can still grow, so above closePercent the largest networks lose connections. Above
// ceilingPercent it rejects all clients.
const (
	closePercent   = 110
	ceilingPercent = 125     // with `auto`, 88 % of the memory of the host
	minLargeClient = 1 << 20 // estimated bytes; a browser holds less
	closeShare     = 64      // a network with less than 1/64 of all estimated bytes loses no connection
)

// Estimates in bytes. Only their ratios matter.
const (
	connectionBytes = 16 << 10
	requestBytes    = 16 << 10
	pausedBytes     = 2 * highWater // of a body whose receiver does not read
)

// memoryShares is the immutable result of a census.
type memoryShares struct {
	large   map[netip.Addr]bool
	ceiling bool // memory use is above ceilingPercent
}

// rejects reports whether memory is too short for a new connection or request of a client.
func (m *memoryWatcher) rejects(client netip.Addr) bool {
	if m.level.Load() < memoryExceeded {
		return false
	}
	s := m.shares.Load()
	return s == nil || s.ceiling || s.large[share.Network(client)]
}

// closeReason returns the reason for the log if a connection of a client is closed by force.
func (m *memoryWatcher) closeReason(client netip.Addr) lb.Reason {
	if s := m.shares.Load(); s != nil && s.large[share.Network(client)] {
		return lb.MemoryLimit
	}
	return lb.Draining
}

// shareMemory finds the large networks while limits.memory is reached, and closes their connections if
// necessary. It also sets the level.
func (p *Proxy) shareMemory(ctx context.Context) {
	m := &p.memory
	used, limit := m.read(), m.limit.Load()
	if level := memoryLevel(m.level.Load(), used, limit); level < memoryExceeded {
		p.setMemoryLevel(level)
		m.shares.Store(nil)
		return
	}
	holders := gather(ctx, p.threads, (*thread).memoryHolders)
	held := heldByNetwork(holders)
	large, before := held.large(), m.shares.Load()
	m.shares.Store(&memoryShares{large, before != nil && before.ceiling})
	p.setMemoryLevel(memoryExceeded)
	if used > limit/100*closePercent {
		if victims := held.victims(holders, float64(used-limit)/float64(used)); len(victims) > 0 {
			gather(ctx, p.threads, func(t *thread) []struct{} { t.closeHolders(victims); return nil })
			m.free()
			used = m.used.Load()
		}
	}
	m.shares.Store(&memoryShares{large, used > limit/100*ceilingPercent})
}

// memoryHolder is a client connection with its requests. On a connection of a trusted proxy, it is the
// requests of one network.
type memoryHolder struct {
	client share.Client
	bytes  int64 // estimated
}

// memoryHolders estimates the memory of the clients of a thread.
func (t *thread) memoryHolders() []memoryHolder {
	v := t.proxy.view.Load()
	bytes := map[share.Client]int64{}
	t.clients.each(func(c clientConn) {
		if v.isOneClient(c) {
			bytes[share.Of(c.clientAddr())] += estimateConnection(c)
		}
	})
	for _, x := range t.active {
		if network := x.censusNetwork(); network.IsValid() && x.servesClient() {
			bytes[share.Client{Network: network, Connection: x.session.Request.Client}] += x.estimateMemory()
		}
	}
	all := make([]memoryHolder, 0, len(bytes))
	for client, n := range bytes {
		all = append(all, memoryHolder{client, n})
	}
	return all
}

// isOneClient reports whether the peer of c is a client, and not a proxy or node that serves many.
func (v *view) isOneClient(c clientConn) bool {
	_, beforeHeader := c.(*proxyHeaderConn)
	addr, l := c.clientAddr().Addr().Unmap(), v.listeners[c.clientInfo().listener]
	return addr.IsValid() && !beforeHeader && !v.trusts(addr) && (l == nil || !l.forNodes)
}

func estimateConnection(c clientConn) int64 {
	n := connectionBytes
	switch c := c.(type) {
	case *serverH1:
		n += c.transport.Buffered()
	case *serverH2:
		n += c.transport.Buffered() + c.conn.Streams()*requestBytes // a stream with unsent bytes outlives its exchange
	case *tcpProxy:
		n += connectionBytes + c.clientEnd.transport.Buffered() + c.backendEnd.transport.Buffered()
	}
	return int64(n)
}

func (x *exchange) estimateMemory() int64 {
	n := requestBytes + len(x.requestBuffer)
	if x.requestPaused {
		n += pausedBytes
	}
	if x.responsePaused {
		n += pausedBytes
	}
	return int64(n)
}

// closeHolders closes the connections of victims. A trusted proxy loses only their requests.
func (t *thread) closeHolders(victims map[share.Client]bool) {
	v := t.proxy.view.Load()
	t.clients.each(func(c clientConn) {
		if victims[share.Of(c.clientAddr())] && v.isOneClient(c) {
			c.forceClose()
		}
	})
	for _, x := range slices.Clone(t.active) {
		if x.upstream == nil && x.queueEntry.queue == nil || !x.servesClient() {
			continue // also if it has ended meanwhile
		}
		if network := x.censusNetwork(); network.IsValid() && victims[share.Client{Network: network, Connection: x.session.Request.Client}] {
			x.displace(lb.MemoryLimit)
		}
	}
}

// networkBytes has the estimated memory of each client network.
type networkBytes map[netip.Addr]int64

func heldByNetwork(holders []memoryHolder) networkBytes {
	held := networkBytes{}
	for _, h := range holders {
		held[h.client.Network] += h.bytes
	}
	return held
}

func (held networkBytes) total() (sum int64) {
	for _, n := range held {
		sum += n
	}
	return sum
}

// fairShare returns the bytes from which a network is large.
func (held networkBytes) fairShare() int64 {
	return max(minLargeClient, held.total()/int64(max(1, len(held))))
}

func (held networkBytes) large() map[netip.Addr]bool {
	large, fair := map[netip.Addr]bool{}, held.fairShare()
	for network, n := range held {
		if n >= fair {
			large[network] = true
		}
	}
	return large
}

// victims selects holders with a fraction of all bytes, as far as large networks have them. It cuts
// these networks to a common size, and begins with their largest holders.
func (held networkBytes) victims(holders []memoryHolder, fraction float64) map[share.Client]bool {
	total, fair := held.total(), held.fairShare()
	keep := max(minLargeClient, total/closeShare, held.sizeAfterCut(int64(float64(total)*fraction)))
	slices.SortFunc(holders, func(a, b memoryHolder) int { return cmp.Compare(b.bytes, a.bytes) })
	victims, left := map[share.Client]bool{}, maps.Clone(held)
	for _, h := range holders {
		if network := h.client.Network; held[network] >= fair && left[network] > keep {
			victims[h.client] = true
			left[network] -= h.bytes
		}
	}
	return victims
}

// sizeAfterCut returns the size above which the networks hold excess bytes together.
func (held networkBytes) sizeAfterCut(excess int64) (size int64) {
	var sum, count int64
	for _, n := range slices.Backward(slices.Sorted(maps.Values(held))) {
		if count > 0 && n <= size {
			break
		}
		sum, count = sum+n, count+1
		size = (sum - excess) / count
	}
	return size
}

package l7

import (
	"context"

	"github.com/cirque-lb/lb/l7/share"
)

// shareMemory finds the large networks while limits.memory is reached, and closes their connections if
// necessary. It also sets the level.
func (p *server) shareMemory(ctx context.Context) {
	m := &p.memory
	used, limit := m.read(), m.limit.Load()
	if level := memoryLevel(m.level.Load(), used, limit); level < memoryExceeded {
		p.setMemoryLevel(level)
		m.shares.Store(nil)
		return
	}
	holders := gather(ctx, p.engine.threads, func(t *thread) []memoryHolder { return p.threads[t.index].memoryHolders() })
	held := heldByNetwork(holders)
	large, before := held.large(), m.shares.Load()
	m.shares.Store(&memoryShares{large, before != nil && before.ceiling})
	p.setMemoryLevel(memoryExceeded)
	if used > limit/100*closePercent {
		if victims := held.victims(holders, float64(used-limit)/float64(used)); len(victims) > 0 {
			gather(ctx, p.engine.threads, func(t *thread) []struct{} { p.threads[t.index].closeHolders(victims); return nil })
			m.free()
			used = m.used.Load()
		}
	}
	m.shares.Store(&memoryShares{large, used > limit/100*ceilingPercent})
}

// memoryHolders estimates the memory of the clients of a thread.
func (t *serverThread) memoryHolders() []memoryHolder {
	v := t.engine.view.Load()
	bytes := map[share.Client]int64{}
	t.clients.each(func(c clientConn) {
		if isOneClient(v, c) {
			bytes[share.Of(c.clientAddr())] += estimateConnection(c)
		}
	})
	t.addRequestMemory(bytes)
	all := make([]memoryHolder, 0, len(bytes))
	for client, n := range bytes {
		all = append(all, memoryHolder{client, n})
	}
	return all
}

// isOneClient reports whether the peer of c is a client, and not a proxy or node that serves many.
func isOneClient(v *view, c clientConn) bool {
	_, beforeHeader := c.(*proxyHeaderConn)
	addr, l := c.clientAddr().Addr().Unmap(), v.listeners[c.clientInfo().listener]
	return addr.IsValid() && !beforeHeader && !v.trusts(addr) && (l == nil || !l.forNodes())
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

// closeHolders closes the connections of victims. A trusted proxy loses only their requests.
func (t *serverThread) closeHolders(victims map[share.Client]bool) {
	v := t.engine.view.Load()
	t.clients.each(func(c clientConn) {
		if victims[share.Of(c.clientAddr())] && isOneClient(v, c) {
			c.forceClose()
		}
	})
	t.displaceRequests(victims)
}

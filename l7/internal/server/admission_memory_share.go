package server

import (
	"context"

	"github.com/cirque-lb/lb/l7/internal/census"
	"github.com/cirque-lb/lb/l7/internal/engine"
	"github.com/cirque-lb/lb/l7/internal/memory"
	"github.com/cirque-lb/lb/l7/share"
)

// shareMemory finds the large networks while limits.memory is reached, and closes their connections if
// necessary. It also sets the level.
func (srv *Server) shareMemory(ctx context.Context) {
	m := &srv.Memory
	used, limit := m.Read(), m.Limit.Load()
	if level := memory.NextLevel(m.Level.Load(), used, limit); level < memory.Exceeded {
		srv.SetMemoryLevel(level)
		m.Shares.Store(nil)
		return
	}
	holders := census.Gather(ctx, srv.Engine.Threads, func(t *engine.Thread) []memory.Holder { return srv.Threads[t.Index].memoryHolders() })
	held := memory.HeldByNetwork(holders)
	large, before := held.Large(), m.Shares.Load()
	m.Shares.Store(&memory.Shares{Large: large, Ceiling: before != nil && before.Ceiling})
	srv.SetMemoryLevel(memory.Exceeded)
	if used > limit/100*memory.ClosePercent {
		if victims := held.Victims(holders, float64(used-limit)/float64(used)); len(victims) > 0 {
			census.Gather(ctx, srv.Engine.Threads, func(t *engine.Thread) []struct{} { srv.Threads[t.Index].closeHolders(victims); return nil })
			m.Free()
			used = m.Used.Load()
		}
	}
	m.Shares.Store(&memory.Shares{Large: large, Ceiling: used > limit/100*memory.CeilingPercent})
}

// memoryHolders estimates the memory of the clients of a thread.
func (t *Thread) memoryHolders() []memory.Holder {
	v := t.Engine.View.Load()
	bytes := map[share.Client]int64{}
	t.Clients.Each(func(c ClientConn) {
		if isOneClient(v, c) {
			bytes[share.Of(c.clientAddr())] += estimateConnection(c)
		}
	})
	t.AddRequestMemory(bytes)
	all := make([]memory.Holder, 0, len(bytes))
	for client, n := range bytes {
		all = append(all, memory.Holder{Client: client, Bytes: n})
	}
	return all
}

// isOneClient reports whether the peer of c is a client, and not a proxy or node that serves many.
func isOneClient(v *engine.View, c ClientConn) bool {
	_, beforeHeader := c.(*proxyHeaderConn)
	addr, l := c.clientAddr().Addr().Unmap(), v.Listeners[c.clientInfo().Listener]
	return addr.IsValid() && !beforeHeader && !v.Trusts(addr) && (l == nil || !l.ForNodes())
}

func estimateConnection(c ClientConn) int64 {
	n := engine.ConnectionBytes
	switch c := c.(type) {
	case *ServerH1:
		n += c.Transport.Buffered()
	case *ServerH2:
		n += c.transport.Buffered() + c.conn.Streams()*engine.RequestBytes // a stream with unsent bytes outlives its exchange
	case *tcpProxy:
		n += engine.ConnectionBytes + c.clientEnd.transport.Buffered() + c.backendEnd.transport.Buffered()
	}
	return int64(n)
}

// closeHolders closes the connections of victims. A trusted proxy loses only their requests.
func (t *Thread) closeHolders(victims map[share.Client]bool) {
	v := t.Engine.View.Load()
	t.Clients.Each(func(c ClientConn) {
		if victims[share.Of(c.clientAddr())] && isOneClient(v, c) {
			c.ForceClose()
		}
	})
	t.DisplaceRequests(victims)
}

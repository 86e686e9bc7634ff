package server

import (
	"context"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
)

// shareMemory updates the memory pressure level. While limits.memory is reached, it also finds the client networks that
// use the most memory, and closes their connections if necessary.
func (srv *Server) shareMemory(ctx context.Context) {
	m := &srv.Memory
	used, limit := m.Read(), m.Limit.Load()
	if level := memlimit.NextLevel(m.Level.Load(), used, limit); level < memlimit.Exceeded {
		srv.SetMemoryLevel(level)
		m.Shares.Store(nil)
		return
	}
	holders := engine.Gather(ctx, srv.Engine.Threads, func(t *engine.Thread) []memlimit.Holder {
		return srv.Threads[t.Index].memoryHolders()
	})
	held := memlimit.HeldByNetwork(holders)
	large, before := held.Large(), m.Shares.Load()
	m.Shares.Store(&memlimit.Shares{Large: large, Ceiling: before != nil && before.Ceiling})
	srv.SetMemoryLevel(memlimit.Exceeded)
	if used > limit/100*memlimit.ClosePercent {
		if victims := held.Victims(holders, float64(used-limit)/float64(used)); len(victims) > 0 {
			engine.Gather(ctx, srv.Engine.Threads, func(t *engine.Thread) []struct{} {
				srv.Threads[t.Index].closeHolders(victims)
				return nil
			})
			m.Free()
			used = m.Used.Load()
		}
	}
	m.Shares.Store(&memlimit.Shares{Large: large, Ceiling: used > limit/100*memlimit.CeilingPercent})
}

// memoryHolders estimates how much memory each of the thread's clients uses.
func (t *Thread) memoryHolders() []memlimit.Holder {
	v := t.Engine.View.Load()
	bytes := map[fairshare.Client]int64{}
	t.Clients.Each(func(c ClientConn) {
		if isOneClient(v, c) {
			bytes[fairshare.Of(c.clientAddr())] += estimateConnection(c)
		}
	})
	t.AddRequestMemory(bytes)
	all := make([]memlimit.Holder, 0, len(bytes))
	for client, n := range bytes {
		all = append(all, memlimit.Holder{Client: client, Bytes: n})
	}
	return all
}

// isOneClient reports whether c's peer is a single client, rather than a proxy or node that carries many.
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
		// Count the streams too, because a stream with unsent data still takes memory after its exchange has ended.
		n += c.transport.Buffered() + c.conn.Streams()*engine.RequestBytes
	case *tcpProxy:
		n += engine.ConnectionBytes + c.clientEnd.transport.Buffered() + c.backendEnd.transport.Buffered()
	}
	return int64(n)
}

// closeHolders frees memory by closing the connections of the given clients. A client behind a trusted proxy shares its
// connection with others, so only its requests are ended.
func (t *Thread) closeHolders(victims map[fairshare.Client]bool) {
	v := t.Engine.View.Load()
	t.Clients.Each(func(c ClientConn) {
		if victims[fairshare.Of(c.clientAddr())] && isOneClient(v, c) {
			c.ForceClose()
		}
	})
	t.PreemptRequests(victims)
}

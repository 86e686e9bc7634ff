package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/handover"
)

// binding ties a group of connections in a handover to this process's listeners, routes and backends. The sending
// process keeps its binding until the transfer is over. If the transfer fails, the sender can then take the group back,
// even after a reload.
//
// As long as the binding exists, the group still counts in the process's open connections and backend loads. Otherwise
// a drained backend would look unused while its last connection is in transit.
type binding struct {
	view     *engine.View
	followed *engine.Snapshot // the configuration that the clients' listener names refer to
	thread   *Thread          // the thread that exported the group; nil in the receiver
	clients  []boundClient
	places   []engine.Place    // one per exchange
	backends []*engine.Backend // the backend of each exchange and relay
	bytes    int64             // what the group adds to the sender's Server.bytesInTransit
}

type boundClient struct {
	relayTo  *engine.Backend
	released bool
}

// move tries to hand a client's group of connections to the receiving process, and returns the group. If the group
// cannot move, g.obstacle says why.
//
// Code that depends on the configuration or on a filter might panic. So move runs all such code first, while the group
// is still intact.
func (s *scan) move(conn ClientConn, findsAll bool) (g *group) {
	t := s.thread
	if t.followed != t.Engine.View.Load().Snapshot {
		// Try again later. This thread has not applied the newest configuration yet, which may assign the clients to
		// other listeners.
		return &group{obstacle: handover.Busy}
	}
	var out *handover.Group
	err := t.Server.contain("export", func() error {
		g = t.explore(conn, s.reads, s.blocked, findsAll)
		if g.obstacle == handover.None {
			out = t.copyExchanges(g)
		}
		return nil
	})
	if err != nil {
		return &group{obstacle: handover.Rejected}
	}
	if out != nil {
		t.detach(g, out)
		s.give(out)
	}
	return g
}

// contain calls handover.Contain, and logs the stack if step panics.
func (srv *Server) contain(name string, step func() error) error {
	err := handover.Contain(step)
	if p, ok := errors.AsType[*handover.PanicError](err); ok {
		srv.Log.Error("the handover of a group of connections panicked", "step", name, "panic", fmt.Sprint(p.Value),
			"stack", string(p.Stack))
	}
	return err
}

// copyExchanges is the first step of an export. It returns a new handover.Group with copies of g's exchanges, and
// leaves g unchanged. Call it only if g is able to move.
func (t *Thread) copyExchanges(g *group) *handover.Group {
	bound := &binding{
		view: t.Engine.View.Load(), followed: t.followed, thread: t, clients: make([]boundClient, len(g.clients)), bytes: int64(g.bytes),
	}
	out := &handover.Group{Clients: make([]handover.Client, len(g.clients)), Binding: bound}
	for _, l := range g.links {
		x, place := l.exchange.Export()
		x.Client, x.Connection = l.client, l.backend
		if st, ok := l.exchange.Downstream.(*StreamH2); ok {
			x.Stream, x.Request.GeneratedKey = st.stream.ID(), st.generatedKey
		}
		out.Exchanges, bound.places, bound.backends = append(out.Exchanges, x), append(bound.places,
			place), append(bound.backends, place.Backend)
	}
	return out
}

// detach moves the connections of a group from the thread into out.
func (t *Thread) detach(g *group, out *handover.Group) {
	bound := out.Binding.(*binding)
	t.Server.bytesInTransit.Add(bound.bytes)
	for _, b := range g.backends {
		out.Backends = append(out.Backends, b.Export())
	}
	for i, conn := range g.clients {
		c := conn.clientInfo()
		if p, ok := conn.(*tcpProxy); ok {
			bound.clients[i].relayTo, bound.backends = p.upstream.backend, append(bound.backends, p.upstream.backend)
		}
		bound.clients[i].released = c.isReleased()
		c.OpenCount.Add(-1)
		out.Clients[i] = handover.Client{Listener: c.Listener, Peer: c.peer(), Local: c.local, Counted: c.Server.counts.moving(c.uses()),
			Bind: c.bind, Drains: c.moved, Opened: c.opened}
		conn.export(&out.Clients[i])
	}
	for i, l := range g.links {
		l.exchange.Leave(out.Exchanges[i].Filters)
	}
	for _, b := range g.backends {
		b.Exported()
	}
	t.Server.inTransit.Add(int64(len(out.Sockets())))
}

// Transferred implements proxy.Proxy.Transferred.
func (srv *Server) Transferred(g *handover.Group, confirmed bool) {
	if confirmed {
		srv.progress.moved.Add(int64(len(g.Clients)))
	} else {
		srv.progress.lost.Add(int64(len(g.Clients)))
	}
	srv.unbind(g)
	srv.endTransit(g)
}

// unbind stops counting a group that this process will not serve.
func (srv *Server) unbind(g *handover.Group) {
	for _, b := range g.Binding.(*binding).backends {
		b.EndTransit()
	}
	for range g.Clients {
		srv.clientGone()
	}
}

func (s *ServerH1) export(c *handover.Client) {
	h := &handover.ClientH1{Requests: s.RequestCount}
	switch req := s.Req; {
	case req != nil && req.exchange != nil:
		h.Current = &handover.RequestH1{Body: req.body.Export(), IsLast: s.closeAfterResponse, NoBody: req.noBody}
		if r := h.Current; !req.noBody {
			r.Chunked, r.HasLength, r.UntilClose = req.framing == h1.Chunked, req.framing == h1.Length, req.framing == h1.UntilClose
			r.BodyLeft = max(0, req.bodyLeft)
		}
	case req != nil:
		h.Unread = slices.Clone(req.head)
	case !s.client.isReleased(): // pass on the remaining idle timeout, unless the drain has shortened it
		h.IdleLeft = max(time.Nanosecond, s.thread.Loop.Left(&s.timer))
	}
	if s.pipeline != nil {
		h.Unread = append(h.Unread, *s.pipeline...)
	}
	c.H1, c.Socket = h, handover.Detach(s.Transport)
	s.state = serverClosed
	if h.Current != nil {
		s.Req = nil // the exchange still points into the request state, so leave that state to the garbage collector
	}
	s.unregister()
}

func (c *ServerH2) export(to *handover.Client) {
	now := c.thread.Loop.Now()
	c.conn.Each(func(s *h2.Stream) { s.Owner.(*StreamH2).stream = nil }) // the streams are left to the garbage collector
	to.H2 = &handover.ClientH2{
		Conn: c.conn.Export(now), IdleFor: now - c.idleSince, GoawayFirst: c.goawayFirst, ResponseRead: c.responseRead,
	}
	to.Socket = handover.Detach(c.transport)
	c.unregister()
}

func (p *tcpProxy) export(c *handover.Client) {
	p.CountBytes()
	l, b := p.thread.Loop, p.upstream.backend
	c.Relay = &handover.Relay{Backend: handover.BackendID(b.ID()), IdleTimeout: p.idleTimeout,
		IdleLeft: max(time.Nanosecond, l.Left(&p.timer)),
		Age:      l.Now() - p.startedAt, BytesIn: p.clientEnd.received, BytesOut: p.backendEnd.received}
	c.Socket, c.Relay.Socket = handover.Detach(p.clientEnd.transport), handover.Detach(p.backendEnd.transport)
	p.finished = true
	p.client.releasePermits()
	l.Stop(&p.timer)
	b.BeginTransit()
	p.upstream.Close()
	p.thread.Clients.remove(p)
}

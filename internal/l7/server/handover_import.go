package server

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// Reserve implements proxy.Proxy.Reserve.
func (srv *Server) Reserve(g *handover.Group) error {
	v := srv.View.Load()
	if v == nil {
		return errors.New("the worker has no configuration yet")
	}
	var bound *binding
	err := srv.contain("reserve", func() (err error) {
		if err = g.Check(); err == nil {
			bound, err = bind(v, g)
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, s := range g.Sockets() {
		if err := loop.NonBlocking(s.FD); err != nil {
			return err
		}
	}
	srv.mu.Lock()
	defer srv.mu.Unlock()
	if srv.drainFinished {
		return errors.New("the drain has ended")
	}
	srv.handedOver++
	srv.Connections.Add(int64(len(g.Clients)))
	for _, b := range bound.backends {
		b.BeginTransit()
	}
	g.Binding = bound
	return nil
}

// bind looks up a valid group's listeners, routes and backends in v.
func bind(v *engine.View, g *handover.Group) (*binding, error) {
	bound := &binding{view: v, followed: v.Snapshot, clients: make([]boundClient, len(g.Clients))}
	for i := range g.Clients {
		c := &g.Clients[i]
		if err := checkListener(v, c.Listener, securityOf(c), c.Relay == nil); err != nil {
			return nil, err
		}
		if err := v.Listeners[c.Listener].AdmitsAddress(c.Peer); err != nil && c.Relay != nil {
			return nil, err
		}
		if err := checkAddress(v, c); err != nil {
			return nil, err
		}
		if r := c.Relay; r != nil {
			b := v.Backend(r.Backend.ID())
			if b == nil {
				return nil, fmt.Errorf("no backend %s in pool %q", r.Backend.Address, r.Backend.Pool)
			}
			bound.clients[i].relayTo, bound.backends = b, append(bound.backends, b)
		}
	}
	for i := range g.Exchanges {
		x := &g.Exchanges[i]
		req := describeClient(&g.Clients[x.Client], new(ListenerInfo)).requestOf(x)
		place, err := v.Place(x, &req)
		if err != nil {
			return nil, err
		}
		bound.places, bound.backends = append(bound.places, place), append(bound.backends, place.Backend)
	}
	return bound, nil
}

func securityOf(c *handover.Client) *tlsconn.Security {
	if c.Socket.TLS == nil {
		return nil
	}
	return c.Socket.TLS.Security()
}

// describeClient returns a Client that is not counted anywhere yet. It also fills in the rest of info.
func describeClient(s *handover.Client, info *ListenerInfo) *Client {
	info.Listener, info.Scheme, info.local, info.bind = s.Listener, "http", s.Local, s.Bind
	if s.Socket.TLS != nil && s.Relay == nil {
		info.Scheme = "https"
	}
	return &Client{ListenerInfo: info, addr: s.Peer.Addr(), port: s.Peer.Port(), moved: s.Drains, security: securityOf(s),
		opened: cmp.Or(s.Opened, time.Now().UnixNano())}
}

func (c *Client) requestOf(x *handover.Exchange) l7.Request {
	r := x.Request.Head()
	r.Scheme = c.Scheme
	c.describe(&r)
	return r
}

// Cancel implements proxy.Proxy.Cancel.
func (srv *Server) Cancel(g *handover.Group) { srv.unbind(g) }

// Import implements proxy.Proxy.Import.
func (srv *Server) Import(g *handover.Group) {
	t := srv.Threads[int(srv.imported.Add(1))%len(srv.Threads)]
	t.Loop.Post(func() { t.adopt(g, handover.None) })
}

// Reclaim implements proxy.Proxy.Reclaim.
func (srv *Server) Reclaim(g *handover.Group, rejected bool) {
	o := handover.None
	if rejected {
		o = handover.Rejected
	}
	srv.endTransit(g)
	t := g.Binding.(*binding).thread // use the exporting thread, because another thread may still be on an earlier configuration
	t.Loop.Post(func() { t.adopt(g, o) })
}

// adopt starts serving a handed-over group on this thread. g.Binding must be set. adopt first rebuilds all of the
// group's connections and exchanges, and only then resumes them.
func (t *Thread) adopt(g *handover.Group, o handover.Obstacle) {
	bound := g.Binding.(*binding)
	clients := make([]movable, len(g.Clients))
	for i := range g.Clients {
		s := &g.Clients[i]
		c := t.adoptClient(s)
		c.standing = standingOf(o, bound.clients[i].released)
		switch {
		case s.H1 != nil:
			clients[i] = t.adoptH1(s, c)
		case s.H2 != nil:
			clients[i] = t.adoptH2(s, c)
		default:
			clients[i] = t.adoptRelay(s, c, bound.view, bound.clients[i].relayTo)
		}
		t.Clients.add(clients[i])
	}
	exchanges := t.adoptExchanges(g, clients, bound.places)
	err := t.Server.contain("resume", func() error {
		for i, x := range exchanges {
			x.Resume(&g.Exchanges[i])
		}
		return nil
	})
	for _, conn := range clients {
		if h, ok := conn.(*ServerH2); ok {
			h.resume()
		}
		switch c := conn.clientInfo(); {
		case err != nil: // close it: the sender has already let go of the group, and cannot take it back
			conn.ForceClose()
		case t.Draining && !c.isReleased() && (o.IsLasting() || t.scan.give == nil):
			t.release(conn)
		case t.mustClose(c):
			conn.Drain()
		}
	}
	// Apply any changes that were made to the listeners while the group was in transit.
	if changes := compareListeners(bound.followed, t.followed); err == nil && changes != nil {
		var affected []candidate
		for _, conn := range clients {
			affected = followListener(conn, changes, affected)
		}
		t.readmit(affected, false)
	}
	t.CloseForbidden(bound.backends)
}

// adoptClient adds a handed-over connection to this process's counts.
func (t *Thread) adoptClient(s *handover.Client) *Client {
	srv := t.Server
	uses := srv.counts.takeOver(s.Counted, srv.counts.names.Key(s.Listener), srv.View.Load().ClientNetwork(s.Peer.Addr()))
	c := describeClient(s, &ListenerInfo{Server: srv, OpenCount: srv.OpenCounter(s.Listener), total: uses.total, ofListener: uses.listener})
	if t.adoptedInfo == nil || *t.adoptedInfo != *c.ListenerInfo {
		t.adoptedInfo = c.ListenerInfo
	}
	c.ListenerInfo, c.counted = t.adoptedInfo, uses.client
	c.OpenCount.Add(1)
	return c
}

func (t *Thread) adoptH1(from *handover.Client, c *Client) *ServerH1 {
	h := from.H1
	s := &ServerH1{thread: t, client: c, RequestCount: h.Requests, noPreface: h.Requests > 0 || c.security != nil && c.security.ALPN != ""}
	s.Transport = from.Socket.AttachClient(t.Loop, &s.conn, s)
	s.setWriteTimeout(t.adoptedWriteTimeout())
	t.Loop.Set(&s.timer, cmp.Or(h.IdleLeft, s.idleTimeout()), s)
	if len(h.Unread) > 0 {
		s.queueInput(h.Unread)
		t.Loop.Later(s)
	}
	r := h.Current
	if r == nil {
		return s
	}
	s.Req, s.closeAfterResponse, s.state = t.requestStates.Get(), r.IsLast, serverBody
	s.Req.noBody, s.Req.bodyLeft = r.NoBody, r.BodyLeft
	s.Req.body.Import(&r.Body, &t.Engine.View.Load().Limits)
	if s.Req.body.Done() {
		s.state = serverResponse
	}
	switch {
	case r.Chunked:
		s.Req.framing = h1.Chunked
	case r.HasLength:
		s.Req.framing = h1.Length
	case r.UntilClose:
		s.Req.framing = h1.UntilClose
	}
	return s
}

func (t *Thread) adoptH2(from *handover.Client, cl *Client) *ServerH2 {
	h, now := from.H2, t.Loop.Now()
	c := &ServerH2{
		thread: t, client: cl, idleSince: now - h.IdleFor, partialSince: -1, goawayFirst: h.GoawayFirst, responseRead: h.ResponseRead,
	}
	c.transport = from.Socket.AttachClient(t.Loop, new(loop.Conn), c)
	c.conn = h2.Import(h.Conn, c, now)
	c.conn.UseSpares(&c.thread.SparesH2)
	c.conn.Allow(0)
	c.writeTimeout = t.adoptedWriteTimeout()
	c.conn.Each(func(s *h2.Stream) {
		st := c.newStream()
		st.link(s)
		st.stalledSince, st.lastSent, st.writeTimeout = now, s.Sent(), c.writeTimeout
	})
	return c
}

// resume restarts the connection once its exchanges have been imported.
func (c *ServerH2) resume() {
	c.conn.Each(func(s *h2.Stream) {
		if st := s.Owner.(*StreamH2); st.exchange == nil {
			st.Done()
		}
	})
	c.notePartial()
	c.setTimer()
	c.scheduleFlush()
}

func (t *Thread) adoptRelay(from *handover.Client, c *Client, v *engine.View, b *engine.Backend) *tcpProxy {
	r := from.Relay
	p := t.newTCPProxy(c, v, b.Pool, r.IdleTimeout)
	t.countMoved(c, v)
	p.startedAt -= r.Age
	p.clientEnd.received, p.backendEnd.received = r.BytesIn, r.BytesOut
	p.counted = p.forwardedBytes() // the sender has counted them
	p.clientEnd.transport = from.Socket.AttachClient(t.Loop, &p.clientEnd.conn, &p.clientEnd)
	p.backendEnd.transport = r.Socket.AttachBackend(t.Loop, &p.backendEnd.conn, &p.backendEnd, 0)
	for _, e := range [...]*tcpEnd{&p.clientEnd, &p.backendEnd} {
		if e.peer.isFull() {
			e.transport.Pause()
		}
	}
	p.upstream.Adopt(b)
	t.Loop.Set(&p.timer, cmp.Or(r.IdleLeft, r.IdleTimeout), p)
	return p
}

// adoptExchanges imports a group's exchanges and backend connections, and links them to the group's clients.
func (t *Thread) adoptExchanges(g *handover.Group, clients []movable, places []engine.Place) []*engine.Exchange {
	all := make([]*engine.Exchange, len(g.Exchanges))
	carried, states := make([][]*engine.Exchange, len(g.Backends)), make([][]*handover.Exchange, len(g.Backends))
	for i := range g.Exchanges {
		s := &g.Exchanges[i]
		switch c := clients[s.Client].(type) {
		case *ServerH1:
			all[i] = c.adoptExchange(s, &places[i])
		case *ServerH2:
			all[i] = c.conn.Stream(s.Stream).Owner.(*StreamH2).adoptExchange(s, &places[i])
		}
		carried[s.Connection], states[s.Connection] = append(carried[s.Connection], all[i]), append(states[s.Connection], s)
	}
	for i := range g.Backends {
		t.ImportBackend(&g.Backends[i], carried[i], states[i])
	}
	return all
}

func (s *ServerH1) adoptExchange(from *handover.Exchange, p *engine.Place) *engine.Exchange {
	req := s.Req
	req.request = s.client.requestOf(from)
	req.exchange = s.thread.ImportExchange(s, &req.request, from, p)
	req.exchange.Owner = &s.owner
	s.setWriteTimeout(req.exchange.WriteTimeout())
	if from.IsTunnel() {
		s.state, s.closeAfterResponse = serverTunnel, true
		if from.Response.Complete {
			s.Transport.CloseWrite() // the sending process may not have sent the FIN yet
		}
	}
	return req.exchange
}

func (st *StreamH2) adoptExchange(from *handover.Exchange, p *engine.Place) *engine.Exchange {
	st.request, st.generatedKey = st.Conn.client.requestOf(from), from.Request.GeneratedKey
	switch {
	case from.IsTunnel():
		st.tunnel = httpmsg.TunnelOpen
	case st.request.Upgrade != "":
		st.tunnel = httpmsg.TunnelRequested
	}
	st.exchange = st.Conn.thread.ImportExchange(st, &st.request, from, p)
	st.exchange.Pacer = &st.Conn.pacer
	st.setWriteTimeout(st.exchange.WriteTimeout())
	return st.exchange
}

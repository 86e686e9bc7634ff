package server

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/engine"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// HandoverVersion is the version of Handover. A proxy rejects other versions; the
// connection then stays in its process and drains.
const HandoverVersion = 1

// The kinds of connections that can be handed over. TLS and HTTP/2 connections drain,
// because their state cannot be transferred.
const (
	HandoverHTTP1  = "http1"  // idle, or with part of a request
	HandoverTunnel = "tunnel" // after a 101
	handoverTCP    = "tcp"
)

// Handover is an open connection on its way to another process, with its sockets and its
// state.
type Handover struct {
	Version  int            `json:"version"`
	Kind     string         `json:"kind"`
	Listener string         `json:"listener"`
	Client   netip.AddrPort `json:"client"`
	Local    netip.AddrPort `json:"local"`
	Requests uint32         `json:"served,omitempty"` // requests so far
	Unread   []byte         `json:"unread,omitempty"` // the beginning of the next requests
	Unsent   []byte         `json:"unsent,omitempty"` // bytes for the client
	Counted  movingUses     `json:"counted,omitzero"`

	// For HandoverTunnel and handoverTCP, which have a backend connection.
	Pool            string        `json:"pool,omitempty"`
	Backend         string        `json:"backend,omitempty"`
	UnsentToBackend []byte        `json:"unsent_far,omitempty"` // bytes for the backend
	IdleTimeout     time.Duration `json:"idle,omitempty"`       // without traffic in either direction
	Start           time.Time     `json:"began,omitzero"`
	BytesIn         int64         `json:"in,omitempty"` // from the client, so far
	BytesOut        int64         `json:"out,omitempty"`

	FDs []int `json:"-"` // the client's socket, then the backend's

	backend  *engine.Backend // in the exporting process, in case the connection returns
	returned bool            // the other process rejected it
}

func (h *Handover) backendID() lb.BackendID { return lb.BackendID{Pool: h.Pool, Address: h.Backend} }

// Export implements proxy.Proxy.Export.
func (srv *Server) Export(export func(Handover)) {
	srv.OnEachThread(func(t *Thread) {
		t.handOver = export
		switch {
		case export != nil:
			t.Clients.Each(func(c ClientConn) { t.tryHandOver(c) })
		case t.Draining:
			t.Clients.Each(ClientConn.Drain)
		}
	})
}

// Transferred implements proxy.Proxy.Transferred.
func (srv *Server) Transferred(all []Handover) {
	for i := range all {
		srv.CountTransit(all[i].backendID(), -1)
		srv.clientGone()
	}
}

// Reserve implements proxy.Proxy.Reserve.
func (srv *Server) Reserve(h Handover) error {
	v := srv.View.Load()
	if v == nil {
		return errors.New("the worker has no configuration yet")
	}
	if err := checkHandover(v, &h); err != nil {
		return err
	}
	srv.mu.Lock()
	defer srv.mu.Unlock()
	if srv.drainFinished {
		return errors.New("the drain has ended")
	}
	srv.handedOver++
	srv.Connections.Add(1)
	srv.CountTransit(h.backendID(), 1)
	return nil
}

// Import implements proxy.Proxy.Import.
func (srv *Server) Import(h Handover) error {
	if err := checkHandover(srv.View.Load(), &h); err != nil {
		srv.CountTransit(h.backendID(), -1)
		srv.counts.release(srv.takeOverUses(&h))
		srv.clientGone()
		return err
	}
	h.backend, h.returned = nil, false
	t := srv.Threads[int(srv.imported.Add(1))%len(srv.Threads)]
	t.Loop.Post(func() { t.adopt(&h) })
	return nil
}

// Reclaim implements proxy.Proxy.Reclaim.
func (srv *Server) Reclaim(h Handover) {
	h.returned = true
	t := srv.Threads[int(srv.imported.Add(1))%len(srv.Threads)]
	t.Loop.Post(func() { t.adopt(&h) })
}

// checkHandover reports why this view cannot serve a connection, or nil.
func checkHandover(v *engine.View, h *Handover) error {
	l := v.Listeners[h.Listener]
	sockets := 2
	switch {
	case h.Version != HandoverVersion:
		return fmt.Errorf("handover version %d is not supported, only %d", h.Version, HandoverVersion)
	case l == nil:
		return fmt.Errorf("no listener %q", h.Listener)
	case h.Kind == HandoverHTTP1 && l.Config.Protocol == config.ListenHTTP:
		sockets = 1
	case h.Kind != HandoverTunnel && h.Kind != handoverTCP:
		return fmt.Errorf("listener %s does not serve connections of kind %q", h.Listener, h.Kind)
	case v.Backend(h.backendID()) == nil:
		return fmt.Errorf("no backend %s in pool %q", h.Backend, h.Pool)
	}
	if len(h.FDs) != sockets {
		return fmt.Errorf("%d sockets do not match a connection of kind %s", len(h.FDs), h.Kind)
	}
	for _, fd := range h.FDs {
		if err := loop.NonBlocking(fd); err != nil {
			return err
		}
	}
	return nil
}

// adopt serves a connection that was handed over.
func (t *Thread) adopt(h *Handover) {
	uses := t.Server.takeOverUses(h)
	c := newClient(&ListenerInfo{Server: t.Server, Listener: h.Listener, OpenCount: t.Server.OpenCounter(h.Listener), total: uses.Total, ofListener: uses.Listener, Scheme: "http", local: h.Local}, h.Client, uses)
	c.OpenCount.Add(1)
	if h.Kind == HandoverHTTP1 {
		t.adoptH1(h, c)
		return
	}
	t.adoptPair(h, c)
}

func (t *Thread) adoptH1(h *Handover, c *Client) {
	s := &ServerH1{thread: t, client: c, RequestCount: h.Requests, noPreface: h.Requests > 0, handoverRefused: h.returned}
	if err := s.conn.Init(t.Loop, h.FDs[0], s); err != nil {
		c.closed()
		return
	}
	s.Transport = &s.conn
	t.Clients.add(s)
	t.Loop.Set(&s.timer, s.idleTimeout(), s)
	s.conn.Write(h.Unsent)
	if len(h.Unread) > 0 {
		s.Received(h.Unread)
	}
	if t.handOver != nil && s.state != serverClosed {
		t.Loop.Later(s)
	}
}

// adoptPair serves a client connection and its backend connection. The rest of a tunnel
// needs no HTTP either, so a tcpProxy serves both kinds. The connection is in the load of the
// backend already.
func (t *Thread) adoptPair(h *Handover, c *Client) {
	v, b := t.Engine.View.Load(), h.backend
	if b == nil {
		b = v.Backend(h.backendID())
	}
	if b == nil { // the configuration has changed since Import
		unix.Close(h.FDs[0])
		unix.Close(h.FDs[1])
		c.closed()
		go t.Engine.CountTransit(h.backendID(), -1) // it takes a lock
		return
	}
	p := t.newTCPProxy(c, v, b.Pool, h.IdleTimeout)
	p.tunnel, p.handoverRefused = h.Kind == HandoverTunnel, h.returned
	p.startedAt -= time.Since(h.Start)
	p.clientEnd.received, p.backendEnd.received = h.BytesIn, h.BytesOut
	if err := p.clientEnd.conn.Init(t.Loop, h.FDs[0], &p.clientEnd); err != nil {
		unix.Close(h.FDs[1])
		c.closed()
		b.EndTransit()
		return
	}
	if err := p.backendEnd.conn.Init(t.Loop, h.FDs[1], &p.backendEnd); err != nil {
		p.clientEnd.conn.Close()
		c.closed()
		b.EndTransit()
		return
	}
	p.upstream.Adopt(b)
	t.Clients.add(p)
	p.clientEnd.conn.Write(h.Unsent)
	p.backendEnd.conn.Write(h.UnsentToBackend)
	p.restartIdleTimer()
	if t.handOver != nil {
		t.Loop.Later(p)
	}
}

// exportable is a connection of a protocol that supports the handover.
type exportable interface{ handOver() bool }

// tryHandOver hands a connection over if a handover is in progress and the connection is
// ready.
func (t *Thread) tryHandOver(c ClientConn) bool {
	m, ok := c.(exportable)
	return ok && t.handOver != nil && m.handOver()
}

// takeOverUses moves a connection from the counts of the process that handed it over.
func (srv *Server) takeOverUses(h *Handover) connectionUses {
	return srv.counts.takeOver(h.Counted, srv.counts.names.Key(h.Listener), h.Client.Addr())
}

// newHandover returns a Handover with the client's fields. The connection no longer counts in
// the metric of its listener, but still in the limits of the node.
func (c *Client) newHandover(kind string) Handover {
	c.OpenCount.Add(-1)
	return Handover{Version: HandoverVersion, Kind: kind, Listener: c.Listener, Client: c.peer(), Local: c.local, Counted: c.Server.counts.moving(c.uses())}
}

// pinned reports whether the connection drains instead of being handed over. The other process would not continue
// the drain of a moved client, which has no effect on a tunnel.
func (s *ServerH1) pinned() bool {
	return s.Transport != &s.conn || s.handoverRefused || s.hasIdleBound() || s.client.moved && s.state != serverTunnel
}

// handOver implements exportable: it hands the connection over between two requests, or as
// a tunnel.
func (s *ServerH1) handOver() bool {
	if s.pinned() || !s.conn.Movable() || s.consuming {
		return false
	}
	switch {
	case s.state == serverHead && (s.Req == nil || s.Req.x == nil) && !s.closeAfterResponse && !s.unwritable && !s.truncated:
		s.handOverIdle()
		return true
	case s.state == serverTunnel && s.Req.x != nil:
		return s.handOverTunnel(s.Req.x)
	}
	return false
}

func (s *ServerH1) handOverIdle() {
	h := s.client.newHandover(HandoverHTTP1)
	h.Requests = s.RequestCount
	if s.Req != nil {
		h.Unread = slices.Clone(s.Req.head)
	}
	if s.pipeline != nil {
		h.Unread = append(h.Unread, *s.pipeline...)
	}
	s.export(h)
	s.unregister()
}

// export removes the connection from the loop and passes it to thread.handOver.
func (s *ServerH1) export(h Handover) {
	s.state = serverClosed
	fd, unsent := s.conn.HandOver()
	h.Unsent, h.FDs = unsent, append([]int{fd}, h.FDs...)
	s.thread.handOver(h)
}

// unregister removes the connection from the list of its thread. The client still counts as
// connected until markClosed, or until the other process has accepted the connection.
func (s *ServerH1) unregister() {
	s.thread.CloseBound(&s.owner)
	s.releasePipeline()
	s.thread.Loop.Stop(&s.timer)
	if s.Req != nil {
		s.thread.requestStates.Put(s.Req)
		s.Req = nil
	}
	s.thread.Clients.remove(s)
}

// handOverTunnel hands over both connections of a tunnel. The exchange ends here, with its
// log line, and Done cleans up.
func (s *ServerH1) handOverTunnel(x *engine.Exchange) bool {
	fd, unsent, ok := x.DetachTunnel()
	if !ok {
		return false
	}
	h := s.client.newHandover(HandoverTunnel)
	h.Pool, h.Backend, h.backend = x.Pool().Name(), x.Backend.Address(), x.Backend
	h.IdleTimeout, h.Start = x.Timeout.Tunnel, x.Session.Start
	h.BytesIn, h.BytesOut = x.BytesIn, x.BytesOut

	h.UnsentToBackend = unsent
	if s.pipeline != nil {
		h.UnsentToBackend = append(h.UnsentToBackend, *s.pipeline...)
	}
	h.FDs = []int{fd}
	s.export(h)
	x.Finish(nil)
	return true
}

// handOver implements exportable.
func (p *tcpProxy) handOver() bool {
	if p.clientEnd.transport != &p.clientEnd.conn || p.finished || p.handoverRefused || p.upstream.IsQueued() ||
		p.upstream.Backend == nil || !p.clientEnd.conn.Movable() || !p.backendEnd.conn.Movable() {
		return false
	}
	kind := handoverTCP
	if p.tunnel {
		kind = HandoverTunnel
	}
	h := p.client.newHandover(kind)
	h.Pool, h.Backend, h.backend = p.upstream.Pool.Name(), p.upstream.Backend.Address(), p.upstream.Backend
	h.IdleTimeout, h.Start = p.idleTimeout, p.thread.Loop.At(p.startedAt)
	h.BytesIn, h.BytesOut = p.clientEnd.received, p.backendEnd.received
	near, unsent := p.clientEnd.conn.HandOver()
	far, unsentFar := p.backendEnd.conn.HandOver()
	h.Unsent, h.UnsentToBackend, h.FDs = unsent, unsentFar, []int{near, far}
	p.finished = true
	p.thread.Loop.Stop(&p.timer)
	h.backend.BeginTransit() // until Transferred
	p.upstream.Close()
	p.thread.Clients.remove(p)
	p.thread.handOver(h)
	return true
}

// RunLater implements loop.Runner: a new connection is handed over at once if a handover is
// in progress.
func (p *tcpProxy) RunLater() { p.thread.tryHandOver(p) }

// hasIdleBound reports whether the connection owns a backend connection that is no tunnel. A handover
// would leave it behind, so the client connection drains instead.
func (s *ServerH1) hasIdleBound() bool {
	return s.state != serverTunnel && s.thread.OwnsConnections(&s.owner)
}

package server

import (
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// A connection is deaf from its export until its import. So each thread walks through its clients, and detaches groups only
// while the process has fewer than maxInTransit sockets on their way. All others are served meanwhile. The thread repeats
// the walk for those that could not move, at growing intervals.
//
// A client that may still move is not asked to leave. The scan releases it to the drain when its obstacle is a lasting
// one, or when half of the drain's time is over. It can still move afterwards.

const (
	maxInTransit      = 64      // sockets; the last group may exceed it
	maxBytesInTransit = 4 << 20 // likewise
	scanAtOnce        = 1024    // clients per turn of the loop
	maxScanInterval   = time.Second
	// After retireAfter, the shared backend connections of a group that cannot move get no new requests. Those that cannot
	// move are mostly short, so the group then falls apart.
	retireAfter = time.Second
	// lastCall is the time before the exit at which requests are cut if they hold other connections.
	lastCall = 2 * time.Second
)

// scan is the state of a handover in a thread.
type scan struct {
	thread   *Thread
	give     func(*handover.Group) // nil unless a handover is in progress
	reads    handover.Formats      // of the receiver; 0: not known yet
	began    time.Duration         // loop time
	next     int                   // clients from this index on were visited in this pass
	interval time.Duration         // until the next pass
	timer    loop.Timer
	waits    atomic.Bool // for room in transit
	retires  bool        // this pass is the first one after retireAfter
	retired  bool        // that pass is over

	blocked map[engine.BackendConn]bool // in this pass, so that a large group is not explored from each of its clients
}

// standing has the obstacle at the last attempt to move a client, and the bit released. Client has one byte left for both.
type standing uint8

// released: the drain of the worker applies to the client.
const released standing = 1 << 7

func standingOf(o handover.Obstacle, isReleased bool) standing {
	if isReleased {
		return standing(o) | released
	}
	return standing(o)
}

func (c *Client) isReleased() bool                { return c.standing&released != 0 }
func (c *Client) obstacle() handover.Obstacle     { return handover.Obstacle(c.standing &^ released) }
func (c *Client) setObstacle(o handover.Obstacle) { c.standing = standingOf(o, c.isReleased()) }

// Export implements proxy.Proxy.Export.
func (srv *Server) Export(reads handover.Formats, give func(*handover.Group)) {
	srv.OnEachThread(func(t *Thread) {
		s := &t.scan
		if s.give == nil {
			s.began, s.retired = t.Loop.Now(), false
		}
		s.thread, s.give, s.reads, s.interval = t, give, reads, loop.Tick
		if reads != 0 {
			t.Clients.Each(func(c ClientConn) { c.clientInfo().setObstacle(handover.None) }) // another receiver may accept them
		}
		s.Expired(nil)
	})
}

// EndExport implements proxy.Proxy.EndExport.
func (srv *Server) EndExport() {
	srv.OnEachThread(func(t *Thread) {
		t.scan.give, t.scan.blocked = nil, nil
		t.Loop.Stop(&t.scan.timer)
		t.Clients.Each(t.release)
	})
}

// awaitsHandover reports whether the drain of the worker spares a client, because it may still move.
func (t *Thread) awaitsHandover(c *Client) bool { return t.scan.give != nil && !c.isReleased() }

// release applies the drain of the worker to a client, once.
func (t *Thread) release(conn ClientConn) {
	c := conn.clientInfo()
	if !t.Draining || c.isReleased() {
		return
	}
	c.standing |= released
	if h, ok := conn.(*ServerH2); ok && h.conn.Streams() > 0 && h.goawayBy == 0 {
		h.goawayBy = max(t.Loop.Now(), t.drainBegan+t.BusyGrace)
	}
	conn.Drain()
}

// Expired implements loop.Expirer: it begins a pass.
func (s *scan) Expired(*loop.Timer) {
	s.thread.Loop.Stop(&s.timer)
	s.next, s.blocked = s.thread.Clients.Length, nil
	s.retires = !s.retired && s.reads != 0 && s.thread.Loop.Now()-s.began >= retireAfter
	s.run()
}

// run continues the pass. The last client takes the place of a removed one, so a walk from the end misses none.
func (s *scan) run() {
	t := s.thread
	if s.give == nil || s.reads == 0 || s.timer.Armed() {
		return
	}
	for range scanAtOnce {
		if s.next = min(s.next, t.Clients.Length); s.next == 0 {
			// The pass is complete.
			s.retired = s.retired || s.retires
			s.blocked = nil
			t.Loop.Set(&s.timer, s.interval, s)
			s.interval = min(s.interval*5/4, maxScanInterval)
			return
		}
		if s.waits.Store(true); !t.Server.hasRoomInTransit() {
			return // until landed
		}
		s.waits.Store(false)
		s.next--
		s.visit(*t.Clients.At(s.next))
	}
	t.Loop.Post(s.run)
}

// visit moves the group of a client, or notes why it stays.
func (s *scan) visit(conn ClientConn) {
	t, c := s.thread, conn.clientInfo()
	if c.obstacle().IsLasting() {
		t.release(conn)
		return
	}
	isLast := t.Server.isLastCall()
	g := s.move(conn, isLast)
	if g.obstacle == handover.None {
		return
	}
	for _, b := range g.backends {
		if s.blocked == nil {
			s.blocked = map[engine.BackendConn]bool{}
		}
		if s.blocked[b] = true; s.retires {
			b.Retire()
		}
	}
	c.setObstacle(g.obstacle)
	if g.obstacle.IsLasting() || g.obstacle == handover.Version || t.isPastGrace() {
		t.release(conn)
	}
	if isLast && g.isHeld() {
		s.interval = loop.Tick
		g.cutCulprits()
	}
}

// isPastGrace reports whether half of the drain's time is over.
func (t *Thread) isPastGrace() bool { return t.Draining && t.Loop.Now() >= t.drainBegan+t.BusyGrace }

func (srv *Server) isLastCall() bool {
	end := srv.end.Load()
	return end != 0 && time.Until(time.Unix(0, end)) < lastCall
}

// offer moves an HTTP/1 connection between two requests if there is room, and reports whether it did. A pass may never
// find a busy connection in that state.
func (t *Thread) offer(h *ServerH1) bool {
	s := &t.scan
	if s.give == nil || s.reads == 0 || h.Req != nil && h.Req.x != nil || h.client.obstacle().IsLasting() || !t.Server.hasRoomInTransit() {
		return false
	}
	return s.move(h, false).obstacle == handover.None
}

func (srv *Server) hasRoomInTransit() bool {
	return srv.inTransit.Load() < maxInTransit && srv.bytesInTransit.Load() < maxBytesInTransit
}

// landed counts the end of a group's transit, and continues the scans that wait for that.
func (srv *Server) landed(g *handover.Group) {
	srv.inTransit.Add(-int64(len(g.Sockets())))
	srv.bytesInTransit.Add(-g.Binding.(*binding).bytes)
	if !srv.hasRoomInTransit() {
		return
	}
	for _, t := range srv.Threads {
		if t.scan.waits.Swap(false) {
			t.Loop.Post(t.scan.run)
		}
	}
}

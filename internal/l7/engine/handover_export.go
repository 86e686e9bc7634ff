package engine

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// An exchange is handed to another process in three steps, all in one loop iteration: Export reads the exchange's
// state, BackendConn.Export detaches the backend connection, and Leave ends the exchange in this process.
//
// Exchanges that share a connection move as a group, and the caller completes each step for the whole group before
// starting the next. Backend permits are freed only in the last step, when all connections are already detached. So a
// request that was waiting for a permit cannot start on a connection that is about to move.

// BackendConn is a connection to a backend that carries exchanges.
type BackendConn interface {
	// Obstacle returns what, if anything, prevents exporting the connection now. The second result lists the formats
	// that the receiving process must understand. The third is the size of the connection's state, not counting its
	// exchanges.
	Obstacle() (handover.Obstacle, handover.Formats, int)
	// Exchanges calls f for each exchange on the connection.
	Exchanges(f func(*Exchange))
	// Retire keeps new requests off the connection, provided that they can get another one.
	Retire()
	// Export removes the connection from the loop. Exported must follow.
	Export() handover.Backend
	// Exported accounts for the connection as closed in this process.
	Exported()
}

// Obstacle returns the reason why a client's exchange cannot be handed to another process now. If there is none, it
// returns the exchange's backend connection. The listener argument names the client connection's current listener,
// which a reload may have changed since the request began.
func (x *Exchange) Obstacle(listener string) (handover.Obstacle, BackendConn) {
	switch {
	case x.suspension != nil, x.handler != nil:
		return handover.Filter, nil
	case x.Finished:
		return handover.Busy, nil
	case x.folder.responds, x.Responder != nil && (!x.response.hasBegun() || x.Upstream == Upstream(x.Responder)):
		return handover.Cache, nil
	case x.body.state == bodyCollecting, x.body.spool.Unread() > 0, x.backlog != nil:
		return handover.Buffer, nil
	case x.Upstream == nil || !x.requestHeadSent || x.Session.Response != nil && !x.response.hasBegun():
		return handover.Busy, nil
	case x.admission.holdsUpWaiters():
		return handover.Busy, nil
	case x.needsFilters():
		return handover.Filter, nil
	case !x.Thread.Engine.View.Load().Has(x.Backend):
		return handover.Removed, nil
	case !x.fitsConfiguration(listener):
		if x.response.hasBegun() {
			return handover.Removed, nil
		}
		return handover.Filter, nil
	}
	switch up := x.Upstream.(type) {
	case *ClientH1:
		return handover.None, up
	case *RequestH2:
		if up.stream != nil {
			return handover.None, up.Client
		}
	}
	return handover.Busy, nil
}

// fitsConfiguration reports whether the current configuration still has the route and the filters that the exchange
// needs. If it does not, the handover must wait for this request to end. Handing over earlier would make the receiving
// process reject the whole group of connections, and a rejected group gets no second chance.
func (x *Exchange) fitsConfiguration(listener string) bool {
	v := x.Thread.Engine.View.Load()
	if v.Snapshot == x.View.Snapshot && listener == x.Session.Request.Listener {
		return true
	}
	s := x.exportRoute()
	if x.response.hasBegun() {
		s.Response = new(handover.Response)
	}
	req := *x.Session.Request
	req.Listener = listener
	_, err := v.Place(&s, &req)
	return err == nil
}

// needsFilters reports whether a filter has state that a later phase needs.
func (x *Exchange) needsFilters() bool {
	if x.PendingMirror != nil || !x.response.isTunnel() && !x.body.isComplete() && x.filtersRequestBody() {
		return true
	}
	if len(x.chain.bandwidth) > 0 && !x.response.isTunnel() {
		return true
	}
	if x.chain.borrowed > 0 && x.continuingFilters() != nil { // the receiver finds filters by their positions in the route
		return true
	}
	for i := range x.chain.Filters {
		if f := &x.chain.Filters[i]; f.Log != nil && !f.LogOnlyReleases {
			return true
		}
	}
	if x.response.hasBegun() {
		return !x.response.isTunnel() && x.FiltersResponseBody()
	}
	for i := range x.chain.Filters {
		if f := &x.chain.Filters[i]; f.hasLaterPhases() && !x.callMovable(f) {
			return true
		}
	}
	return false
}

// hasLaterPhases reports whether f takes part in the middle of an exchange: picking a backend, sending or retrying the
// request, or handling the response or failure. The Request and Log phases do not count.
func (f *Filter) hasLaterPhases() bool {
	return f.Pick != nil || f.Upstream != nil || f.Retry != nil || f.RetryStatus != nil || f.Response != nil || f.ResponseBody != nil ||
		f.Fail != nil
}

func (x *Exchange) callMovable(f *Filter) bool {
	var err error
	defer x.recoverPanic(f, "Movable", &err)
	return f.Movable != nil && (!f.Blocking || f.Upstream == nil) && f.Movable(&x.Session)
}

// Cut ends the exchange by force. It is used at the deadline of a drain, and when a worker is about to exit and this
// exchange blocks the handover of other connections.
func (x *Exchange) Cut() {
	if !x.Finished && x.suspension == nil {
		x.preempt(lb.Draining)
	}
}

// Export returns the exchange's state for a handover. Call it only if Obstacle has found no obstacle. The caller must
// add the client's details and the connection index to the state. The second result holds the exchange's route,
// filters, pool and backend in this process.
func (x *Exchange) Export() (handover.Exchange, Place) {
	s, req, t := &x.Session, x.Session.Request, &x.Timeout
	out := x.exportRoute()
	out.Request = handover.Request{Method: []byte(req.Method), Host: []byte(req.Host), Target: []byte(req.Target),
		Upgrade: []byte(req.Upgrade), Version: req.Version, Header: handover.FieldsOf(req.Header), Length: req.Length,
		MaxBody: x.body.max, Complete: x.body.isComplete(), Paused: x.body.isPaused(), HasInterim: x.interimSent}
	out.Attempt, out.Times = x.exportAttempt(), x.exportTimes()
	out.Timeout = handover.Timeout{Request: t.Request, Attempt: t.Attempt, Idle: t.Idle, Tunnel: t.Tunnel, Total: t.Total,
		DefaultRequest: t.DefaultRequest, DefaultIdle: t.DefaultIdle}
	out.BytesIn, out.BytesOut, out.LogFields = x.BytesIn, x.bytesOut, handover.FieldsOf(x.chosen().logFields)
	out.Private = x.private || stock.Of(s).IsRestricted
	out.InFlight = x.exportInFlight()
	if res := s.Response; res != nil {
		out.Response = &handover.Response{Status: x.status, Version: res.Version, Header: handover.FieldsOf(res.Header), Length: res.Length,
			Complete: x.responseComplete, Paused: x.responsePaused}
	}
	if r, ok := x.Upstream.(*RequestH2); ok {
		out.BackendStream = r.stream.ID()
	}
	if t := x.trace; t != nil {
		out.Trace = &handover.Trace{ID: t.Trace, Span: t.Span, Parent: t.parent, Attempt: t.attempt.id, Sampled: t.Sampled}
	}
	chain, _ := x.chain.continuing(out.Filters, x.response.hasBegun())
	return out, Place{view: x.View, route: x.Route, chain: chain, pool: x.Pool(), Backend: x.Backend}
}

// StateBytes estimates the size of the result of Export.
func (x *Exchange) StateBytes() int {
	req := x.Session.Request
	n := handover.ExchangeBytes + len(req.Method) + len(req.Host) + len(req.Target) + len(req.Upgrade) + len(x.body.data) +
		handover.FieldBytes(req.Header) + handover.FieldBytes(x.body.trailers) + handover.FieldBytes(x.chosen().logFields)
	if res := x.Session.Response; res != nil {
		n += handover.FieldBytes(res.Header)
	}
	return n
}

// exportRoute returns the fields that View.Place uses to look up the route, pool, backend and filters.
func (x *Exchange) exportRoute() handover.Exchange {
	s := handover.Exchange{Route: handover.Route{Match: config.MatchKey(x.Route.Config.Match)}, Pool: x.Session.Pool.Name,
		Backend: handover.BackendID(x.Backend.ID()), Filters: x.continuingFilters()}
	if x.Route.rule != nil {
		s.Route.Position = x.Route.rule.Position
	}
	return s
}

// continuingFilters returns the names of the filters that will keep running after the handover. The list has one
// element per filter in the chain, with "" for a filter that does not continue. It is nil if none continues.
func (x *Exchange) continuingFilters() (names []string) {
	for i := range x.chain.Filters {
		if f := &x.chain.Filters[i]; (f.Log != nil || !x.response.hasBegun() && f.hasLaterPhases()) && x.callMovable(f) {
			if names == nil {
				names = make([]string, len(x.chain.Filters))
			}
			names[i] = f.Name
		}
	}
	return names
}

func (x *Exchange) exportAttempt() handover.Attempt {
	a := handover.Attempt{Number: x.Session.Attempt, Unprocessed: x.history.unprocessed, MaybeProcessed: x.history.maybeProcessed,
		ByBalancer: x.pickedByBalancer, Reused: x.connectionReused, HashKey: x.chosen().hash}
	if !x.response.hasBegun() && x.body.state != bodyDropped && x.body.spool == nil && !x.filtersRequestBody() {
		a.CanReplay, a.Body, a.Trailers = true, slices.Clone(x.body.data), handover.FieldsOf(x.body.trailers)
	}
	switch up := x.Upstream.(type) {
	case *ClientH1:
		a.Offset, a.InterimBytes = up.res.requestOffset, up.res.interimBytes
	case *RequestH2:
		a.Offset, a.InterimBytes = up.requestOffset, up.interimBytes
		a.Connect, a.WebSocketKey = up.tunnel != httpmsg.NoTunnel, []byte(up.webSocketKey)
	}
	return a
}

func (x *Exchange) exportTimes() handover.Times {
	l, start := x.Thread.Loop, x.StartedAt
	t := handover.Times{Start: x.Session.Start, Age: l.Now() - start, Dispatched: x.dispatchedAt - start, Attempted: x.attemptedAt - start,
		Sent: x.requestSentAt - start, Responded: x.respondedAt - start, Wait: l.Left(&x.Timer), Extra: x.extraWait}
	if x.Deadline > 0 {
		t.Deadline = max(time.Nanosecond, x.Deadline-l.Now())
	}
	return t
}

// Leave ends an exported exchange in the sending process. Filters that are not listed in continuing run their Log
// phases now. Leave writes no access log line, because the receiving process will. The downstream gets no more calls.
//
// Leave also calls BeginTransit, so that the request still counts in its backend's load while it moves.
func (x *Exchange) Leave(continuing []string) {
	t := x.Thread
	x.countBytes()
	t.recorder.End(x.recordID, x.status, t.Loop.Now()-x.StartedAt)
	if x.trace != nil {
		t.traces.Put(x.trace)
	}
	ending := slices.Clone(x.chain.Filters)
	for i, name := range continuing {
		if name != "" {
			ending[i].Log = nil
		}
	}
	x.chain = new(NewChain(ending))
	// Copy the request, because it points into the downstream's buffers, which a Blocking Log phase may outlive.
	x.Session.Request, x.Parsed = httpmsg.CloneRequest(x.Session.Request), nil
	x.Downstream, x.Owner, x.Pacer, x.trace, x.dispatchedAt = Discard{}, nil, nil, nil, 0
	x.Thread.spare.origins.Fill(&x.internal).InternalClient = Discard{}
	x.Backend.BeginTransit()
	x.load.isObserved = true // the receiving process reports the outcome
	x.DetachUpstream()
	x.Finish(nil)
}

// Obstacle implements BackendConn, as do the four methods below.
func (c *ClientH1) Obstacle() (handover.Obstacle, handover.Formats, int) {
	switch {
	case c.use == useBound:
		return handover.Shared, 0, 0
	case c.State == clientHead && len(c.res.head) > 0, c.State == clientDelayed:
		return handover.Busy, 0, 0
	}
	o, needs := handover.CheckTransport(c.Transport)
	return o, needs, handover.SocketBytes(c.Transport) + c.res.body.StateBytes()
}

func (c *ClientH1) Exchanges(f func(*Exchange)) { f(c.exchange) }

func (c *ClientH1) Retire() {}

func (c *ClientH1) Export() handover.Backend {
	res := c.res
	s := &handover.BackendH1{Chunked: res.chunkedRequest, Method: []byte(res.method), Upgrade: res.upgradeRequested}
	if c.State == clientBody {
		s.Body, s.UntilClose = new(res.body.Export()), res.parser.Framing == h1.UntilClose
	}
	c.State = clientClosed
	socket := handover.Detach(c.Transport)
	return handover.Backend{Socket: socket, Written: c.Conn.Written(), H1: s}
}

func (c *ClientH1) Exported() {
	c.detach()
	c.Endpoint.connectionClosed(c.Thread)
}

// Obstacle implements BackendConn, as do the four methods below.
func (c *clientH2) Obstacle() (handover.Obstacle, handover.Formats, int) {
	busy := c.closed || c.reserved > 0 || len(c.failures) > 0 || !c.conn.CanExport()
	c.conn.Each(func(s *h2.Stream) { busy = busy || s.Owner.(*RequestH2).exchange == nil })
	if busy {
		return handover.Busy, 0, 0
	}
	o, needs := handover.CheckTransport(c.transport)
	return o, needs | handover.H21, c.conn.Size() + handover.SocketBytes(c.transport)
}

func (c *clientH2) Exchanges(f func(*Exchange)) {
	c.conn.Each(func(s *h2.Stream) {
		if x := s.Owner.(*RequestH2).exchange; x != nil {
			f(x)
		}
	})
}

func (c *clientH2) Retire() {
	if !c.endpoint.atLimit(c.limits) && c.reserved == 0 {
		c.conn.Drain()
	}
}

func (c *clientH2) Export() handover.Backend {
	now := c.thread.Loop.Now()
	// Unlink the requests from their streams. These requests are not recycled, but left to the garbage collector.
	c.conn.Each(func(s *h2.Stream) { s.Owner.(*RequestH2).stream = nil })
	s := &handover.BackendH2{Conn: c.conn.Export(now), SilentFor: now - max(c.lastReceived, c.busySince),
		Pings: c.pings.spent, PingAge: now - c.pings.lastAt,
		PingOpened: c.pings.opened}
	socket := handover.Detach(c.transport)
	return handover.Backend{Socket: socket, Written: c.socket.Written(), H2: s}
}

func (c *clientH2) Exported() { c.unregister() }

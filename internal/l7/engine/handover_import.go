package engine

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/handover"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Place holds the route, filters, pool and backend with which an exchange continues after a handover.
type Place struct {
	view    *View
	route   *Route
	chain   *Chain
	pool    *Pool
	host    route.Host
	Backend *Backend
}

// Place looks up the Place for an exchange that comes from another process. req is its request. Place fails if v lacks
// the backend, or a route or filter that the exchange still needs. Any goroutine may call it.
func (v *View) Place(s *handover.Exchange, req *l7.Request) (Place, error) {
	p := Place{view: v, Backend: v.Backend(s.Backend.ID())}
	if p.Backend == nil {
		return p, fmt.Errorf("no backend %s in pool %q", s.Backend.Address, s.Backend.Pool)
	}
	p.pool = cmp.Or(v.ByName[s.Pool], p.Backend.Pool)
	probe := v.trialExchange(req)
	l, answered := v.Listeners[req.Listener], s.Response != nil
	if l == nil || l.Index == nil {
		return p, fmt.Errorf("no listener %q with routes", req.Listener)
	}
	// The code below looks for the request's original route. As a fallback, route the request again. That may select a
	// different route, because filters may have changed the request and a reload may have changed the routes.
	r, _ := probe.selectRoute(l)
	isSame := func(r *Route) bool {
		return r != nil && r.rule != nil && r.rule.IsOn(req.Listener) && config.MatchKey(r.Config.Match) == s.Route.Match
	}
	if at := s.Route.Position; 0 <= at && at < len(v.Config.Routes) && isSame(v.Routes[at]) {
		r = v.Routes[at]
	}
	if r == nil || !answered && !isSame(r) {
		return p, errors.New("the route of a request is gone")
	}
	var same bool
	p.route, p.chain = l.Common.join(r)
	p.chain, same = p.chain.continuing(s.Filters, answered)
	if !same && !answered {
		return p, errors.New("the route of a request has other filters now")
	}
	if !answered && !httpmsg.ValidRequestLine(req) {
		return p, httpmsg.ErrRequestLine
	}
	p.host = probe.namedHost
	return p, nil
}

// continuing returns a copy of the chain, reduced to the phases that still run after a handover. The names argument
// lists the filters to keep; see continuingFilters. If that list does not fit c, the result is an empty chain and
// false.
func (c *Chain) continuing(names []string, answered bool) (*Chain, bool) {
	if len(names) == 0 {
		return &noChain, true
	}
	if !slices.EqualFunc(names, c.Filters, func(name string, f Filter) bool { return name == "" || name == f.Name && f.Movable != nil }) {
		return &noChain, false
	}
	filters := make([]Filter, len(names))
	for i, f := range c.Filters {
		switch {
		case names[i] == "":
		case answered:
			filters[i] = Filter{Filter: stock.Unpack(l7.Filter{Name: f.Name, Blocking: f.Blocking, Log: f.Log}), times: f.times}
			filters[i].Movable, filters[i].LogOnlyReleases = f.Movable, f.LogOnlyReleases
			filters[i].Borrows, filters[i].blocking = f.Borrows, f.blocking
		default:
			f.RequestBody, f.Stage = nil, nil
			filters[i] = f
		}
	}
	return new(NewChain(filters)), true
}

// ImportExchange continues a handed-over exchange for d. req must stay valid until Done. The exchange must already be
// counted in its backend's load. The caller must then call ImportBackend and Exchange.Resume.
func (t *Thread) ImportExchange(d Downstream, req *l7.Request, s *handover.Exchange, p *Place) *Exchange {
	x, a, limit := t.NewExchange(d), &s.Attempt, &s.Timeout
	x.register(req, p.view)
	if x.kind != KindPeer {
		x.client = x.Session.Client()
	}
	x.setRoute(p.route)
	x.useChain(p.chain)
	// This process does not know which conditional filters have run, so assume that none has. That is the safe choice:
	// a retry will remove any header fields that those filters should have verified.
	x.skipped = math.MaxUint64
	x.SetPool(p.pool)
	x.setBackend(p.Backend)
	x.Authority, _ = h1.ParseAuthority(req.HostOrLocal())
	x.Timeout = config.RouteTimeout{Request: limit.Request, Attempt: limit.Attempt, Idle: limit.Idle,
		Tunnel: limit.Tunnel, Total: limit.Total,
		DefaultRequest: limit.DefaultRequest, DefaultIdle: limit.DefaultIdle}
	x.namedHost, x.enteredFilters, x.private, x.BytesIn, x.bytesOut = p.host, x.turnaround, s.Private, s.BytesIn, s.BytesOut
	x.counted = telemetry.Bytes{In: s.BytesIn, Out: s.BytesOut} // Leave has counted them in the sender
	x.body.ended, x.body.max, x.interimSent = s.Request.Complete, s.Request.MaxBody, s.Request.HasInterim
	x.Session.Attempt, x.history.unprocessed, x.history.maybeProcessed = a.Number, a.Unprocessed, a.MaybeProcessed
	x.setHash(a.HashKey)
	x.history.retries = max(0, a.Number-1)
	x.requestHeadSent, x.pickedByBalancer, x.connectionReused = true, a.ByBalancer, a.Reused
	x.body.trailers = a.Trailers.Header()
	x.body.add(t.Loop, a.Body)
	if !a.CanReplay {
		x.body.drop(t.Loop)
	}
	for _, f := range s.LogFields[:min(len(s.LogFields), telemetry.MaxOwnFields)].Header() {
		x.choose().logFields.Set(f.Name, f.Value)
	}
	if res := s.Response; res != nil {
		x.Session.Response = &l7.Response{Status: res.Status, Version: res.Version, Header: res.Header.Header(), Length: res.Length}
		x.status, x.response, x.responseComplete = res.Status, responseSent, res.Complete
		if s.IsTunnel() {
			x.response = tunnelOpen
		}
		x.readsAhead = x.mayReadAhead(x.Session.Response)
	}
	x.importTimes(&s.Times)
	x.importInFlight(s.InFlight)
	x.beginLoad()
	if s.Response != nil {
		x.load.hasHead, x.load.answeredAt = true, t.Loop.Now()
		x.load.isLong, x.load.wantsTunnel = true, false
	}
	x.noteRequestProgress()
	if from := s.Trace; from != nil {
		x.trace = t.traces.Get()
		x.trace.Trace, x.trace.Span, x.trace.Sampled, x.trace.parent, x.trace.serves = from.ID, from.Span, from.Sampled, from.Parent, true
		x.trace.attempt = attemptSpan{id: from.Attempt, backend: x.Backend, number: a.Number, start: x.attemptedAt, status: x.status}
	}
	x.recordID = t.recorder.Begin(&x.Session)
	p.Backend.requests.Settle()
	return x
}

func (x *Exchange) importTimes(t *handover.Times) {
	now := x.Thread.Loop.Now()
	start := now - t.Age
	x.Session.Start, x.StartedAt, x.progressAt, x.extraWait = t.Start, start, now, t.Extra
	x.dispatchedAt, x.attemptedAt, x.requestSentAt, x.respondedAt = start+t.Dispatched, start+t.Attempted, start+t.Sent, start+t.Responded
	if t.Deadline > 0 {
		x.Deadline = now + t.Deadline
	}
	switch {
	case x.response.isTunnel():
		x.setTimer(waitTunnel, t.Wait)
	case x.response.hasBegun():
		x.setTimer(waitResponseBody, t.Wait)
	case x.body.isComplete():
		x.setTimer(waitResponseHead, t.Wait)
	default:
		x.body.deadline = now + t.Wait
		x.setTimer(waitRequestBody, t.Wait)
	}
}

// ImportBackend continues a handed-over backend connection. The `all` argument lists the connection's exchanges, and
// states[i] is the exported state of all[i]. The connection closes once the exchanges have ended, because the settings
// with which it was opened are unknown.
func (t *Thread) ImportBackend(s *handover.Backend, all []*Exchange, states []*handover.Exchange) {
	b := all[0].Backend
	b.Endpoint.Open.Add(1)
	b.Endpoint.permits.Load().Settle()
	if s.H1 != nil {
		t.importH1(s, all[0], states[0])
		return
	}
	now, h := t.Loop.Now(), s.H2
	c := &clientH2{thread: t, endpoint: b.Endpoint, group: new(groupH2), limits: &b.Pool.Config.Connections, settingsReceived: true,
		goawayNoted: true, openedAt: now, idleSince: now, lastReceived: now - h.SilentFor,
		pings: pingBudget{spent: h.Pings, lastAt: now - h.PingAge, opened: h.PingOpened}}
	c.transport = s.Socket.AttachBackend(t.Loop, &c.socket, c, s.Written)
	c.conn, c.rtt = h2.Import(h.Conn, c, now), c.transport.RTT()
	c.conn.UseSpares(&c.thread.SparesH2)
	c.conn.Drain()
	for i, x := range all {
		r, a := c.newRequest(x), &states[i].Attempt
		r.stream, r.headReceived = c.conn.Stream(states[i].BackendStream), x.response.hasBegun()
		r.stream.Owner, x.Upstream = r, r
		r.requestOffset, r.interimBytes, r.webSocketKey = a.Offset, a.InterimBytes, string(a.WebSocketKey)
		if x.response.isTunnel() {
			r.tunnel = httpmsg.TunnelOpen
		} else if a.Connect && !x.response.hasBegun() {
			r.tunnel = httpmsg.TunnelRequested
		}
	}
	c.setTimer()
	c.scheduleFlush()
}

func (t *Thread) importH1(s *handover.Backend, x *Exchange, state *handover.Exchange) {
	b, h := x.Backend, s.H1
	c := &ClientH1{Thread: t, Endpoint: b.Endpoint, Limits: &b.Pool.Config.Connections, OpenedAt: t.Loop.Now(), use: useOnce}
	c.Transport = s.Socket.AttachBackend(t.Loop, &c.Conn, c, s.Written)
	c.attach(x)
	res := c.res
	res.method, res.chunkedRequest, res.upgradeRequested, res.requestSent = string(h.Method), h.Chunked, h.Upgrade, x.body.isComplete()
	res.requestOffset, res.interimBytes, res.started = state.Attempt.Offset, state.Attempt.InterimBytes, x.response.hasBegun()
	x.Upstream = c
	switch {
	case x.response.isTunnel():
		c.State = clientTunnel
		if x.body.isComplete() {
			c.Transport.CloseWrite() // the sending process may not have sent the FIN yet
		}
	case h.Body != nil:
		c.State = clientBody
		res.parser.Reset()
		res.body.Import(h.Body, &x.View.Limits)
		if h.UntilClose {
			res.parser.Framing = h1.UntilClose
		}
	}
	c.noteLongLived()
}

// Resume restarts the exchange once both of its sides have been imported.
func (x *Exchange) Resume(s *handover.Exchange) {
	if !x.response.hasBegun() {
		x.pickMatching(func(b *Backend) bool { return b == x.Backend }) // counts the backend as tried
		x.BuildUpstreamRequest()
		// The backend already has the request. Run the Upstream phases again anyway, so that the filters rebuild their
		// per-request values (Locals) in this process.
		_ = x.EditUpstreamRequest(len(x.chain.Filters))
	}
	if s.Request.Paused {
		x.body.paused = true
		x.Downstream.PauseBody()
	}
	if s.Response != nil && s.Response.Paused {
		x.responsePaused = true
		x.Upstream.PauseBody()
	}
	x.replayEvents(x.Serial, nil)
}

// CloseForbidden ends the imported requests and connections whose backends were fenced or disabled during the handover.
func (t *Thread) CloseForbidden(arrived []*Backend) {
	v := t.Engine.View.Load()
	if slices.ContainsFunc(arrived, func(b *Backend) bool { return v.fenced[b.ID()] != "" }) {
		t.closeFenced(v.fenced)
	}
	if slices.ContainsFunc(arrived, func(b *Backend) bool { return v.ending[b.ID()].EndsStreams() || v.moved[b.ID()] }) {
		t.endOverridden(v)
	}
}

package engine

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// poolCall is the downstream of a request that a handler sends to a pool. It runs on the thread of the handler's own
// request, with that request's route, client and trace.
type poolCall struct {
	Discard
	stream   bridge.Stream
	from     *handlerCall
	exchange *Exchange // nil before the start and after the end
	stall    stallTimer

	hasHead, isPaused bool
	hasSentAll        bool // the exchange has the end of the request body, or of the tunnel's bytes
	isClosed          bool // the handler has closed its end of the tunnel
}

// caller is what a handler's requests to pools inherit from the client's request, and what they report back to it.
type caller struct {
	parent           Parent
	route            *Route
	timeout          config.RouteTimeout
	ownHash          uint64
	listener, scheme string
	unverified       l7.Header

	waiting int // requests that have no response head yet
	paused  int // requests whose backend has yet to read what the handler has written

	tried Tried // the last maxRemembered backends that a balancer has picked for these requests

	// These describe the latest request.
	pool    *Pool
	attempt AttemptSummary
	failure *l7.Error
}

// maxRemembered bounds caller.tried, because a handler may send any number of requests.
const maxRemembered = 32

// remember makes the handler's later requests prefer other backends than b.
func (c *caller) remember(b *Backend) {
	if !c.tried.has(b) {
		c.tried = append(c.tried[max(0, len(c.tried)+1-maxRemembered):], b)
	}
}

// callerOf returns nil unless the client is a handler's request to a pool.
func callerOf(client picker) *caller {
	if x, ok := client.(*Exchange); ok && x.kind == KindPoolCall {
		return &x.internal.InternalClient.(*poolCall).from.caller
	}
	return nil
}

// Send implements bridge.Pools.
func (c *handlerCall) Send(pool string, req *l7.Request) *bridge.Stream {
	p, t := &poolCall{from: c, hasSentAll: req.Length == 0}, c.thread
	p.stream.Init(func() { t.Loop.Post(p.pump) })
	t.streams.add(&p.stream, func() {})
	t.Loop.Post(func() { p.start(pool, req) })
	return &p.stream
}

func (p *poolCall) start(name string, req *l7.Request) {
	c, t, from := p.from, p.from.thread, &p.from.caller
	// A handler may run for hours, so it gets the current pools. But a reload must not fail a request in progress by
	// removing its pool.
	parent, current := from.parent, t.Engine.View.Load()
	guarded := current.guards.ofPool(name)
	if current.ByName[name] != nil || c.exchange == nil {
		parent.view = current
	} else {
		guarded = slices.Concat(parent.view.guards.ofPool(name), current.deletedGuards[name])
	}
	pool := parent.view.ByName[name]
	if pool == nil {
		e := &l7.Error{Status: 503, Reason: lb.NoHealthyBackend, Err: fmt.Errorf("the handler names the unknown pool %q", name)}
		if c.exchange != nil {
			from.pool, from.attempt, from.failure = nil, AttemptSummary{}, e
		}
		p.stream.DeliverEnd(e, nil)
		p.Done()
		return
	}
	for _, field := range guarded {
		if from.repeatsClient(req.Header, field) {
			req.Header.Del(field)
		}
	}
	req.Client, req.Local, req.Listener, req.Scheme, req.Version = c.Client, c.Local, from.listener, from.scheme, l7.HTTP11
	if c.Version > l7.HTTP11 {
		req.Version = c.Version
	}
	t.Start(p, &Internal{
		Kind: KindPoolCall, Request: req, Route: from.route, Pool: pool, Parent: parent,
		Deadline: t.Loop.Now() + from.timeout.Total, timeout: &from.timeout,
	})
}

// unverifiedFields returns the fields that some backend may trust, and that no filter has set or verified; see guards.
// They are needed even if the request's configuration has no guards, because a reload may add some while the handler runs.
func (x *Exchange) unverifiedFields() (all l7.Header) {
	for _, f := range x.Session.Request.Header {
		if httpfield.BelongsToClient(f.Name) && len(x.withoutUnverified(l7.Header{f}, []string{strings.ToLower(f.Name)})) == 0 {
			all = append(all, f)
		}
	}
	return all.Clone()
}

// repeatsClient reports whether a field still has a value that the client has sent. Only whole values count, because
// a client could otherwise guess the handler's own credentials piece by piece.
func (c *caller) repeatsClient(h l7.Header, name string) bool {
	for sent := range c.unverified.Values(name) {
		if slices.Contains(slices.Collect(h.Values(name)), sent) {
			return true
		}
	}
	return false
}

func (p *poolCall) Started(x *Exchange) {
	p.exchange = x
	x.body.ended, x.client = p.hasSentAll, x.internal.client()
	x.setHash(p.from.caller.ownHash)
	p.from.caller.waiting++
	p.report(x)
	// The client's timer was set before anyone knew that its request goes to a gRPC pool.
	if first := p.from.exchange; first != nil && first.suspension == nil && first.wait == waitRequestBody && first.allowsSilence() {
		first.extendBodyDeadline(0)
		first.waitForResponse()
	}
}

// pump passes on what the handler has done since the last call.
func (p *poolCall) pump() {
	p.stream.Take(p.isPaused, func(o bridge.Output) {
		x, end := p.exchange, o.End == io.EOF
		if x == nil {
			return
		}
		if o.End != nil && !end {
			x.ClientGone(o.End)
			return
		}
		if o.IsClosed && end {
			p.isClosed, x.Timeout.Tunnel = true, min(x.Timeout.Tunnel, tunnelLinger)
			x.RestartTimer()
		}
		if !p.hasSentAll && (len(o.Data) > 0 || end) {
			p.hasSentAll = end
			x.RequestBody(o.Data, end && len(o.Trailers) == 0)
			if len(o.Trailers) > 0 && p.exchange != nil {
				x.RequestTrailers(o.Trailers)
			}
		}
		if o.HasRoom && p.exchange != nil {
			x.ClientWritable()
		}
	})
}

func (p *poolCall) SendInterim(status int, h l7.Header) {
	p.stream.DeliverHead(&l7.Response{Status: status, Header: h.Clone()})
}

func (p *poolCall) SendHead(res *l7.Response, end bool) {
	if p.exchange.generated {
		return // the handler gets the error instead, in Ended
	}
	p.endWait()
	p.report(p.exchange)
	p.hasHead, p.hasSentAll = true, p.hasSentAll && res.Status != 101
	p.stream.DeliverHead(&l7.Response{
		Status: res.Status, Version: res.Version, Header: res.Header.Clone(), Length: res.Length, Upgrade: strings.Clone(res.Upgrade),
	})
	if end {
		p.stream.Deliver(nil, true)
	}
}

func (p *poolCall) SendBody(data []byte, end bool) {
	if p.hasHead {
		p.stream.Deliver(data, end)
		p.stall.watch(p.exchange, &p.stream, p)
	}
	if p.isClosed {
		p.exchange.endTunnelSoon()
	}
}

func (p *poolCall) SendTrailers(h l7.Header) {
	if p.hasHead {
		p.stream.DeliverEnd(io.EOF, h.Clone())
	}
}

func (p *poolCall) HasClient() bool { return true }
func (p *poolCall) Buffered() int   { return p.stream.Unread() }
func (p *poolCall) Room() int       { return HighWater }
func (p *poolCall) PauseBody()      { p.setPaused(true) }

// Stalled implements StalledClient. A handler that cannot write to its client stops reading from the pool.
func (p *poolCall) Stalled() time.Duration {
	if x := p.from.exchange; x != nil && p.exchange.responsePaused {
		return x.ClientStalled()
	}
	return 0
}

func (p *poolCall) ResumeBody() {
	p.setPaused(false)
	p.stream.Wake()
}

func (p *poolCall) setPaused(paused bool) {
	switch {
	case paused && !p.isPaused:
		p.from.caller.paused++
	case !paused && p.isPaused:
		p.from.caller.paused--
	}
	p.isPaused = paused
}

func (p *poolCall) Ended(x *Exchange) {
	if !p.hasHead {
		p.endWait()
	}
	// A request that the handler has cancelled, such as the slower of two, must not hide the one that it has used.
	isCancelled := x.Failure != nil && x.Failure.Reason == lb.ClientAbort
	if !isCancelled || p.from.caller.attempt.Backend == nil {
		p.report(x)
	}
	if x.Failure != nil {
		p.stream.DeliverEnd(x.Failure, nil)
	}
}

func (p *poolCall) Done() {
	p.exchange = nil
	p.setPaused(false)
	p.from.thread.Loop.Stop(&p.stall.Timer)
	p.stream.Detach()
	p.stream.DeliverEnd(io.ErrUnexpectedEOF, nil) // has no effect after a complete response
	p.from.thread.streams.remove(&p.stream)
}

// endWait restarts the handler's own timeout.request, which does not expire while the handler waits for a pool.
// Otherwise it would always expire first, and neither the pool nor the handler could try another backend.
func (p *poolCall) endWait() {
	p.from.caller.waiting--
	if x := p.from.exchange; x != nil && x.wait == waitResponseHead && x.suspension == nil {
		x.waitForResponse()
	}
}

func (p *poolCall) report(x *Exchange) {
	if c := &p.from.caller; p.from.exchange != nil {
		c.pool, c.attempt, c.failure = x.Pool(), x.Summary(), x.Failure
	}
}

// describe adds the handler's latest request to the record of the client's request.
func (c *caller) describe(o *telemetry.Record) {
	if c.pool != nil {
		o.Pool = c.pool.Name
	}
	if a := c.attempt; a.Backend != nil {
		o.Backend, o.Attempts, o.Connect, o.FirstByte = a.Backend.Address, a.Attempts, a.Connect, a.FirstByte
	}
	e := c.failure
	if e == nil || e.Reason == lb.ClientAbort {
		return
	}
	passedOn := o.Reason == "" && (o.Status >= 500 || o.Status == e.Status)
	if passedOn || o.Err == errShortHandler {
		o.Reason, o.Source, o.Err = e.Reason, e.Source, e.Err
	}
}

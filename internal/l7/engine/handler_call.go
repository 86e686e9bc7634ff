package engine

import (
	"cmp"
	"errors"
	"io"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

const (
	// handlerBytes estimates the goroutines and buffers of one call. A worker admits a call of any client for each
	// 2*handlerBytes of limits.memory, up to maxHandlers, so that the reserve of fairshare.Counter fits too.
	handlerBytes = 48 << 10
	maxHandlers  = 1 << 15

	// tunnelLinger is how long a tunnel that Go code has closed waits for the other side to close too.
	tunnelLinger = 5 * time.Second
)

var (
	errManyHandlers = errors.New("the client has used up its share of the handlers; raise limits.memory")
	errShortHandler = errors.New("the handler has ended before its response was complete")
	errStopped      = errors.New("the proxy has stopped")
)

// handlerCall is the upstream of a request that a program's handler serves. It speaks HTTP/1.1 over a bridge.Stream.
// There is never a second attempt. The call may outlive its exchange, because a goroutine cannot be stopped.
type handlerCall struct {
	bridge.Call
	thread   *Thread
	exchange *Exchange // nil once the response is complete or abandoned
	owner    fairshare.Client
	cancel   func() // nil unless the handler has started and still counts in its client's share
	caller   caller
	stall    stallTimer

	hasHead, isTunnel, isPaused bool
	isClosed                    bool // the handler has closed its end of the tunnel
}

// callHandler takes the place of the attempts at a pool.
func (x *Exchange) callHandler(pool *Pool) {
	x.SetPool(pool)
	c := &handlerCall{thread: x.Thread, exchange: x, owner: x.ShareOwner()}
	pump := c.pump
	c.Stream.Init(func() { c.thread.Loop.Post(pump) })
	x.Upstream, x.handler = c, c
	x.BuildUpstreamRequest()
	if x.trace != nil {
		x.trace.attempt.id = x.trace.Span
		x.propagateTrace()
	}
	x.upstreamPhases(0)
}

// admitHandler counts the call in its client's share, or else fails the request. SendHead must follow.
func (x *Exchange) admitHandler() bool {
	en := x.Thread.Engine
	if !en.Handlers.Acquire(x.handler.owner, int(min(maxHandlers, en.Memory.Limit.Load()/(2*handlerBytes)))) {
		x.failAttempt(&l7.Error{Status: 503, Reason: lb.Overload, Err: errManyHandlers})
		return false
	}
	return true
}

func (c *handlerCall) SendHead(req *l7.Request, end bool) {
	x, t := c.exchange, c.thread
	out := h1.EncodeOptions{Length: -1, Upgrade: req.Upgrade}
	switch {
	case end && httpmsg.NeedsContentLength(req.Method):
		out.Framing, out.Length = h1.Length, 0
	case end:
	case req.Length >= 0:
		out.Framing, out.Length = h1.Length, req.Length
	default:
		out.Framing = h1.Chunked
	}
	res := x.newResponseH1()
	res.method, res.chunkedRequest, res.requestSent = req.Method, out.Framing == h1.Chunked, end
	// With the raw path, a middleware that exempts /public/ would admit /public/../admin on the route for /admin.
	t.Scratch = h1.AppendRequest(t.Scratch[:0], req.Method, urlpath.Normal(req.Target), req.Host, req.Header, out)
	c.Stream.Deliver(t.Scratch, false)

	in := x.Session.Request
	client, port := cmp.Or(x.internal.client(), x.Session.Client()).Unmap(), uint16(0)
	if client == in.Client.Addr().Unmap() {
		port = in.Client.Port()
	}
	c.Client, c.Local, c.Version = netip.AddrPortFrom(client, port), in.Local, in.Version
	c.TLS, c.Route, c.Pools = x.Session.TLS(), x.Route.Name, c
	c.caller = caller{
		parent: Parent{view: x.View, trace: x.trace.context(), client: client}, route: x.Route, timeout: x.Timeout, ownHash: x.chosen().hash,
		listener: in.Listener, scheme: strings.Clone(x.Session.Scheme()), unverified: x.unverifiedFields(),
	}
	x.Timeout.Attempt = 0 // it is for the handler's requests to pools
	c.cancel = x.chain.handler(&c.Call)
	t.streams.add(&c.Stream, c.cancel)
}

func (c *handlerCall) SendBody(p []byte, end bool) {
	res, t := c.exchange.responseH1, c.thread
	defer c.stall.watch(c.exchange, &c.Stream, c)
	switch {
	case c.isTunnel:
		c.Stream.Deliver(p, end)
		if c.isClosed {
			c.exchange.endTunnelSoon()
		}
		return
	case !res.chunkedRequest:
		c.Stream.Deliver(p, false)
	case len(p) > 0:
		t.Scratch = h1.AppendChunkHeader(t.Scratch[:0], len(p))
		c.Stream.Deliver(t.Scratch, false)
		c.Stream.Deliver(p, false)
		c.Stream.Deliver(crlf, false)
	}
	if end {
		c.SendTrailers(nil)
	}
}

func (c *handlerCall) SendTrailers(h l7.Header) {
	res, t := c.exchange.responseH1, c.thread
	res.requestSent = true
	if res.chunkedRequest {
		t.Scratch = h1.AppendLastChunk(t.Scratch[:0], h)
		c.Stream.Deliver(t.Scratch, false)
	}
}

func (c *handlerCall) PauseBody()    { c.isPaused = true }
func (c *handlerCall) Buffered() int { return c.Stream.Unread() }

func (c *handlerCall) ResumeBody() {
	c.isPaused = false
	c.Stream.Wake()
}

func (c *handlerCall) Abort() {
	x := c.exchange
	c.exchange = nil
	c.thread.Loop.Stop(&c.stall.Timer)
	// After a FIN in each direction, the handler must be free to pass on the last bytes.
	endedInOrder := c.isTunnel && x.body.isComplete() && x.responseComplete
	if c.cancel != nil && !endedInOrder {
		c.cancel()
	}
	c.Stream.Detach()
	c.Stream.DeliverEnd(io.EOF, nil)
	c.Stream.Wake()
}

// pump passes on what the handler has done since the last call.
func (c *handlerCall) pump() {
	c.Stream.Take(c.isPaused, func(o bridge.Output) {
		if o.HasRoom && c.exchange != nil {
			c.exchange.upstreamWritable()
		}
		for p := o.Data; len(p) > 0 && c.exchange != nil; {
			p = c.receive(p)
		}
		if o.End != nil && c.exchange != nil {
			c.receiveEnd(o)
		}
		if o.IsReleased && c.exchange == nil && c.cancel != nil {
			c.cancel = nil
			c.thread.streams.remove(&c.Stream)
			c.thread.Engine.Handlers.Release(c.owner)
		}
	})
}

// receive handles the first part of p, and returns the rest.
func (c *handlerCall) receive(p []byte) []byte {
	x := c.exchange
	switch {
	case !c.hasHead:
		return c.receiveHead(p)
	case c.isTunnel:
		x.UpstreamBody(p, false)
		return nil
	}
	body := &x.responseH1.body
	data, n, err := body.Next(p)
	switch {
	case err != nil:
		x.failAttempt(httpmsg.ResponseError(err))
	case body.Done() && len(body.Trailers()) == 0:
		c.complete().UpstreamBody(data, true)
	case len(data) > 0:
		x.UpstreamBody(data, false)
	}
	if c.exchange != nil && body.Done() {
		c.complete().UpstreamTrailers(body.Trailers())
	}
	return p[n:]
}

func (c *handlerCall) receiveHead(p []byte) []byte {
	x, res := c.exchange, c.exchange.responseH1
	head, before, size := &res.parser, len(res.head), min(len(p), FirstHeadCopy+len(res.head))
	res.head = append(res.head, p[:size]...)
	n, err := head.Parse(res.head, res.method, &x.View.Limits)
	switch {
	case err != nil:
		x.failAttempt(httpmsg.ResponseError(err))
		return nil
	case n == 0:
		return p[size:]
	case head.Interim():
		res.head, res.interimBytes = res.head[:0], res.interimBytes+n
		if res.interimBytes <= maxInterimBytes {
			x.UpstreamInterim(head.Status, head.Fields)
		}
		return p[n-before:]
	}
	res.head = res.head[:n]
	res.response = l7.Response{Status: head.Status, Version: l7.HTTP11, Header: head.Fields, Length: head.Length}
	if head.Status == 101 || head.Status == 426 {
		res.response.Upgrade = head.Upgrade
	}
	if head.Framing == h1.Chunked || head.Framing == h1.UntilClose {
		res.response.Length = -1
	}
	res.body.ResetResponse(head.Framing, head.Length, &x.View.Limits)
	c.hasHead, c.isTunnel = true, head.Status == 101
	if res.body.Done() && !c.isTunnel {
		c.complete().UpstreamHead(&res.response, true)
	} else {
		x.UpstreamHead(&res.response, false)
	}
	return p[n-before:]
}

// receiveEnd handles the end of the handler's output. A panic arrives as an *l7.Error, without a status if the handler
// wants the client to get no response.
func (c *handlerCall) receiveEnd(o bridge.Output) {
	x := c.exchange
	e, panicked := o.End.(*l7.Error)
	switch {
	case panicked && e.Status != 0:
		x.failAttempt(e)
	case !panicked && c.isTunnel:
		if o.IsClosed {
			c.isClosed, x.Timeout.Tunnel = true, min(x.Timeout.Tunnel, tunnelLinger)
			x.RestartTimer()
		}
		x.UpstreamBody(nil, true)
	case !panicked && c.hasHead && x.responseH1.body.EOF() == nil:
		c.complete().UpstreamBody(nil, true)
	default:
		e = &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: errShortHandler}
		if c.hasHead || x.kind != KindClient || x.suspension != nil {
			x.failAttempt(e)
			return
		}
		x.Downstream.Abort(e) // as net/http does
		x.Finish(e)
	}
}

// complete detaches the call from its exchange at the end of the response, and returns that exchange.
func (c *handlerCall) complete() *Exchange {
	x := c.exchange
	c.exchange = nil
	c.thread.Loop.Stop(&c.stall.Timer)
	c.Stream.Detach()
	if !x.responseH1.requestSent {
		c.Stream.DeliverEnd(io.EOF, nil)
	}
	return x
}

// endTunnelSoon ends a tunnel whose bytes nobody reads any more, as the reset from a closed socket would.
func (x *Exchange) endTunnelSoon() {
	serial := x.Serial
	x.Thread.Loop.Post(func() {
		if x.Serial == serial && !x.Finished {
			x.Finish(nil)
		}
	})
}

// openStreams lists the streams of a thread, so that no goroutine waits for a loop that has stopped.
type openStreams struct {
	mu      sync.Mutex
	cancels map[*bridge.Stream]func() // nil once the loop has stopped
}

func (o *openStreams) add(s *bridge.Stream, cancel func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.cancels == nil {
		s.Cancel(errStopped)
		return
	}
	o.cancels[s] = cancel
}

func (o *openStreams) remove(s *bridge.Stream) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.cancels, s)
}

func (o *openStreams) stop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for s, cancel := range o.cancels {
		s.Cancel(errStopped)
		cancel()
	}
	o.cancels = nil
}

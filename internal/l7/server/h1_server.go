package server

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// ServerH1 is a client's HTTP/1 connection, and the downstream for its current request. Most connections are idle most of
// the time, so everything that only a request needs is kept in Req. An idle connection thus takes about 400 bytes,
// whereas buffers of its own would take 4 KiB.
type ServerH1 struct {
	conn      loop.Conn
	Transport loop.Transport // &conn, or TLS over it
	thread    *Thread
	client    *Client

	Req       *requestState // nil while idle
	pipeline  *[]byte       // input that follows the current request, in a buffer from the loop's pool; may be nil
	timer     loop.Timer
	listIndex int32 // position in Thread.Clients
	// writeTimeoutMs is the write timeout of the latest response, in milliseconds to keep idle connections small.
	writeTimeoutMs uint32

	lingerBudget *lingerBudget // nil until input is discarded
	RequestCount uint32
	lingerRounds uint16 // how many times lingering was extended because output was unacknowledged

	state serverState
	// consuming is set while ServerH1.consume runs. Input that arrives meanwhile is appended to ServerH1.pipeline.
	consuming          bool
	bodyPaused         bool
	pipelineFull       bool
	noPreface          bool // the connection does not begin with an HTTP/2 preface
	closeAfterResponse bool
	mustLinger         bool // the client may still be sending a rejected request, and all further input is discarded
	unwritable         bool // the client is gone, or the connection is being closed by force
	truncated          bool // the response is incomplete
	finReceived        bool // the client sent FIN
	owner              engine.ConnectionOwner
}

type serverState uint8

const (
	serverHead     serverState = iota // reading a head, or idle
	serverBody                        // reading a request body
	serverResponse                    // the request is complete, its response is not
	serverTunnel
	serverLinger // responses are complete; input is discarded
	serverClosed
)

// serverOpen is the only state of an open HTTP/2 connection, because its streams have their own states.
const serverOpen = serverHead

// pipelineLimit is the number of pipelined bytes at which reading pauses.
const pipelineLimit = 64 << 10

// requestState is what a ServerH1 needs for one request.
type requestState struct {
	head     []byte // the raw head, into which the parser's strings point
	parser   h1.Request
	body     h1.Body
	request  l7.Request
	exchange *engine.Exchange // set from startExchange until Done

	framing   h1.Framing // how the response body is delimited
	bodyLeft  int64      // bytes still to be sent, if the response has a Content-Length
	noBody    bool       // the response has no body, whatever its head says
	headTimed bool       // the timer is running for the head timeout
}

// Reset clears the request state, but keeps the buffers unless they are large.
func (req *requestState) Reset() {
	if cap(req.head) > engine.MaxKeptHead {
		*req = requestState{} // drop the parser along with the large buffer, because it still points into it
		return
	}
	req.parser.Reset()
	req.body.Clear()
	req.head, req.request, req.exchange = req.head[:0], l7.Request{}, nil
	req.framing, req.bodyLeft, req.noBody, req.headTimed = h1.None, 0, false, false
}

// ServeH1 serves HTTP/1 on a plain socket. HTTP/2 with prior knowledge is detected.
func (t *Thread) ServeH1(fd int, client *Client) {
	s := &ServerH1{thread: t, client: client}
	if err := s.conn.Init(t.Loop, fd, s); err != nil {
		client.closed()
		return
	}
	s.Transport = &s.conn
	t.Clients.add(s)
	t.Loop.Set(&s.timer, t.headTimeout(client), s)
}

// serveH1TLS serves HTTP/1 on a TLS connection.
func (t *Thread) serveH1TLS(tr *tlsconn.Conn, client *Client) {
	s := &ServerH1{thread: t, client: client, Transport: tr, noPreface: client.security.ALPN != ""}
	tr.SetUser(s)
	t.Clients.add(s)
	t.Loop.Set(&s.timer, t.headTimeout(client), s)
}

// Received implements loop.User.
func (s *ServerH1) Received(p []byte) {
	if s.pipeline != nil || s.consuming {
		s.queueInput(p)
		return
	}
	s.consume(p)
}

// consume parses p until the connection has to wait for a response to be sent, and queues the remaining bytes.
func (s *ServerH1) consume(p []byte) {
	s.consuming = true
	for len(p) > 0 && s.state != serverResponse && s.state != serverClosed && !s.backlogged() {
		p = s.step(p)
	}
	s.consuming = false
	if len(p) > 0 && s.state != serverClosed {
		s.queueInput(p)
	}
}

// backlogged reports whether the next pipelined request must wait until the client has read earlier responses. Without
// this wait, a few small requests could make the proxy buffer many large responses.
func (s *ServerH1) backlogged() bool {
	return s.state == serverHead && s.Req == nil && s.Transport.Buffered() > engine.HighWater
}

// queueInput stores pipelined bytes for later, and pauses reading at pipelineLimit.
func (s *ServerH1) queueInput(p []byte) {
	if s.mustLinger {
		s.discardDuringResponse(len(p))
		return
	}
	if s.pipeline == nil {
		s.pipeline = new([]byte)
	}
	*s.pipeline = s.thread.Loop.Append(*s.pipeline, p)
	if len(*s.pipeline) >= pipelineLimit && !s.pipelineFull {
		s.pipelineFull = true
		s.Transport.Pause()
	}
}

// RunLater implements loop.Runner. During a handover, it tries to pass the connection to the new worker. Otherwise it
// parses the pipelined bytes.
func (s *ServerH1) RunLater() {
	if s.state == serverClosed || s.thread.offer(s) {
		return
	}
	if s.pipeline == nil {
		s.handleFIN()
		return
	}
	input := *s.pipeline
	s.pipeline = nil
	s.consume(input)
	s.thread.Loop.Recycle(input[:0])
	s.handleFIN()
	if s.pipelineFull && (s.pipeline == nil || len(*s.pipeline) < pipelineLimit) && s.state != serverClosed {
		s.pipelineFull = false
		s.resumeReading()
	}
}

func (s *ServerH1) resumeReading() {
	if !s.bodyPaused && !s.pipelineFull {
		s.Transport.Resume()
	}
}

// step parses one element at the front of p and returns the rest.
func (s *ServerH1) step(p []byte) []byte {
	switch s.state {
	case serverHead:
		return s.readHead(p)
	case serverBody:
		return s.readBody(p)
	case serverTunnel:
		s.Req.exchange.RequestBody(p, false)
		return nil
	}
	s.dropInput(len(p))
	return nil
}

// readHead parses bytes of a request head and returns any bytes that follow the head.
func (s *ServerH1) readHead(p []byte) []byte {
	req := s.Req
	if req == nil {
		req = s.thread.requestStates.Get()
		if cap(req.parser.Fields) < engine.RoomForFields {
			req.parser.Fields = make([]l7.Field, 0, engine.RoomForFields)
		}
		s.Req = req
	}
	if !s.noPreface {
		p = s.sniff(p)
		if p == nil {
			return nil
		}
	}
	for len(p) > 0 {
		before, size := len(req.head), min(len(p), engine.FirstHeadCopy+len(req.head))
		req.head = append(req.head, p[:size]...)
		n, err := req.parser.Parse(req.head, &s.thread.Engine.View.Load().Limits)
		if err != nil {
			s.reject(httpmsg.RequestError(err))
			return nil
		}
		if n > 0 {
			req.head = req.head[:n]
			s.startExchange()
			return p[n-before:]
		}
		p = p[size:]
	}
	if !isBlank(req.head) {
		s.startHeadTimer()
	}
	return nil
}

// isBlank reports whether head is "", "\r" or "\r\n". A client may send an empty line before its request.
func isBlank(head []byte) bool { return len(head) <= 2 && string(head) == "\r\n"[:len(head)] }

// startHeadTimer limits the time for the rest of the head.
func (s *ServerH1) startHeadTimer() {
	if !s.Req.headTimed {
		s.Req.headTimed = true
		s.thread.Loop.Stop(&s.timer)
		s.thread.Loop.Set(&s.timer, s.thread.headTimeout(s.client), s)
	}
}

// sniff looks for the HTTP/2 preface in the first bytes of a connection, and returns the bytes to parse as HTTP/1. It
// returns nil if the connection is HTTP/2, or if more bytes are needed.
func (s *ServerH1) sniff(p []byte) []byte {
	req := s.Req
	rest := h2.Preface[len(req.head):]
	n := min(len(p), len(rest))
	switch {
	case string(p[:n]) != rest[:n], !s.client.mayUseH2():
		s.noPreface = true
		return p
	case n < len(rest):
		req.head = append(req.head, p...)
		s.startHeadTimer()
		return nil
	}
	s.switchToH2(append(req.head, p...))
	return nil
}

// switchToH2 hands the transport over to a ServerH2. seen holds the bytes received so far.
func (s *ServerH1) switchToH2(seen []byte) {
	s.thread.Loop.Stop(&s.timer)
	s.thread.Clients.remove(s)
	s.state = serverClosed
	req := s.Req
	s.Req = nil
	s.thread.serveH2(s.Transport, s.client, seen)
	s.thread.requestStates.Put(req)
}

// buildRequest builds the exchange's request from the parsed head.
func (s *ServerH1) buildRequest() *l7.Request {
	req := s.Req
	req.request = l7.Request{
		Method: req.parser.Method, Scheme: s.client.Scheme, Host: req.parser.Host, Target: req.parser.Target,
		Version: httpmsg.VersionOf(req.parser.Minor), Header: req.parser.Fields, Length: req.parser.Length, Upgrade: req.parser.Upgrade,
	}
	s.client.describe(&req.request)
	return &req.request
}

// startExchange starts the exchange for a complete head.
func (s *ServerH1) startExchange() {
	req := s.Req
	s.RequestCount++
	s.closeAfterResponse = req.parser.Close
	req.body.Reset(req.parser.Framing, req.parser.Length, &s.thread.Engine.View.Load().Limits)
	s.state = serverBody
	if req.body.Done() {
		s.state = serverResponse
	}
	req.exchange = s.thread.NewExchange(s)
	req.exchange.Authority, req.exchange.Parsed, req.exchange.Owner = req.parser.Authority(), req.head, &s.owner
	req.exchange.Bind = &s.client.bind
	req.exchange.Begin(s.buildRequest(), s.state == serverResponse)
}

// reject responds to a malformed request. The connection closes after the response, because
// the end of the request is unknown.
func (s *ServerH1) reject(e *l7.Error) {
	req := s.Req
	s.closeAfterResponse, s.mustLinger = true, true
	s.state = serverResponse
	if req.exchange == nil {
		req.exchange = s.thread.NewExchange(s)
		r := s.buildRequest()
		s.thread.recordMalformed(r, req.head, e)
		if s.RequestCount == 0 && isOtherProtocol(e) {
			req.exchange.RejectSilently(r, e)
			return
		}
		req.exchange.Reject(r, e)
		return
	}
	s.thread.recordMalformed(req.exchange.Session.Request, req.head, e)
	req.exchange.Reject(nil, e)
}

// readBody parses bytes of a request body and returns those that it did not consume.
func (s *ServerH1) readBody(p []byte) []byte {
	if s.abandonBody() {
		return nil
	}
	req := s.Req
	data, n, err := req.body.Next(p)
	if err != nil {
		s.reject(httpmsg.RequestError(err))
		return nil
	}
	done := req.body.Done()
	if done {
		s.state = serverResponse
	}
	switch x := req.exchange; {
	case done && len(req.body.Trailers()) > 0:
		if len(data) > 0 {
			x.RequestBody(data, false)
		}
		if s.Req == req && req.exchange == x {
			x.RequestTrailers(req.parser.WithoutNominated(req.body.Trailers()))
		}
	case done || len(data) > 0:
		x.RequestBody(data, done)
	}
	return p[n:]
}

// abandonBody stops parsing a request body if the whole response only waits for the client to read it, and reports
// whether it did. A body that turns out to be malformed or cut off then cannot abort that response.
func (s *ServerH1) abandonBody() bool {
	if s.state != serverBody || !s.Req.exchange.HasUnsentBody() {
		return false
	}
	s.state, s.closeAfterResponse, s.mustLinger = serverResponse, true, true
	return true
}

// Done implements engine.Downstream: it reads the next request, or closes the connection.
func (s *ServerH1) Done() {
	requestComplete := s.state == serverResponse
	tunnel := s.state == serverTunnel
	untilClose := s.Req.framing == h1.UntilClose
	s.thread.requestStates.Put(s.Req)
	s.Req = nil
	if s.bodyPaused {
		s.ResumeBody()
	}
	switch {
	case s.unwritable:
		s.closeNow()
	case s.truncated && untilClose:
		// The body ends when the connection closes, so a FIN would make it look complete. Reset instead.
		s.Reset()
	case tunnel || s.truncated || s.mustLinger && s.finReceived:
		s.finish()
	case s.closeAfterResponse && requestComplete && s.pipeline == nil && !s.mustLinger && !s.outwaitsKernel():
		s.finish()
	case s.closeAfterResponse || !requestComplete:
		s.startLinger()
	default:
		s.awaitRequest()
	}
}

// awaitRequest prepares for the next request.
func (s *ServerH1) awaitRequest() {
	s.state, s.lingerRounds = serverHead, 0
	s.thread.Loop.Set(&s.timer, s.idleTimeout(), s)
	if s.thread.scan.give != nil || s.finReceived || s.pipeline != nil && !s.consuming {
		s.thread.Loop.Later(s)
	}
}

// idleTimeout returns how long the connection may stay idle now.
func (s *ServerH1) idleTimeout() time.Duration {
	switch {
	case s.thread.Draining && !s.thread.awaitsHandover(s.client):
		return s.thread.randomIdleGrace()
	case s.thread.Engine.Memory.Level.Load() > memlimit.Normal:
		return time.Second
	case s.client.moved, s.thread.Engine.View.Load().ListenerDrains(s.client.Listener):
		return s.thread.randomIdleGrace()
	}
	return s.thread.keepAliveTimeout(s.client, s.thread.Server.Timeouts.KeepAlive)
}

// startTunnel passes everything that the client sends from now on to the exchange.
func (s *ServerH1) startTunnel() {
	s.state = serverTunnel
	s.closeAfterResponse = true
	if s.finReceived || s.pipeline != nil && !s.consuming {
		s.thread.Loop.Later(s)
	}
}

// Writable implements loop.User.
func (s *ServerH1) Writable() {
	switch {
	case s.Req != nil && s.Req.exchange != nil:
		s.Req.exchange.ClientWritable()
	case s.pipeline != nil:
		s.thread.Loop.Later(s)
	}
}

// Drain implements ClientConn. An idle connection closes soon. A busy connection closes after its response, because
// SendHead checks mustClose. A connection that has had no request yet keeps its timeout, because its first request is
// probably on the way.
func (s *ServerH1) Drain() {
	if s.Req == nil && s.state == serverHead && s.RequestCount > 0 {
		s.thread.Loop.Stop(&s.timer)
		s.thread.Loop.Set(&s.timer, s.idleTimeout(), s)
	}
}

func (s *ServerH1) clientAddr() netip.AddrPort { return s.client.peer() }

func (s *ServerH1) index() *int32 { return &s.listIndex }

func (s *ServerH1) clientInfo() *Client { return s.client }

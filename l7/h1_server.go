package l7

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/h2"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// serverH1 is an HTTP/1 connection of a client and the downstream of its current request.
// Most connections are idle most of the time, so req holds everything that only a request
// needs.
type serverH1 struct {
	conn      loop.Conn
	transport loop.Transport // &conn, or TLS over it
	thread    *serverThread
	client    *client

	req       *requestState // nil while idle
	pipeline  *[]byte       // bytes behind the current request, in a buffer of the loop; nil: none
	timer     loop.Timer
	listIndex int // in thread.clients

	lingerBudget *lingerBudget // nil until lingering begins
	requestCount uint32
	lingerRounds uint16 // how often lingering was extended for unacknowledged bytes

	state              serverState
	consuming          bool // consume is running: new input goes to pipeline
	bodyPaused         bool
	pipelineFull       bool
	noPreface          bool // the connection does not begin with an HTTP/2 preface
	closeAfterResponse bool
	mustLinger         bool // the client may still be sending a rejected request
	unwritable         bool // the client is gone, or the connection is being cut
	truncated          bool // the response is incomplete
	finReceived        bool // the client sent FIN
	owner              connectionOwner
	handoverRefused    bool // another process rejected the connection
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

// serverOpen is the only state of an open HTTP/2 connection: its streams have their own.
const serverOpen = serverHead

// pipelineLimit is the number of pipelined bytes at which reading pauses.
const pipelineLimit = 64 << 10

// requestState is what a serverH1 needs for one request.
type requestState struct {
	head    []byte // the strings of parser point into it
	parser  h1.Request
	body    h1.Body
	request Request
	x       *exchange // from startExchange to done

	framing      h1.Framing // of the response
	bodyLeft     int64      // bytes of a response with Content-Length that are still to be sent
	noBody       bool       // the response has no body, whatever its head says
	headTimed    bool       // the timer limits the time for the head
	headComplete bool       // parser holds a whole head
}

func (req *requestState) reset() {
	if req.head = req.head[:0]; cap(req.head) > maxKeptHead {
		*req = requestState{} // parser may point into the buffer
		return
	}
	req.body.Trim()
	if !req.headComplete {
		req.parser.Reset() // a complete parser is reset by the next Parse
	}
	req.x, req.noBody, req.headTimed, req.headComplete = nil, false, false, false
	req.framing, req.bodyLeft = h1.None, 0
}

// serveH1 serves HTTP/1 on a plain socket. HTTP/2 with prior knowledge is detected.
func (t *serverThread) serveH1(fd int, client *client) {
	s := &serverH1{thread: t, client: client}
	if err := s.conn.Init(t.loop, fd, s); err != nil {
		client.closed()
		return
	}
	s.transport = &s.conn
	t.clients.add(s)
	t.loop.Set(&s.timer, t.server.timeouts.head, s)
}

// serveH1TLS serves HTTP/1 on a TLS connection.
func (t *serverThread) serveH1TLS(tr *tlsConn, client *client) {
	s := &serverH1{thread: t, client: client, transport: tr, noPreface: client.security.ALPN != ""}
	tr.SetUser(s)
	t.clients.add(s)
	t.loop.Set(&s.timer, t.server.timeouts.head, s)
}

// Received implements loop.User.
func (s *serverH1) Received(p []byte) {
	if s.pipeline != nil || s.consuming {
		s.queueInput(p)
		return
	}
	s.consume(p)
}

// consume parses what the state allows and queues the rest.
func (s *serverH1) consume(p []byte) {
	s.consuming = true
	for len(p) > 0 && s.state != serverResponse && s.state != serverClosed && !s.backlogged() {
		p = s.step(p)
	}
	s.consuming = false
	if len(p) > 0 && s.state != serverClosed {
		s.queueInput(p)
	}
}

// backlogged reports whether the next pipelined request has to wait until the client has
// read earlier responses: requests are small, responses are not.
func (s *serverH1) backlogged() bool {
	return s.state == serverHead && s.req == nil && s.transport.Buffered() > highWater
}

// queueInput stores pipelined bytes for later, and pauses reading at pipelineLimit.
func (s *serverH1) queueInput(p []byte) {
	if s.pipeline == nil {
		s.pipeline = new([]byte)
	}
	*s.pipeline = s.thread.loop.Append(*s.pipeline, p)
	if len(*s.pipeline) >= pipelineLimit && !s.pipelineFull {
		s.pipelineFull = true
		s.transport.Pause()
	}
}

// RunLater implements loop.Runner. It hands the connection over if an upgrade asks for
// that, or else parses the pipelined bytes.
func (s *serverH1) RunLater() {
	if s.state == serverClosed || s.thread.tryHandOver(s) {
		return
	}
	if s.pipeline == nil {
		s.handleFIN()
		return
	}
	input := *s.pipeline
	s.pipeline = nil
	s.consume(input)
	s.thread.loop.Recycle(input[:0])
	s.handleFIN()
	if s.pipelineFull && (s.pipeline == nil || len(*s.pipeline) < pipelineLimit) && s.state != serverClosed {
		s.pipelineFull = false
		s.resumeReading()
	}
}

func (s *serverH1) resumeReading() {
	if !s.bodyPaused && !s.pipelineFull {
		s.transport.Resume()
	}
}

// step parses one element at the front of p and returns the rest.
func (s *serverH1) step(p []byte) []byte {
	switch s.state {
	case serverHead:
		return s.readHead(p)
	case serverBody:
		return s.readBody(p)
	case serverTunnel:
		s.req.x.requestBody(p, false)
		return nil
	}
	s.dropInput(len(p))
	return nil
}

// readHead parses bytes of a request head and returns the bytes behind it.
func (s *serverH1) readHead(p []byte) []byte {
	req := s.req
	if req == nil {
		req = s.thread.requestStates.get()
		if cap(req.parser.Fields) < roomForFields {
			req.parser.Fields = make([]Field, 0, roomForFields)
		}
		s.req = req
	}
	if !s.noPreface {
		if p = s.sniff(p); p == nil {
			return nil
		}
	}
	for len(p) > 0 {
		before, size := len(req.head), min(len(p), firstHeadCopy+len(req.head))
		req.head = append(req.head, p[:size]...)
		n, err := req.parser.Parse(req.head, &s.thread.engine.view.Load().limits)
		if err != nil {
			s.reject(requestError(err))
			return nil
		}
		if n > 0 {
			req.head, req.headComplete = req.head[:n], true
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

// isBlank reports whether nothing but an empty line, which may precede a request, was
// received.
func isBlank(head []byte) bool { return len(head) <= 2 && string(head) == "\r\n"[:len(head)] }

// startHeadTimer limits the time for the rest of the head.
func (s *serverH1) startHeadTimer() {
	if !s.req.headTimed {
		s.req.headTimed = true
		s.thread.loop.Stop(&s.timer)
		s.thread.loop.Set(&s.timer, s.thread.server.timeouts.head, s)
	}
}

// sniff looks for the HTTP/2 preface in the first bytes of a connection. It returns the
// bytes to parse as HTTP/1; nil: the connection is HTTP/2, or more bytes are needed.
func (s *serverH1) sniff(p []byte) []byte {
	req := s.req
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

// switchToH2 hands the transport over to a serverH2. seen are the bytes received so far.
func (s *serverH1) switchToH2(seen []byte) {
	s.thread.loop.Stop(&s.timer)
	s.thread.clients.remove(s)
	s.state = serverClosed
	req := s.req
	s.req = nil
	s.thread.serveH2(s.transport, s.client, seen)
	s.thread.requestStates.put(req)
}

// buildRequest builds the exchange's request from the parsed head.
func (s *serverH1) buildRequest() *Request {
	req := s.req
	req.request = Request{
		Method: req.parser.Method, Scheme: s.client.scheme, Host: req.parser.Host, Target: req.parser.Target,
		Version: version(req.parser.Minor), Header: req.parser.Fields, Length: req.parser.Length, Upgrade: req.parser.Upgrade,
	}
	s.client.describe(&req.request)
	return &req.request
}

// startExchange starts the exchange of a whole head.
func (s *serverH1) startExchange() {
	req := s.req
	s.requestCount++
	s.closeAfterResponse = req.parser.Close
	req.body.Reset(req.parser.Framing, req.parser.Length, &s.thread.engine.view.Load().limits)
	s.state = serverBody
	if req.body.Done() {
		s.state = serverResponse
	}
	req.x = s.thread.newExchange(s)
	req.x.authority, req.x.parsed, req.x.owner = req.parser.Authority(), req.head, &s.owner
	req.x.begin(s.buildRequest(), s.state == serverResponse)
}

// reject responds to a malformed request. The connection closes after the response, because
// the end of the request is unknown.
func (s *serverH1) reject(e *Error) {
	req := s.req
	s.closeAfterResponse, s.mustLinger = true, true
	s.state = serverResponse
	if req.x == nil {
		req.x = s.thread.newExchange(s)
		r := s.buildRequest()
		s.thread.recordMalformed(r, req.head, e)
		if s.requestCount == 0 && isOtherProtocol(e) {
			req.x.rejectSilently(r, e)
			return
		}
		req.x.reject(r, e)
		return
	}
	s.thread.recordMalformed(&req.request, req.head, e)
	req.x.reject(nil, e)
}

// readBody parses bytes of a request body and returns the bytes behind it.
func (s *serverH1) readBody(p []byte) []byte {
	req := s.req
	data, n, err := req.body.Next(p)
	if err != nil {
		s.reject(requestError(err))
		return nil
	}
	done := req.body.Done()
	if done {
		s.state = serverResponse
	}
	switch x := req.x; {
	case done && len(req.body.Trailers()) > 0:
		if len(data) > 0 {
			x.requestBody(data, false)
		}
		if s.req == req && req.x == x {
			x.requestTrailers(req.body.Trailers())
		}
	case done || len(data) > 0:
		x.requestBody(data, done)
	}
	return p[n:]
}

// done implements downstream: it reads the next request, or closes the connection.
func (s *serverH1) done() {
	if s.state == serverClosed { // handed over
		s.unregister()
		return
	}
	requestComplete := s.state == serverResponse
	tunnel := s.state == serverTunnel
	untilClose := s.req.framing == h1.UntilClose
	s.thread.requestStates.put(s.req)
	s.req = nil
	if s.bodyPaused {
		s.resumeBody()
	}
	switch {
	case s.unwritable:
		s.closeNow()
	case s.truncated && untilClose: // a FIN would make the response look complete
		s.reset()
	case tunnel || s.truncated:
		s.finish()
	case s.closeAfterResponse && requestComplete && s.pipeline == nil && !s.mustLinger:
		s.finish()
	case s.closeAfterResponse || !requestComplete:
		s.startLinger()
	default:
		s.awaitRequest()
	}
}

// awaitRequest prepares for the next request.
func (s *serverH1) awaitRequest() {
	s.state = serverHead
	s.thread.loop.Set(&s.timer, s.idleTimeout(), s)
	if s.thread.handOver != nil || s.finReceived || s.pipeline != nil && !s.consuming {
		s.thread.loop.Later(s)
	}
}

// idleTimeout returns how long the connection may stay idle now.
func (s *serverH1) idleTimeout() time.Duration {
	switch {
	case s.thread.draining:
		return s.thread.randomIdleGrace()
	case s.thread.engine.memory.level.Load() > memoryNormal:
		return time.Second
	case s.client.moved, s.thread.engine.view.Load().listenerDrains(s.client.listener):
		return idleGrace/2 + time.Duration(rand.Int64N(int64(idleGrace/2)))
	}
	return s.thread.server.timeouts.keepAlive
}

// startTunnel passes everything that the client sends from now on to the exchange.
func (s *serverH1) startTunnel() {
	s.state = serverTunnel
	s.closeAfterResponse = true
	if s.thread.handOver != nil || s.finReceived || s.pipeline != nil && !s.consuming {
		s.thread.loop.Later(s)
	}
}

// Writable implements loop.User.
func (s *serverH1) Writable() {
	switch {
	case s.req != nil && s.req.x != nil:
		s.req.x.clientWritable()
	case s.pipeline != nil:
		s.thread.loop.Later(s)
	}
}

// drain implements clientConn. An idle connection closes soon, and a busy one after its
// response: sendHead checks mustClose. A connection without a request so far keeps its
// time-out, because its first request is probably on the way.
func (s *serverH1) drain() {
	if s.thread.tryHandOver(s) {
		return
	}
	if s.req == nil && s.state == serverHead && s.requestCount > 0 {
		s.thread.loop.Stop(&s.timer)
		s.thread.loop.Set(&s.timer, s.idleTimeout(), s)
	}
}

func (s *serverH1) clientAddr() netip.AddrPort { return s.client.peer() }

func (s *serverH1) index() *int { return &s.listIndex }

func (s *serverH1) clientInfo() *client { return s.client }

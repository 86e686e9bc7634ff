package engine

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// RequestH2 is a request on a clientH2. It implements Upstream.
type RequestH2 struct {
	Client       *clientH2
	serial       uint64     `recycle:"keep"` // counts the earlier attempts that used this struct
	exchange     *Exchange  // nil after the exchange has ended
	stream       *h2.Stream // nil before SendHead and after the stream has ended
	awaitsConn   bool       // waits for the connection's SETTINGS
	reserved     bool
	headReceived bool      // the response head arrived
	failure      *l7.Error // to be reported to the exchange later in this loop iteration

	requestOffset uint64 // bytes written to the socket before the head
	progress      loop.Progress
	lastTimeout   loop.Timeout // for the output that remains when the exchange has ended
	interimBytes  int          // size of the interim heads so far
	tunnel        httpmsg.TunnelH2
	webSocketKey  string // the Sec-WebSocket-Key from an HTTP/1 client
}

// newRequest returns a RequestH2 on c, to serve as the Upstream for x's current attempt.
func (c *clientH2) newRequest(x *Exchange) *RequestH2 {
	r := c.thread.H2.requests.Get()
	r.Client = c
	r.exchange = x
	return r
}

// enqueue makes the request wait for the connection.
func (r *RequestH2) enqueue() {
	r.awaitsConn = true
	r.Client.pending = append(r.Client.pending, pendingH2{r, r.serial})
}

// reassign moves a waiting request to another connection.
func (r *RequestH2) reassign() {
	to, err := r.Client.thread.connectionH2(r.exchange, r.Client.endpoint, r.Client.limits, r.Client.serverName)
	if err != nil {
		r.awaitsConn = false
		r.failLater(err)
		return
	}
	to.assignTo(r.exchange)
	r.Client = to
	if !to.settingsReceived {
		r.enqueue()
		return
	}
	r.awaitsConn = false
	r.reserve()
	r.exchange.connected()
}

func (r *RequestH2) reserve() {
	r.reserved = true
	r.Client.reserved++
}

func (r *RequestH2) unreserve() {
	if r.reserved {
		r.reserved = false
		r.Client.reserved--
	}
}

// detach unlinks the request and its exchange from each other. It returns the exchange, or nil if there was none.
func (r *RequestH2) detach() *Exchange {
	r.lastTimeout = r.WriteTimeout()
	x := r.exchange
	if x != nil {
		x.Upstream = nil
	}
	r.exchange, r.awaitsConn = nil, false
	r.unreserve()
	return x
}

// recycle returns the request to the free list if nothing refers to the request any more.
func (r *RequestH2) recycle() {
	if r.exchange != nil || r.stream != nil || r.failure != nil {
		return
	}
	r.Client.thread.H2.requests.Put(r)
}

func (r *RequestH2) Reset() { *r = RequestH2{serial: r.serial + 1} }

// unlink clears the pointers between r and its h2.Stream when the stream ends, because the two are recycled at
// different times.
func (r *RequestH2) unlink() {
	r.stream.Owner, r.stream = nil, nil
	r.Client.streamEnded()
}

// pendingH2 refers to a request that is waiting for a connection. The request may end while the list of pending
// requests is being processed, and its struct may be reused for a new request. The serial number detects this.
type pendingH2 struct {
	request *RequestH2
	serial  uint64
}

// isStillWaiting reports whether the struct still holds the same request, and that request is still waiting.
func (p pendingH2) isStillWaiting() bool { return p.request.serial == p.serial && p.request.awaitsConn }

var errHeadOverPeerLimit = errors.New("the head is longer than the backend's SETTINGS_MAX_HEADER_LIST_SIZE")

// SendHead implements Upstream, as do the methods below up to Abort.
func (r *RequestH2) SendHead(req *l7.Request, end bool) {
	c := r.Client
	r.unreserve()
	if n := httpmsg.HeaderListSize(req); n > c.conn.PeerHeaderList() {
		r.failLater(&l7.Error{Status: 431, Source: l7.FromClient, Reason: lb.HeadTooLarge, Err: errHeadOverPeerLimit})
		return
	}
	// The request may need a dedicated connection after all. For example, a filter may have added NTLM credentials
	// since this shared connection was chosen.
	if !c.Solo && !c.endpoint.mayShareH2(req.Header) {
		r.exchange.history.isolated = true
		r.failLater(&l7.Error{Status: 502, Reason: lb.UpstreamProtocol, Err: errSharedConnection, Failure: l7.FailedRefused})
		return
	}
	s, err := c.open(r, req.Method == "HEAD")
	if err != nil {
		r.failLater(&l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Err: err, Failure: l7.FailedRefused})
		return
	}
	r.stream = s
	r.requestOffset = c.socket.Written() + uint64(c.socket.Buffered())
	conn := c.conn
	if req.Upgrade != "" && conn.ExtendedConnect() && httpfield.EqualFold(req.Upgrade, "websocket") {
		r.writeConnect(req)
		return
	}
	conn.BeginHead(s)
	conn.Field(":method", req.Method)
	conn.Field(":scheme", c.scheme())
	if req.Host != "" {
		conn.Field(":authority", req.Host)
	}
	conn.Field(":path", req.Target)
	httpmsg.WriteFields(conn, req.Header)
	if req.Length > 0 || req.Length == 0 && httpmsg.NeedsContentLength(req.Method) {
		conn.Field("content-length", strconv.FormatInt(req.Length, 10))
	}
	if grpc.IsNative(req) {
		conn.Field("te", "trailers")
	}
	conn.EndHead(end)
	c.scheduleFlush()
}

// open opens a stream for r if the backend accepts one.
func (c *clientH2) open(r *RequestH2, noBody bool) (*h2.Stream, error) {
	if c.closed {
		return nil, h2.ErrNoStream
	}
	if c.conn.Streams() == 0 {
		c.busySince = c.thread.Loop.Now()
		defer c.setTimer()
	}
	return c.conn.Open(r, noBody)
}

func (c *clientH2) scheme() string {
	if c.endpoint.secure != nil {
		return "https"
	}
	return "http"
}

// failLater reports a failure to the exchange at the end of this loop iteration. This avoids calling back into an
// exchange that is in the middle of a call to r.
func (r *RequestH2) failLater(e *l7.Error) {
	r.failure = e
	r.Client.failures = append(r.Client.failures, r)
	r.Client.scheduleFlush()
}

func (r *RequestH2) SendBody(p []byte, end bool) {
	if r.stream != nil {
		r.Client.thread.WriteH2(r.Client.transport, r.Client.conn, r.stream, p, end)
		r.Client.scheduleFlush()
	}
}

func (r *RequestH2) SendTrailers(h l7.Header) {
	if r.stream == nil {
		return
	}
	conn := r.Client.conn
	conn.BeginHead(r.stream)
	httpmsg.WriteFields(conn, h)
	conn.EndHead(true)
	r.Client.scheduleFlush()
}

func (r *RequestH2) PauseBody() {
	if r.stream != nil {
		r.Client.conn.Pause(r.stream)
	}
}

func (r *RequestH2) ResumeBody() {
	if r.stream != nil {
		r.Client.conn.Resume(r.stream)
		r.Client.scheduleFlush()
	}
}

func (r *RequestH2) Buffered() int {
	if r.stream == nil {
		return 0
	}
	return r.stream.Buffered()
}

func (r *RequestH2) Abort() {
	c, x := r.Client, r.detach()
	if !c.settingsReceived {
		c.removePending(r)
		return
	}
	if r.tunnel != httpmsg.TunnelOpen || r.stream == nil || !r.stream.Finished() || !x.responseComplete {
		// A tunnel that has ended in both directions still has to send its queued bytes. Reset any other stream.
		r.resetStream(h2.Cancel)
	}
	r.recycle()
}

// removePending removes r from the requests that are waiting for the connection, and closes the connection if r was the
// last.
func (c *clientH2) removePending(r *RequestH2) {
	if i := slices.Index(c.pending, pendingH2{r, r.serial}); i >= 0 {
		c.pending = slices.Delete(c.pending, i, i+1)
	}
	// If the backend is another node, keep connecting even though no request is left. Requests to a node time out very
	// soon. If each timeout aborted the handshake, a slow handshake would never finish.
	if len(c.pending) == 0 && c.endpoint.Key.node == "" {
		c.close()
	}
}

// resetStream sends RST_STREAM if the stream is open.
func (r *RequestH2) resetStream(code h2.ErrCode) {
	if r.stream != nil {
		r.Client.conn.Reset(r.stream, code)
		r.Client.user.cancelled = true
		r.unlink()
		r.Client.scheduleFlush()
	}
}

// rejectResponse ends the attempt because of an invalid response.
func (r *RequestH2) rejectResponse(err error) {
	x := r.detach()
	r.resetStream(h2.Cancel)
	x.UpstreamFailed(httpmsg.ResponseError(err))
	r.recycle()
}

// finishResponse is called when the response is complete. It resets the stream if the request is still being sent, and
// then calls deliver.
func (r *RequestH2) finishResponse(deliver func(*Exchange)) {
	if r.stream != nil && !r.stream.Finished() {
		r.resetStream(h2.Cancel)
	}
	deliver(r.detach())
	r.recycle()
}

// closeError returns the error for a stream that ended before the response was complete.
func (r *RequestH2) closeError(err error) *l7.Error {
	e := &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset, Sent: true, Err: err}
	var stream *h2.StreamError
	var conn *h2.ConnError
	switch {
	case err == nil:
		e.Err = errors.New("stream closed without a response")
	case errors.As(err, &stream):
		switch {
		case stream.Unprocessed:
			e.Failure, e.Sent = l7.FailedRefused, false
			if stream.Goaway {
				e.Failure = l7.FailedGoaway
			}
		case !stream.Remote:
			e.Reason = lb.UpstreamProtocol
		case !r.headReceived && stream.Code == h2.InternalError: // treat it like a connection reset in HTTP/1
			e.Failure = l7.FailedNoResponse
		}
	case errors.As(err, &conn):
		e.Reason = lb.UpstreamProtocol
	case loop.GaveUp(err), errors.Is(err, errPingTimeout):
		e.Status, e.Reason = 504, lb.UpstreamTimeout
		if r.Client.closed || r.Client.awaitsPong() { // otherwise the backend lives, and only fails to read this request
			e.Err = fmt.Errorf("%w; %w", err, grpc.ErrDeadConnection)
		}
		if !r.headReceived {
			e.Failure = l7.FailedTimeout
		}
	case !r.headReceived:
		e.Failure = l7.FailedNoResponse
		e.Sent = r.Client.readByPeer == 0 || r.Client.readByPeer > r.requestOffset
	}
	if code, ok := r.Client.conn.GoawayCode(); ok && (stream == nil || !stream.Unprocessed) {
		e.Err = fmt.Errorf("%w, after GOAWAY %s", e.Err, code)
	}
	return e
}

// HTTP/1 opens a WebSocket with Upgrade, whereas HTTP/2 uses an extended CONNECT (RFC 8441). The exchange understands
// only Upgrade, so the functions below translate the request and the response.
//
// An extended CONNECT does not need Sec-WebSocket-Key and Sec-WebSocket-Accept (RFC 6455), so the proxy supplies them
// to peers that do. That includes some HTTP/2 clients, such as undici, which send a key anyway and check the answer.

// writeConnect writes the head of an extended CONNECT.
func (r *RequestH2) writeConnect(req *l7.Request) {
	r.tunnel = httpmsg.TunnelRequested
	r.webSocketKey = req.Header.Get("sec-websocket-key")
	conn := r.Client.conn
	conn.BeginHead(r.stream)
	conn.Field(":method", "CONNECT")
	conn.Field(":protocol", "websocket")
	conn.Field(":scheme", r.Client.scheme())
	conn.Field(":authority", req.Host)
	conn.Field(":path", req.Target)
	header := slices.Clone(req.Header)
	header.Del("sec-websocket-key")
	httpmsg.WriteFields(conn, header)
	conn.EndHead(false)
	r.Client.scheduleFlush()
}

// openTunnel converts the backend's 2xx into a 101.
func (r *RequestH2) openTunnel() {
	r.tunnel = httpmsg.TunnelOpen
	res := &r.exchange.storageH2().response
	res.Status, res.Length, res.Upgrade = 101, -1, "websocket"
	if r.webSocketKey != "" {
		res.Header.Set("Sec-WebSocket-Accept", httpmsg.WebSocketAccept(r.webSocketKey))
	}
}

// The functions below implement h2.Handler for clientH2: they pass responses to their exchanges.

// Head implements h2.Handler.
func (c *clientH2) Head(s *h2.Stream, h *h2.Head, end bool) {
	r := s.Owner.(*RequestH2)
	c.pings.refill()
	if r.exchange == nil {
		return
	}
	if h.TooLarge {
		r.rejectResponse(errors.New("response headers exceed the limit"))
		return
	}
	res := &r.exchange.storageH2().response
	header := res.Header[:0]
	for _, f := range h.Fields {
		if f.Name != "content-length" {
			header = append(header, l7.Field(f))
		}
	}
	if h.Status < 200 {
		r.interimBytes += httpfield.Size(header)
		if r.interimBytes > maxInterimBytes {
			r.rejectResponse(errInterim)
			return
		}
		r.exchange.UpstreamInterim(h.Status, header)
		res.Header = header
		return
	}
	r.headReceived = true
	if c.Solo {
		c.endpoint.longestAccepted.Accepted(httpmsg.HeadWeight(&r.exchange.UpstreamRequest), c.thread.Loop.Now())
	}
	*res = l7.Response{Status: h.Status, Version: l7.HTTP20, Header: header, Length: h.Length}
	if r.tunnel == httpmsg.TunnelRequested && h.Status < 300 {
		r.openTunnel()
		serial := r.serial
		r.exchange.UpstreamHead(res, false)
		if end && r.serial == serial && r.exchange != nil {
			r.exchange.UpstreamBody(nil, true)
		}
		return
	}
	if !end {
		r.exchange.UpstreamHead(res, false)
		return
	}
	r.finishResponse(func(x *Exchange) { x.UpstreamHead(res, true) })
}

// Data implements h2.Handler.
func (c *clientH2) Data(s *h2.Stream, p []byte, end bool) {
	r := s.Owner.(*RequestH2)
	c.pings.refill()
	if r.exchange != nil {
		r.exchange.sizeResponseWindow(c, s)
	}
	switch {
	case r.exchange == nil:
	case r.tunnel == httpmsg.TunnelOpen:
		r.exchange.UpstreamBody(p, end) // in a tunnel, the end flag closes only the direction towards the client
	case end:
		r.finishResponse(func(x *Exchange) { x.UpstreamBody(p, true) })
	default:
		r.exchange.UpstreamBody(p, false)
	}
}

// Trailers implements h2.Handler.
func (c *clientH2) Trailers(s *h2.Stream, fields []h2.Field) {
	r := s.Owner.(*RequestH2)
	if r.exchange == nil {
		return
	}
	kept := r.exchange.storageH2()
	kept.trailers = kept.trailers[:0]
	for _, f := range fields {
		kept.trailers = append(kept.trailers, l7.Field(f))
	}
	r.finishResponse(func(x *Exchange) { x.UpstreamTrailers(kept.trailers) })
}

// StreamWritable implements h2.Handler.
func (c *clientH2) StreamWritable(s *h2.Stream) {
	if r := s.Owner.(*RequestH2); r.exchange != nil {
		r.exchange.upstreamWritable()
	}
}

// Closed implements h2.Handler.
func (c *clientH2) Closed(s *h2.Stream, err error) {
	r := s.Owner.(*RequestH2)
	r.unlink()
	if x := r.detach(); x != nil {
		e := r.closeError(err)
		closedIdle := e.Failure == l7.FailedNoResponse && !e.Sent // the backend had read no byte of the request
		if !r.headReceived && !closedIdle && closedByFault(err) {
			c.isolate(x, e)
		}
		x.UpstreamFailed(e)
	}
	r.recycle()
}

// Refused implements h2.Handler. It is only called on servers.
func (c *clientH2) Refused(uint32, *h2.Head, *h2.StreamError) {}

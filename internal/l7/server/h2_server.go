package server

import (
	"errors"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// ServerH2 is a client's HTTP/2 connection. Its streams implement engine.Downstream. The conn field collects the
// streams' output, which is written once at the end of each loop iteration.
type ServerH2 struct {
	transport loop.Transport
	thread    *Thread
	client    *Client
	conn      *h2.Conn
	timer     loop.Timer
	pacer     engine.Pacer
	listIndex int32 // position in Thread.Clients

	state          serverState // serverOpen, serverLinger or serverClosed
	flushScheduled bool        // a call to RunLater is already scheduled
	readPaused     bool
	// awaitsRefill is set while output is paused so that an urgent stream can get more data from its backend. See
	// StreamWritable.
	awaitsRefill bool
	goawayFirst  bool          // GOAWAY must precede the ends of responses, see h2_drain.go
	isCut        bool          // a drain's time is over; see cut
	idleSince    time.Duration // when the last stream ended
	goawayBy     time.Duration // when GOAWAY is due; 0 unless the connection is draining
	// EndsHeldUntil is the time until which a drain withholds the ends of responses, or 0 if no ends are withheld. See
	// h2_drain.go.
	EndsHeldUntil time.Duration
	// partialSince is when an incomplete frame, header section or preface began to arrive, or -1 if there is none.
	partialSince time.Duration
	droppedBytes int32
	unacked      int32  // the transport's unacknowledged bytes at the last call to newlyAcked
	lingerRounds uint16 // how many times lingering was extended because output was unacknowledged
	dataRead     uint32 // body bytes in the last read
	// sentByEnded counts the bytes that streams sent between the last check and their end.
	sentByEnded      int64
	noWindowStreams  int  // streams that began with a zero flow control window
	stalledStreams   int  // streams that made no progress between the last two checks
	reportedStalled  int  // what this connection adds to Thread.StalledStreams
	lingeringStreams int  // streams that discard the rest of a request
	responseRead     bool // the client has received a whole response
	activeRequests   int  // requests still in progress, including those running filters' Log phases
	unreportedResets int  // cancelled requests not yet counted against the codec's limit on resets
	// writeTimeout is the longest timeout of all responses so far, because any of them may still be in the socket.
	writeTimeout loop.Timeout
}

// maxActiveRequests keeps exchanges from piling up on a connection. An exchange outlives its stream while filters run
// their Log phases, so the limit on streams is not enough.
//
// New requests beyond the limit get a 503. The limit grows so that it stays at least 100 above the number of open
// streams. For example, a connection with 150 open streams may have 250 exchanges.
const maxActiveRequests = 200

var errManyActive = errors.New("lbd is at its fixed limit of unfinished requests on one connection")

// maxReadH2 is the usual limit on the size of a read. Parsing thousands of small frames at once would delay other
// connections. Uploads may exceed the limit, because body data is cheap to parse: if one read contained n bytes of body
// data, the next read may take 2n bytes.
const maxReadH2 = 64 << 10

// serveH2 serves HTTP/2 on a transport. seen holds the bytes that were already read.
func (t *Thread) serveH2(tr loop.Transport, cl *Client, seen []byte) {
	c := &ServerH2{transport: tr, thread: t, client: cl, idleSince: t.Loop.Now(), partialSince: -1}
	limits := &t.Engine.View.Load().Config.Limits
	c.conn = h2.New(&h2.Config{Streams: uint32(cl.maxStreams()), HeaderList: uint32(limits.Head), Fields: limits.Fields, Connect: true}, c)
	c.conn.UseSpares(&c.thread.SparesH2)
	c.conn.Allow(loop.MinUnsent)
	if cl.needsEqualShares() {
		c.conn.IgnorePriorities()
	}
	tr.SetUser(c)
	t.Clients.add(c)
	c.setTimer()
	c.Received(seen)
}

// Received implements loop.User.
func (c *ServerH2) Received(p []byte) {
	switch c.state {
	case serverOpen:
		// On an error conn has queued a GOAWAY. flush sends it and closes the connection.
		c.dataRead = 0
		_ = c.conn.Receive(p, c.thread.Loop.Now())
		c.transport.SetReadSize(max(min(2*len(p), maxReadH2), 2*int(c.dataRead)))
		c.notePartial()
		c.scheduleFlush()
	case serverLinger:
		c.droppedBytes += int32(len(p))
		if c.droppedBytes > maxGoawayInput {
			c.closeNow()
		}
	}
}

// notePartial limits the time for an incomplete frame, header section or preface.
func (c *ServerH2) notePartial() {
	switch {
	case !c.conn.Partial():
		c.partialSince = -1
	case c.partialSince < 0:
		c.partialSince = c.thread.Loop.Now()
		c.setTimer()
	}
}

// scheduleFlush makes RunLater run at the end of this loop iteration.
func (c *ServerH2) scheduleFlush() {
	if !c.flushScheduled && c.state == serverOpen {
		c.flushScheduled = true
		c.thread.Loop.Later(c)
	}
}

// RunLater implements loop.Runner. It writes the output of this loop iteration.
func (c *ServerH2) RunLater() {
	c.flushScheduled = false
	for ; c.unreportedResets > 0; c.unreportedResets-- {
		c.conn.CountReset()
	}
	c.flush()
}

// flush passes output to the transport as long as the kernel accepts more. If output piles up because the client does
// not read it, flush stops reading the client's input. flush also closes a finished connection.
func (c *ServerH2) flush() {
	if c.state != serverOpen {
		return
	}
	for c.transport.Buffered() < engine.WriteAheadH2 {
		if c.conn.HasSenders() {
			c.pace(1)
		}
		out := c.conn.Output()
		if len(out) == 0 {
			if c.readyForGoaway() {
				c.sendGoaway()
				continue
			}
			break
		}
		c.transport.WriteMutable(out)
		c.conn.Advance(len(out))
		if c.awaitsRefill {
			c.awaitsRefill = false
			c.transport.AwaitWritable()
		}
	}
	if c.conn.Done() {
		c.startLinger()
		return
	}
	if full := c.conn.Congested(); full != c.readPaused {
		c.readPaused = full
		if full {
			c.transport.Pause()
		} else {
			c.transport.Resume()
		}
	}
}

// pace asks the transport how many bytes the kernel will send soon, and allows the codec to emit that many. It does
// nothing if the codec may already emit n bytes. Data beyond the allowance stays queued in the streams, where more
// urgent data can still overtake it.
func (c *ServerH2) pace(n int) {
	if !c.conn.Allows(n) && !c.awaitsRefill {
		c.conn.Allow(c.transport.Pace())
	}
}

// Writable implements loop.User. It flushes later, because the rest of this loop iteration may bring more urgent data.
func (c *ServerH2) Writable() { c.scheduleFlush() }

// Ended implements loop.User. After a FIN the client cannot extend the flow control window, so the responses in
// progress end as well.
func (c *ServerH2) Ended(err error) {
	c.conn.Fail(err)
	c.closeNow()
}

// Head implements h2.Handler: a request begins.
func (c *ServerH2) Head(s *h2.Stream, h *h2.Head, end bool) {
	st := c.newStream()
	st.link(s)
	st.stalledSince = c.thread.Loop.Now()
	st.cookies = h.JoinCookies(st.cookies)
	e := st.build(h, l7.HTTP20, c.client)
	if s.ID() == 1 {
		c.goawayFirst = c.client.needsGoawayFirst(st.request.Header)
	}
	if c.thread.mustClose(c.client) || c.goawayBy > 0 {
		c.beginDrain()
	}
	if c.conn.Streams() == 1 {
		c.setTimer()
	}
	if end && st.tunnel == httpmsg.TunnelRequested && e == nil {
		e = &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errEndedTunnel}
	}
	if end && st.request.Length < 0 && st.tunnel == httpmsg.NoTunnel {
		st.request.Length = 0
	}
	st.exchange = c.thread.NewExchange(st)
	if len(st.cookies) > 0 {
		st.exchange.Parsed = st.cookies
	}
	if e != nil {
		st.recordMalformed(c.thread, e)
		st.exchange.Reject(&st.request, e)
		return
	}
	if c.activeRequests > max(maxActiveRequests, c.conn.Streams()+maxActiveRequests/2) {
		st.exchange.Reject(&st.request, &l7.Error{Status: 503, Reason: lb.Overload, Err: errManyActive})
		return
	}
	st.noteWindow()
	if c.overStalledLimit() {
		st.refuseStalledClient()
		return
	}
	st.exchange.Pacer, st.exchange.Authority, st.exchange.Bind = &c.pacer, st.authority, &c.client.bind
	st.exchange.Begin(&st.request, end || st.tunnel != httpmsg.NoTunnel)
}

// Data implements h2.Handler.
func (c *ServerH2) Data(s *h2.Stream, p []byte, end bool) {
	st := s.Owner.(*StreamH2)
	c.dataRead += uint32(len(p))
	switch {
	case st.exchange == nil:
		st.dropInput(len(p))
	case st.tunnel == httpmsg.TunnelRequested:
		st.resetStream(h2.ProtocolError) // the tunnel is not open yet
		c.conn.CountReset()
		st.exchange.ClientFailed(&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errEarlyTunnel})
	default:
		st.exchange.SizeRequestWindow(c.transport, c.conn, s)
		st.exchange.RequestBody(p, end)
	}
}

// Trailers implements h2.Handler.
func (c *ServerH2) Trailers(s *h2.Stream, fields []h2.Field) {
	st := s.Owner.(*StreamH2)
	if st.exchange == nil {
		return
	}
	limits := &c.thread.Engine.View.Load().Limits
	h := make(l7.Header, 0, len(fields))
	for _, f := range fields {
		if h1.CheckTrailer(f.Name, limits) {
			h = append(h, l7.Field(f))
		}
	}
	st.exchange.RequestTrailers(h)
}

// StreamWritable implements h2.Handler.
func (c *ServerH2) StreamWritable(s *h2.Stream) {
	if st := s.Owner.(*StreamH2); st.exchange != nil {
		st.exchange.ClientWritable()
	}
	// A fast client has emptied this stream's queue, but the backend probably has more data. If less urgent streams
	// could send now, they would fill the socket ahead of that data. So pause them for one loop iteration, in which the
	// backend can refill the queue.
	if st, open := s.Owner.(*StreamH2); open && st.backlogged && s.Buffered() == 0 {
		st.backlogged = false
		if c.conn.Precedes(s) {
			c.awaitsRefill = true
			c.conn.Allow(0)
		}
	}
}

// Closed implements h2.Handler.
func (c *ServerH2) Closed(s *h2.Stream, err error) {
	st := s.Owner.(*StreamH2)
	st.unlink()
	c.responseRead = c.responseRead || err == nil
	if st.exchange == nil {
		c.recycle(st)
		return
	}
	st.exchange.ClientFailed(streamError(err))
}

// Refused implements h2.Handler: the codec has reset the request. The request is logged like any other.
func (c *ServerH2) Refused(_ uint32, h *h2.Head, err *h2.StreamError) {
	st := c.newStream()
	st.cookies = h.JoinCookies(st.cookies)
	_ = st.build(h, l7.HTTP20, c.client)
	e := streamError(err)
	if e.Reason == lb.BadFraming {
		e.Reason = lb.BadRequest
	}
	st.recordMalformed(c.thread, e)
	st.exchange = c.thread.NewExchange(st)
	st.exchange.RejectSilently(&st.request, e)
}

func (c *ServerH2) newStream() *StreamH2 {
	st := c.thread.streams.Get()
	st.Conn = c
	c.activeRequests++
	return st
}

// recycle returns a stream to the free list when nothing refers to the stream any more.
func (c *ServerH2) recycle(st *StreamH2) {
	c.activeRequests--
	c.thread.streams.Put(st)
}

// setTimer sets the timer to the next check.
func (c *ServerH2) setTimer() {
	if c.state != serverOpen {
		return
	}
	l := c.thread.Loop
	timeouts := &c.thread.H2.Timeouts
	d := timeouts.Check
	if c.conn.Streams() == 0 {
		d = c.idleSince + c.thread.keepAliveTimeout(c.client, timeouts.Idle) - l.Now()
	}
	if c.partialSince >= 0 {
		d = min(d, c.partialSince+c.thread.headTimeout(c.client)-l.Now())
	}
	if c.lingeringStreams > 0 {
		d = min(d, timeouts.LingerSilence)
	}
	switch {
	case c.conn.GoingAway():
		d = min(d, timeouts.GoawayDelay)
	case c.goawayBy > 0:
		d = min(d, c.goawayDue()-l.Now())
	}
	l.Set(&c.timer, max(d, loop.Tick), c)
}

// Expired implements loop.Expirer. It enforces the timeouts of the connection and its
// streams.
func (c *ServerH2) Expired(*loop.Timer) {
	now := c.thread.Loop.Now()
	switch {
	case c.isCut:
		if c.transport.Buffered() > 0 { // the resets have not left, and a FIN could pass for the end of a body
			c.transport.ResetOnClose()
		}
		c.closeNow()
		return
	// The client is still reading; the loop closes the connection if the client is too slow.
	case c.state == serverLinger && c.transport.Buffered() > 0:
		c.thread.Loop.Set(&c.timer, c.thread.Server.Timeouts.Linger, c)
		return
	case c.state == serverLinger && (c.thread.keepLingering(c.transport, c, &c.lingerRounds) || c.awaitsClose() || c.stillReads()):
		c.thread.Loop.Set(&c.timer, c.thread.Server.Timeouts.Linger, c)
		return
	case c.state == serverLinger:
		c.closeNow()
		return
	case c.partialSince >= 0 && now-c.partialSince >= c.thread.headTimeout(c.client) && (c.readPaused || c.thread.ExcusesSilence()):
		c.partialSince = now
	case c.partialSince >= 0 && now-c.partialSince >= c.thread.headTimeout(c.client),
		c.conn.Streams() == 0 && now-c.idleSince >= c.thread.keepAliveTimeout(c.client, c.thread.H2.Timeouts.Idle):
		c.conn.Close(h2.NoError)
	case c.conn.GoingAway():
		c.conn.DrainNow()
	case c.goawayBy > 0 && now >= c.goawayDue():
		c.drainBusy(now)
	}
	c.dropStalled(now)
	c.scheduleFlush()
	c.setTimer()
}

// newlyAcked returns how far the number of unacknowledged bytes has dropped since the last call. This shows whether a
// slow client is still reading. Writes do not show that: the kernel may buffer up to 1 MiB, so minutes can pass before
// the socket becomes writable again.
func (c *ServerH2) newlyAcked() int64 {
	before := c.unacked
	c.unacked = int32(c.transport.Unacked())
	return int64(max(0, before-c.unacked))
}

// stillReads reports whether the client is still reading the remaining output, at limits.body_rate or faster. If so,
// the socket must stay open. The client sends WINDOW_UPDATE frames as it reads, and a closed socket would answer them
// with a reset.
//
// As a side effect, stillReads sets lingerRounds to 0.
func (c *ServerH2) stillReads() bool {
	c.lingerRounds = 0
	return c.newlyAcked() >= c.thread.Loop.MinBytes(lingerLongest) && c.unacked > 0
}

// shares measures the connection's progress since the last check, in two ways. Each result is divided by the number of
// streams that are waiting to send.
//
// sentShare is based on the bytes that all streams have sent.
//
// ackedShare is based on how far the kernel's send buffer has shrunk. During a download the buffer also shrinks by
// chance, which is not progress. So only the amount that exceeds the bytes sent is counted.
func (c *ServerH2) shares() (sentShare, ackedShare int64) {
	sent, waiting := c.sentByEnded, int64(0)
	c.sentByEnded = 0
	c.conn.Each(func(s *h2.Stream) {
		sent += s.Sent() - s.Owner.(*StreamH2).lastSent
		if s.Buffered() > 0 {
			waiting++
		}
	})
	if waiting == 0 {
		return 0, 0
	}
	return sent / waiting, max(0, c.newlyAcked()-sent) / waiting
}

// dropStalled ends the streams whose clients pause for too long, or read less than limits.body_rate.
func (c *ServerH2) dropStalled(now time.Duration) {
	c.stalledStreams = 0
	sentShare, ackedShare := c.shares()
	c.conn.ExpirePriorities(now - c.thread.H2.Timeouts.Priority)
	shed := false
	c.conn.Each(func(s *h2.Stream) {
		st := s.Owner.(*StreamH2)
		share := ackedShare
		if s.HasWindow() {
			// The stream may only be waiting behind more urgent ones, so credit it with a fair share of what the
			// connection sent.
			share += max(0, sentShare-(s.Sent()-st.lastSent))
		}
		sent := s.Sent() - st.lastSent
		active := sent > 0 || share > 0
		st.lastSent = s.Sent()
		if st.lingerBudget != nil && s.Buffered() == 0 {
			st.endLinger(now)
			return
		}
		if s.Buffered() == 0 {
			st.progress, st.stalledSince = loop.Progress{}, now
			return
		}
		if active {
			st.stalledSince = now
		} else if now-st.stalledSince >= c.thread.H2.Timeouts.Check {
			c.stalledStreams++
		}
		cause := st.checkReader(c.thread.Loop, s.Sent(), sent, share, st)
		if cause == nil {
			return
		}
		_, shed = errors.AsType[*loop.Shortage](cause)
		st.resetStream(h2.Cancel)
		if st.exchange == nil {
			c.recycle(st)
			return
		}
		st.exchange.ClientFailed(streamError(cause))
	})
	if shed && c.conn.Streams() == 0 {
		c.conn.Close(h2.NoError) // the connection itself may be what others need
	}
	c.reportStalled()
}

func (c *ServerH2) clientAddr() netip.AddrPort { return c.client.peer() }

// ForceClose implements ClientConn: it ends all exchanges and the connection.
func (c *ServerH2) ForceClose() {
	c.resetStreams()
	c.closeNow()
}

// resetStreams ends all streams and their exchanges. It avoids CANCEL, which Node.js takes for the end of a body.
func (c *ServerH2) resetStreams() {
	c.conn.Each(func(s *h2.Stream) {
		st, code := s.Owner.(*StreamH2), h2.InternalError
		if st.lingerBudget != nil && s.Buffered() == 0 { // the response is complete
			code = h2.NoError
		}
		st.resetStream(code)
		if st.exchange == nil {
			c.recycle(st)
			return
		}
		st.exchange.ForceClose()
	})
}

// startLinger sends FIN and keeps reading for a while. Closing with unread bytes would send a RST, and the client could
// lose the last responses.
func (c *ServerH2) startLinger() {
	c.conn.Fail(errors.New("connection closed"))
	c.state = serverLinger
	c.transport.Resume()
	c.transport.CloseWrite()
	c.unacked = int32(c.transport.Unacked())
	c.thread.Loop.Stop(&c.timer)
	c.thread.Loop.Set(&c.timer, c.thread.Server.Timeouts.Linger, c)
}

// goawayTimeout is how long a client may take to react to the end of its connection.
const goawayTimeout = 5 * time.Second

// awaitsClose reports whether a draining connection stays open until the client closes it. The proxy waits because the
// client may be sending a request, to which a closed socket would answer with a RST. The RST could make the client lose
// the GOAWAY, which tells it that the request was not processed.
func (c *ServerH2) awaitsClose() bool {
	return c.thread.Draining && time.Duration(c.lingerRounds)*c.thread.Server.Timeouts.Linger < goawayTimeout
}

// closeNow closes the connection and updates the counters and lists. Repeated calls have no
// effect.
func (c *ServerH2) closeNow() {
	if c.state == serverClosed {
		return
	}
	c.unregister()
	c.transport.Close()
	c.client.closed()
}

// unregister removes the connection from its thread.
func (c *ServerH2) unregister() {
	c.state = serverClosed
	c.reportStalled()
	c.thread.Loop.Stop(&c.timer)
	c.thread.Clients.remove(c)
}

func (c *ServerH2) index() *int32 { return &c.listIndex }

func (c *ServerH2) clientInfo() *Client { return c.client }

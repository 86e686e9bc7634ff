package server

import (
	"errors"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/h3"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quic"
	"github.com/cirque-lb/lb/l7"
)

// streamH3 is one request of a ServerH3. It implements engine.Downstream.
type streamH3 struct {
	conn     *ServerH3
	stream   *quic.Stream
	index    int              // position in ServerH3.Streams
	exchange *engine.Exchange // nil before the head and after the exchange has ended
	parser   h3.Request
	joiner   h3.DataJoiner
	priority h2.Priority
	streamRequest

	gone           bool // the stream has ended
	began          bool // the head was received
	Delayed        bool // the stream's exchange has not been started yet; see mayEndSoon
	inputEnded     bool
	outputEnded    bool // the response is complete, but may not be sent yet
	flushScheduled bool // a call to RunLater is already scheduled
	outputWaited   bool // output was waiting at the last check
	stalled        bool // the stream counts in ServerH3.stalledStreams

	timer    loop.Timer // runs while Delayed is set
	openedAt time.Duration
	// checkedAt is when the stream was opened or, while it lingers, when its last input arrived.
	checkedAt time.Duration
	lastSent  int64 // stream.Sent() at the last check

	lingerBudget *lingerBudget // non-nil while the rest of the request is being discarded
}

// Received implements quic.StreamUser.
func (st *streamH3) Received(p []byte, end bool) {
	st.inputEnded = end
	if st.lingerBudget != nil {
		st.dropInput(len(p))
		return
	}
	decoder := st.conn.thread.headDecoder()
	defer decoder.Clear()
	for !st.gone {
		e, rest, err := st.parser.Next(decoder, p, end)
		st.conn.countEmpty(st.parser.Empty())
		switch {
		case st.gone:
		case err != nil:
			st.malformed(e.Head, err)
		case e.Kind == h3.None:
			st.stream.Retain(st.retained())
			return
		case e.Kind == h3.Head:
			st.begin(e.Head, e.End)
			st.conn.countResets(decoder.Cost()) // count oversized header sections as resets, since they waste CPU
		case st.Delayed:
			st.startDelayed(e)
		case st.exchange == nil: // discard: the response is complete, and the client will soon stop sending
		case e.Kind == h3.Data:
			st.receiveBody(e.Data, e.End)
		case e.Kind == h3.Trailers:
			st.receiveTrailers(e.Head.Fields)
		}
		p = rest
	}
}

// retained returns how many bytes of the request the proxy has read and still keeps.
func (st *streamH3) retained() int {
	n := st.parser.Buffered()
	if x := st.exchange; x != nil {
		n += x.HeldRequestBytes()
	}
	return n
}

// Early reports whether the request arrived before the end of the handshake.
func (st *streamH3) Early() bool { return st.stream.Early() }

// begin starts the exchange for a complete head.
func (st *streamH3) begin(h *h2.Head, end bool) {
	t := st.conn.thread
	st.began = true
	st.conn.budget.Earn(controlPerRequestH3, MaxControlH3)
	st.setPriority(st.conn.earlyPriorities.Take(st.stream.ID(), h))
	e := st.build(h, l7.HTTP30, st.conn.client)
	if st.stream.Early() {
		st.request.Header.Set("early-data", "1") // the backend may respond with 425 (RFC 8470, section 5.1)
		t.Tally.Event("lbd_quic_early_requests_total", "listener", st.conn.client.Listener, "", "")
	}
	if end && st.tunnel == httpmsg.TunnelRequested && e == nil {
		e = &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errEndedTunnel}
	}
	switch {
	case e != nil:
		st.recordMalformed(t, e)
		st.exchange = t.NewExchange(st)
		st.exchange.Reject(&st.request, e)
	case t.overStalledLimit(st.conn.stalledStreams):
		st.exchange = t.NewExchange(st)
		st.reset(h3.RequestRejected)
		st.exchange.RejectSilently(&st.request,
			&l7.Error{Status: 503, Source: l7.FromClient, Reason: lb.StreamBudget, Err: errStalledStreams})
	case !end && st.mayEndSoon():
		st.Delayed = true
		t.Loop.Set(&st.timer, t.H3.Timeouts.LateEnd, st)
	default:
		st.start(end)
	}
}

// mayEndSoon reports whether to wait briefly before starting the exchange, to see whether the request has a body. Some
// clients send a request without a body in two packets: first the head, and then the end of the stream. Without the
// wait, the proxy would announce a body of unknown length, which many backends reject.
//
// If there is a body, its first byte ends the wait. The proxy never waits for gRPC requests or requests with Expect,
// because their clients may need a response before they send the body.
func (st *streamH3) mayEndSoon() bool {
	r := &st.request
	return r.Length < 0 && st.tunnel == httpmsg.NoTunnel && !r.Header.Has("expect") && !grpc.IsNative(r)
}

// startDelayed starts a delayed exchange, now that e shows whether the request has a body.
func (st *streamH3) startDelayed(e h3.Event) {
	empty := e.Kind == h3.Data && e.End && len(e.Data) == 0
	st.start(empty)
	switch {
	case empty || st.exchange == nil:
	case e.Kind == h3.Data:
		st.receiveBody(e.Data, e.End)
	default:
		st.receiveTrailers(e.Head.Fields)
	}
}

// Expired implements loop.Expirer. It starts a delayed request for which neither a body nor the end has arrived.
func (st *streamH3) Expired(*loop.Timer) {
	if st.Delayed {
		st.start(false)
	}
}

// start starts the exchange for a well-formed request. If end is set, the request has no body.
func (st *streamH3) start(end bool) {
	t := st.conn.thread
	if st.Delayed {
		st.Delayed = false
		t.Loop.Stop(&st.timer)
	}
	if end && st.request.Length < 0 && st.tunnel == httpmsg.NoTunnel {
		st.request.Length = 0
	}
	st.exchange = t.NewExchange(st)
	st.exchange.Pacer, st.exchange.Authority, st.exchange.Bind = &st.conn.pacer, st.authority, &st.conn.client.bind
	st.exchange.Begin(&st.request, end || st.tunnel != httpmsg.NoTunnel)
}

// fail ends the exchange without a response. The exchange need not have begun.
func (st *streamH3) fail(e *l7.Error) {
	if st.Delayed {
		st.Delayed = false
		st.conn.thread.Loop.Stop(&st.timer)
		st.exchange = st.conn.thread.NewExchange(st)
		st.exchange.RejectSilently(&st.request, e)
		return
	}
	if st.exchange != nil {
		st.exchange.ClientFailed(e)
	}
}

func (st *streamH3) receiveBody(p []byte, end bool) {
	if st.tunnel == httpmsg.TunnelRequested {
		st.reset(h3.MessageError) // the tunnel is not open yet
		st.exchange.ClientFailed(&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errEarlyTunnel})
		st.conn.countResets(1)
		return
	}
	if len(p) > 0 {
		st.conn.budget.Earn(1, MaxControlH3)
	}
	st.exchange.RequestBody(p, end)
}

func (st *streamH3) receiveTrailers(fields []h2.Field) {
	limits := &st.conn.thread.Engine.View.Load().Limits
	h := make(l7.Header, 0, len(fields))
	for _, f := range fields {
		if h1.CheckTrailer(f.Name, limits) {
			h = append(h, l7.Field(f))
		}
	}
	st.exchange.RequestTrailers(h)
}

// malformed handles a protocol violation by ending the request. If the violation affects other streams, the connection
// is closed too.
//
// If the error is in the request's head, h is the part that could be parsed, if any. Otherwise h is nil.
func (st *streamH3) malformed(h *h2.Head, err error) {
	c := st.conn
	e := &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadFraming, Err: err}
	if !st.began {
		e.Reason = lb.BadRequest
		if h == nil {
			h = &h2.Head{}
		}
		_ = st.build(h, l7.HTTP30, c.client)
		st.recordMalformed(c.thread, e)
	}
	var violation *h3.Error
	errors.As(err, &violation)
	st.reset(violation.Code)
	if !st.began {
		st.exchange = c.thread.NewExchange(st)
		st.exchange.RejectSilently(&st.request, e)
	} else {
		st.fail(e)
	}
	if !violation.Stream {
		c.fail(violation)
		return
	}
	c.countResets(1)
}

// Writable implements quic.StreamUser.
func (st *streamH3) Writable() {
	if st.exchange != nil {
		st.exchange.ClientWritable()
	}
	st.scheduleFlush()
}

// Ended implements quic.StreamUser: the client has cancelled the request.
func (st *streamH3) Ended(err error) {
	if st.gone {
		return
	}
	if st.lingerBudget != nil { // the client has stopped its upload because of the response
		st.finish()
		return
	}
	st.reset(h3.RequestCancelled)
	st.fail(abortH3(err))
	_, reset := err.(*quic.ResetError) // any other error means that the connection has ended
	if reset && st.conn.budget.Cancel(st.conn.thread.Loop.Now(), st.openedAt) {
		st.conn.close(h3.ExcessiveLoad, "too many cancelled requests")
	}
}

// scheduleFlush makes RunLater run at the end of this loop iteration.
func (st *streamH3) scheduleFlush() {
	if !st.flushScheduled && !st.gone {
		st.flushScheduled = true
		st.conn.thread.Loop.Later(st)
	}
}

// RunLater implements loop.Runner. It sends the output of this loop iteration, and ends the stream if the whole
// response has been sent.
func (st *streamH3) RunLater() {
	st.flushScheduled = false
	if st.gone {
		return
	}
	st.stream.Flush()
	if st.exchange != nil || st.Delayed || st.lingerBudget != nil || !st.stream.Finished() {
		return
	}
	st.conn.responseRead = true
	if st.inputEnded || !st.linger() {
		st.finish()
	}
}

// finish ends a stream whose response was sent.
func (st *streamH3) finish() {
	if !st.inputEnded {
		// Tell the client that it may stop sending. The client still keeps the response (RFC 9114, section 4.1).
		st.stream.StopReading(uint64(h3.NoError))
	}
	st.gone = true
	st.conn.remove(st)
}

// linger is called when the response is complete but the client is still sending. It starts to read and discard the
// rest of the request, because Chromium reads the response only after it has sent everything. It returns false for a
// tunnel, or if too many streams are already lingering.
func (st *streamH3) linger() bool {
	lingering := 0
	for _, other := range st.conn.Streams {
		if other.lingerBudget != nil {
			lingering++
		}
	}
	if st.tunnel != httpmsg.NoTunnel || lingering >= MaxLingeringStreams {
		return false
	}
	st.lingerBudget, st.checkedAt = st.conn.thread.newLingerBudget(), st.conn.thread.Loop.Now()
	return true
}

// dropInput counts n discarded bytes.
func (st *streamH3) dropInput(n int) {
	st.checkedAt = st.conn.thread.Loop.Now()
	if !st.gone && (st.inputEnded || st.lingerBudget.spend(st.conn.thread, st.conn.client, n)) {
		st.finish()
	}
}

// reset ends the stream at once.
func (st *streamH3) reset(code h3.ErrCode) {
	if !st.gone {
		st.gone = true
		st.stream.Reset(uint64(code))
		st.conn.remove(st)
	}
}

// check enforces the stream's timeouts. It ends the stream if the head is overdue, if the client reads too slowly, or
// if the client falls silent during lingering.
//
// A stream may send little only because more urgent streams go first. Such a stream is treated as if it had sent its
// equal share of the connection's output. The share argument is that amount in bytes.
func (st *streamH3) check(now time.Duration, share int64) {
	sent := st.stream.Sent() - st.lastSent
	st.lastSent += sent
	var credit int64
	if sent < share && st.stream.MayBeOvertaken() {
		credit = share - sent
	}
	t := st.conn.thread
	waited := now - st.checkedAt
	if st.lingerBudget != nil {
		if waited >= t.Server.Timeouts.Linger {
			st.finish()
		}
		return
	}
	if !st.began {
		if waited >= t.headTimeout(st.conn.client) {
			st.malformed(nil, &h3.Error{Code: h3.RequestIncomplete, Stream: true, Reason: errHeadTimeout.Error()})
		}
		return
	}
	st.checkStalled(sent + credit)
	if st.stream.Buffered() == 0 {
		st.progress = loop.Progress{}
		return
	}
	cause := st.checkReader(t.Loop, st.lastSent, sent, credit, st)
	if cause == nil {
		return
	}
	st.reset(h3.RequestCancelled)
	st.fail(streamError(cause))
	if _, shed := errors.AsType[*loop.Shortage](cause); shed && len(st.conn.Streams) == 0 {
		st.conn.Drain() // the connection itself may be what others need
	}
}

// checkStalled marks the stream as stalled if it had output waiting at both this check and the last, and sent nothing
// in between. See h2_stalled.go.
func (st *streamH3) checkStalled(sent int64) {
	waits := st.stream.Buffered() > 0
	st.setStalled(st.outputWaited && waits && sent == 0)
	st.outputWaited = waits
}

func (st *streamH3) setStalled(stalled bool) {
	if stalled == st.stalled {
		return
	}
	change := -1
	st.stalled = stalled
	if stalled {
		change = 1
	}
	st.conn.stalledStreams += change
	st.conn.thread.StalledStreams += change
}

// SendInterim implements engine.Downstream, as do the methods below.
func (st *streamH3) SendInterim(status int, h l7.Header) {
	if !st.gone && status != 101 {
		st.writeHead(status, h)
		st.endHead(false)
	}
}

func (st *streamH3) SendHead(res *l7.Response, end bool) {
	if st.gone {
		return
	}
	encoder := st.conn.thread.H3.encoder
	st.writeTimeout = st.exchange.WriteTimeout()
	st.setPriority(responsePriority(st.priority, res))
	status := res.Status
	if st.tunnel == httpmsg.TunnelRequested {
		status = st.openTunnel(res)
	}
	if !st.writeHead(status, res.Header) {
		encoder.Field("date", st.conn.thread.DateText())
	}
	if res.Length >= 0 && res.Status != 204 && st.tunnel == httpmsg.NoTunnel {
		var digits [20]byte
		encoder.Field("content-length", string(strconv.AppendInt(digits[:0], res.Length, 10)))
	}
	st.endHead(end)
}

// writeHead begins the header section of a response, and reports whether the section has a Date field.
func (st *streamH3) writeHead(status int, h l7.Header) (dated bool) {
	encoder := st.conn.thread.H3.encoder
	encoder.Begin()
	encoder.Field(":status", statusText(status))
	return httpmsg.WriteFields(encoder, h)
}

// endHead sends the header or trailer section.
func (st *streamH3) endHead(end bool) {
	t := st.conn.thread
	t.Scratch = t.H3.encoder.AppendSection(t.Scratch[:0])
	st.stream.Write(t.Scratch)
	st.joiner = h3.DataJoiner{}
	st.endOutput(end)
}

func (st *streamH3) endOutput(end bool) {
	if end {
		st.outputEnded = true
		st.stream.CloseWrite()
	}
	st.scheduleFlush()
}

func (st *streamH3) SendBody(p []byte, end bool) {
	if st.gone {
		return
	}
	if len(p) > 0 {
		t := st.conn.thread
		t.Scratch = st.joiner.AppendHeader(t.Scratch[:0], st.stream.Unflushed(), len(p))
		st.stream.Write(t.Scratch)
		st.stream.Write(p)
	}
	st.endOutput(end)
}

func (st *streamH3) SendTrailers(h l7.Header) {
	if st.gone {
		return
	}
	st.conn.thread.H3.encoder.Begin()
	httpmsg.WriteFields(st.conn.thread.H3.encoder, h)
	st.endHead(true)
}

func (st *streamH3) PauseBody() { st.stream.Pause() }

func (st *streamH3) ResumeBody() { st.stream.Resume() }

func (st *streamH3) Buffered() int { return st.stream.Buffered() }

func (st *streamH3) Room() int {
	if st.gone {
		return 0
	}
	return st.stream.Room()
}

func (st *streamH3) ServedBefore() bool { return st.conn.responseRead }

// CountAsReset counts a cancelled request against the limit on resets. Exceeding that limit ends all streams, which
// must not happen in the middle of this call. So the count is applied at the end of the loop iteration.
func (st *streamH3) CountAsReset() {
	st.conn.unreportedResets++
	st.conn.thread.Loop.Later(st.conn)
}

func (st *streamH3) Abort(*l7.Error) { st.reset(h3.InternalError) }

// RefuseStream tells the client that the request was not processed, so that it can retry even a POST (RFC 9114, section
// 4.1.1).
func (st *streamH3) RefuseStream() bool {
	st.reset(h3.RequestRejected)
	return true
}

// Done implements engine.Downstream. Queued output is still sent.
func (st *streamH3) Done() {
	st.exchange = nil
	if st.gone {
		st.stream.Release()
		return
	}
	st.stream.Resume()
	if !st.outputEnded || st.tunnel == httpmsg.TunnelOpen && !st.inputEnded {
		st.reset(h3.RequestCancelled)
		return
	}
	st.scheduleFlush()
}

func (st *streamH3) RequireHTTP1() bool {
	st.reset(h3.VersionFallback)
	return true
}

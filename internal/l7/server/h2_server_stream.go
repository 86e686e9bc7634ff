package server

import (
	"errors"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/l7"
)

// StreamH2 is one request of a ServerH2. It implements engine.Downstream.
type StreamH2 struct {
	Conn     *ServerH2
	stream   *h2.Stream       // nil after the stream has closed
	exchange *engine.Exchange // nil after the exchange has ended
	streamRequest
	cookies []byte // the memory of the Cookie field, if the client has sent it in pieces

	lastSent     int64 // stream.Sent() at the last check
	stalledSince time.Duration
	noWindow     bool // the stream began without a flow control window
	// backlogged suggests that the backend has more to send. It is set when the stream's output queue grows long, and
	// cleared when the queue runs empty.
	backlogged bool

	lingerBudget *lingerBudget // non-nil while the rest of the request is being discarded
}

func (st *StreamH2) Reset() {
	header := st.request.Header
	clear(header)
	cookies := st.cookies[:0]
	if cap(cookies) > engine.MaxKeptHead {
		cookies = nil
	}
	*st = StreamH2{streamRequest: streamRequest{request: l7.Request{Header: header[:0]}}, cookies: cookies}
}

// link makes st the owner of the codec's stream s.
func (st *StreamH2) link(s *h2.Stream) { st.stream, s.Owner = s, st }

// unlink separates st from the codec's stream, which has ended. The two objects are recycled at different times, so
// they must not keep pointers to each other.
func (st *StreamH2) unlink() {
	st.Conn.sentByEnded += st.stream.Sent() - st.lastSent
	st.stream.Owner, st.stream = nil, nil
	st.streamEnded()
}

// SendInterim implements engine.Downstream, as do the methods below up to Done.
func (st *StreamH2) SendInterim(status int, h l7.Header) {
	if st.stream != nil && status != 101 {
		st.Conn.writeHead(st.stream, status, h)
		st.Conn.conn.EndHead(false)
		st.Conn.scheduleFlush()
	}
}

func (st *StreamH2) SendHead(res *l7.Response, end bool) {
	if st.stream == nil {
		return
	}
	conn := st.Conn.conn
	st.setWriteTimeout(st.exchange.WriteTimeout())
	conn.SetPriority(st.stream, responsePriority(st.stream.Priority(), res))
	if st.tunnel == httpmsg.TunnelRequested {
		st.sendTunnelHead(res, end)
		return
	}
	st.Conn.leaveIfOutdated(st.exchange.Failure)
	dated := st.Conn.writeHead(st.stream, res.Status, res.Header)
	if !dated {
		conn.Field("date", st.Conn.thread.DateText())
	}
	if text := st.Conn.thread.Server.alternatives.missing(st.Conn.client.Listener, res.Header); text != "" {
		conn.Field("alt-svc", text)
	}
	if res.Length >= 0 && res.Status != 204 {
		var digits [20]byte
		conn.Field("content-length", string(strconv.AppendInt(digits[:0], res.Length, 10)))
	}
	conn.EndHead(end)
	st.Conn.scheduleFlush()
}

// writeHead begins the header section of a response, and reports whether the section has a Date field.
func (c *ServerH2) writeHead(s *h2.Stream, status int, h l7.Header) (dated bool) {
	c.conn.BeginHead(s)
	c.conn.Field(":status", statusText(status))
	return httpmsg.WriteFields(c.conn, h)
}

var statusTexts = func() (t [500]string) {
	for i := range t {
		t[i] = strconv.Itoa(100 + i)
	}
	return t
}()

func statusText(n int) string {
	if n < 100 || n > 599 {
		return strconv.Itoa(min(max(n, 100), 999))
	}
	return statusTexts[n-100]
}

func (st *StreamH2) SendBody(p []byte, end bool) {
	c, s := st.Conn, st.stream
	if s == nil {
		return
	}
	if s.Buffered() == 0 && !c.conn.HasSenders() { // pacing matters only if p can be sent without queueing
		c.pace(len(p))
	}
	c.thread.WriteH2(c.transport, c.conn, s, p, end)
	st.backlogged = st.backlogged || s.Buffered() >= loop.MinUnsent/2
	c.scheduleFlush()
}

func (st *StreamH2) SendTrailers(h l7.Header) {
	if st.stream == nil {
		return
	}
	conn := st.Conn.conn
	conn.BeginTrailers(st.stream)
	httpmsg.WriteFields(conn, h)
	conn.EndHead(true)
	st.Conn.scheduleFlush()
}

func (st *StreamH2) PauseBody() {
	if st.stream != nil {
		st.Conn.conn.Pause(st.stream)
	}
}

func (st *StreamH2) ResumeBody() {
	if st.stream != nil {
		st.Conn.conn.Resume(st.stream)
		st.Conn.scheduleFlush()
	}
}

// Buffered implements engine.Downstream. As soon as the stream's window is exhausted, Buffered reports more than
// engine.HighWater, so that the exchange pauses the backend. The pause keeps memory use low when a client opens many
// streams and does not read.
func (st *StreamH2) Buffered() int {
	if st.stream == nil {
		return 0
	}
	n := st.stream.Buffered()
	if n > 0 && st.Conn.conn.StreamBlocked(st.stream) {
		n += engine.HighWater
	}
	return n
}

func (st *StreamH2) ServedBefore() bool { return st.Conn.responseRead }

func (st *StreamH2) Room() int {
	if st.stream == nil {
		return 0
	}
	return st.Conn.conn.Room(st.stream, st.Conn.transport.Room())
}

// CountAsReset counts a cancelled request against the limit on resets. Exceeding that limit ends all streams, which
// must not happen in the middle of this call. So the count is applied at the end of the loop iteration.
func (st *StreamH2) CountAsReset() {
	st.Conn.unreportedResets++
	st.Conn.scheduleFlush()
}

// Abort implements engine.Downstream.
func (st *StreamH2) Abort(*l7.Error) { st.resetStream(h2.InternalError) }

// RefuseStream tells the client that the request was not processed, so that it can retry even a POST (RFC 9113, section
// 8.7).
func (st *StreamH2) RefuseStream() bool {
	st.resetStream(h2.RefusedStream)
	return true
}

func (st *StreamH2) resetStream(code h2.ErrCode) {
	if st.stream != nil {
		st.Conn.conn.Reset(st.stream, code)
		st.unlink()
		st.Conn.scheduleFlush()
	}
}

// Done implements engine.Downstream. Queued bytes are still sent, and Closed is called afterwards.
func (st *StreamH2) Done() {
	st.exchange = nil
	st.stalledSince = st.Conn.thread.Loop.Now()
	if st.stream != nil && !(st.stream.Finished() && (st.tunnel != httpmsg.TunnelOpen || st.stream.Ended())) {
		st.resetStream(h2.Cancel)
	}
	if st.stream == nil {
		st.Conn.recycle(st)
		return
	}
	if !st.stream.Ended() {
		st.linger()
	}
}

// streamError returns the error of a request whose stream ended early. It distinguishes
// clients that cancelled or disconnected from those that violated the protocol.
func streamError(err error) *l7.Error {
	e := engine.ClientError(err)
	var stream *h2.StreamError
	var conn *h2.ConnError
	switch {
	case errors.As(err, &stream) && !stream.Remote:
		e.Status, e.Reason = 400, lb.BadFraming
		if stream.Code == h2.RefusedStream {
			e.Status, e.Reason = 503, lb.StreamBudget
		}
	case errors.As(err, &conn):
		e.Status, e.Reason = 400, lb.BadFraming
		switch conn.Code {
		case h2.EnhanceYourCalm:
			e.Reason = lb.StreamBudget
		case h2.NoError: // the proxy closed the connection after a timeout
			e.Status, e.Reason, e.Err = 408, lb.ClientTimeout, errHeadTimeout
		}
	}
	return e
}

func (st *StreamH2) RequireHTTP1() bool {
	st.resetStream(h2.HTTP11Required)
	return true
}

var (
	errEarlyTunnel = errors.New("data before the tunnel was open")
	errEndedTunnel = errors.New("END_STREAM before the tunnel was open")
)

// sendTunnelHead sends the response to an extended CONNECT.
func (st *StreamH2) sendTunnelHead(res *l7.Response, end bool) {
	status := st.openTunnel(res)
	if st.tunnel == httpmsg.TunnelOpen {
		st.stream.Tunnel()
	}
	if !st.Conn.writeHead(st.stream, status, res.Header) {
		st.Conn.conn.Field("date", st.Conn.thread.DateText())
	}
	st.Conn.conn.EndHead(end)
	st.Conn.scheduleFlush()
}

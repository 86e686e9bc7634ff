package l7

import (
	"errors"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/h2"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// streamH2 is one request of a serverH2. It implements downstream.
type streamH2 struct {
	c      *serverH2
	stream *h2.Stream // nil after the stream has closed
	x      *exchange  // nil after the exchange has ended
	streamRequest

	progressMark int64 // bytes of s sent when the stream last was fast enough
	lastSent     int64 // bytes of s sent at the last check
	stalledSince time.Duration
	noWindow     bool // it began without a window

	lingerBudget *lingerBudget // while the rest of the request is discarded, else nil
}

func (st *streamH2) reset() {
	header := st.request.Header
	clear(header)
	*st = streamH2{streamRequest: streamRequest{request: Request{Header: header[:0]}}}
}

// link makes st the owner of a stream of the codec.
func (st *streamH2) link(s *h2.Stream) { st.stream, s.Owner = s, st }

// unlink follows the end of that stream. Both objects are recycled, at different times.
func (st *streamH2) unlink() {
	st.stream.Owner, st.stream = nil, nil
	st.streamEnded()
}

// sendInterim implements downstream, as do the methods below up to done.
func (st *streamH2) sendInterim(status int, h Header) {
	if st.stream != nil && status != 101 {
		st.c.writeHead(st.stream, status, h)
		st.c.conn.EndHead(false)
		st.c.scheduleFlush()
	}
}

func (st *streamH2) sendHead(res *Response, end bool) {
	if st.stream == nil {
		return
	}
	conn := st.c.conn
	if st.tunnel == tunnelRequested {
		st.sendTunnelHead(res, end)
		return
	}
	dated := st.c.writeHead(st.stream, res.Status, res.Header)
	if !dated {
		conn.Field("date", st.c.thread.dateText())
	}
	if text := st.c.thread.server.alternatives.missing(st.c.client.listener, res.Header); text != "" {
		conn.Field("alt-svc", text)
	}
	if res.Length >= 0 && res.Status != 204 {
		var digits [20]byte
		conn.Field("content-length", string(strconv.AppendInt(digits[:0], res.Length, 10)))
	}
	conn.EndHead(end)
	st.c.scheduleFlush()
}

// writeHead begins the header section of a response and reports whether it has a Date
// field.
func (c *serverH2) writeHead(s *h2.Stream, status int, h Header) (dated bool) {
	c.conn.BeginHead(s)
	c.conn.Field(":status", statusText(status))
	return writeFields(c.conn, h)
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

func (st *streamH2) sendBody(p []byte, end bool) {
	if st.stream != nil {
		st.c.conn.Write(st.stream, p, end)
		st.c.scheduleFlush()
	}
}

func (st *streamH2) sendTrailers(h Header) {
	if st.stream == nil {
		return
	}
	conn := st.c.conn
	conn.BeginTrailers(st.stream)
	writeFields(conn, h)
	conn.EndHead(true)
	st.c.scheduleFlush()
}

func (st *streamH2) pauseBody() {
	if st.stream != nil {
		st.c.conn.Pause(st.stream)
	}
}

func (st *streamH2) resumeBody() {
	if st.stream != nil {
		st.c.conn.Resume(st.stream)
		st.c.scheduleFlush()
	}
}

// buffered implements downstream. It counts a client as full as soon as its window is
// exhausted, so that many streams of a client that does not read cost little memory.
func (st *streamH2) buffered() int {
	if st.stream == nil {
		return 0
	}
	n := st.stream.Buffered()
	if n > 0 && st.c.conn.StreamBlocked(st.stream) {
		n += highWater
	}
	return n
}

func (st *streamH2) servedBefore() bool { return st.c.responseRead }

func (st *streamH2) room() int {
	if st.stream == nil {
		return 0
	}
	return st.c.conn.Room(st.stream)
}

// countAsReset counts a cancelled request against the limit of resets. It does so later in
// the turn, because exceeding the limit ends all streams.
func (st *streamH2) countAsReset() {
	st.c.unreportedResets++
	st.c.scheduleFlush()
}

// abort implements downstream.
func (st *streamH2) abort(*Error) { st.resetStream(h2.InternalError) }

// refuseStream lets the client repeat the request with any method (RFC 9113, section 8.7).
func (st *streamH2) refuseStream() bool {
	st.resetStream(h2.RefusedStream)
	return true
}

func (st *streamH2) resetStream(code h2.ErrCode) {
	if st.stream != nil {
		st.c.conn.Reset(st.stream, code)
		st.unlink()
		st.c.scheduleFlush()
	}
}

// done implements downstream. Queued bytes are still sent; then Closed follows.
func (st *streamH2) done() {
	st.x = nil
	st.stalledSince = st.c.thread.loop.Now()
	if st.stream != nil && !(st.stream.Finished() && (st.tunnel != tunnelOpen || st.stream.Ended())) {
		st.resetStream(h2.Cancel)
	}
	if st.stream == nil {
		st.c.recycle(st)
		return
	}
	if !st.stream.Ended() {
		st.linger()
	}
}

// streamError returns the error of a request whose stream ended early. It distinguishes
// clients that cancelled or disconnected from those that violated the protocol.
func streamError(err error) *Error {
	e := &Error{Status: 499, Source: FromClient, Reason: lb.ClientAbort, Err: err}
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
		case h2.NoError: // the proxy closed the connection after a time-out
			e.Status, e.Reason = 408, lb.ClientTimeout
		}
	case errors.Is(err, loop.ErrSlow):
		e.Status, e.Reason = 408, lb.SlowClient
	case errors.Is(err, loop.ErrStalled):
		e.Status, e.Reason = 408, lb.ClientTimeout
	case errors.Is(err, loop.ErrMemoryPressure):
		e.Status, e.Reason = 408, lb.MemoryLimit
	}
	return e
}

func (st *streamH2) requireHTTP1() bool {
	st.resetStream(h2.HTTP11Required)
	return true
}

var (
	errEarlyTunnel = errors.New("data before the tunnel was open")
	errEndedTunnel = errors.New("END_STREAM before the tunnel was open")
)

// sendTunnelHead sends the response to an extended CONNECT.
func (st *streamH2) sendTunnelHead(res *Response, end bool) {
	status := st.openTunnel(res)
	if st.tunnel == tunnelOpen {
		st.stream.Tunnel()
	}
	if !st.c.writeHead(st.stream, status, res.Header) {
		st.c.conn.Field("date", st.c.thread.dateText())
	}
	st.c.conn.EndHead(end)
	st.c.scheduleFlush()
}

package h2

// data is a DATA frame whose payload is being received.
type data struct {
	stream *Stream // nil if the payload is dropped
	left   int
	pad    int
	end    bool
}

// onData processes the header of a DATA frame, and the Pad Length field if there is one. It returns how many bytes it
// consumed. It returns 0 if it must wait for Pad Length, or if the connection has failed.
func (c *Conn) onData(f frame, b []byte) int {
	left, pad := f.length, 0
	if f.flags&flagPadded != 0 {
		if f.length == 0 {
			c.fail(FrameSizeError, "padded DATA without a pad length")
			return 0
		}
		if len(b) == 0 {
			return 0
		}
		pad = int(b[0])
		left -= 1 + pad
	}
	switch {
	case f.id == 0 || c.idle(f.id):
		c.fail(ProtocolError, "DATA on an idle stream")
	case left < 0:
		c.fail(ProtocolError, "padding over the frame")
	case int64(f.length) > c.recvWindow:
		c.fail(FlowControlError, "DATA over the connection's window")
	}
	if c.err != nil {
		return 0
	}
	c.recvWindow -= int64(f.length)
	c.creditConn(int64(f.length - left)) // credit the padding at once, because nothing consumes it
	end := f.flags&flagEndStream != 0
	if left == 0 && !end {
		c.countEmptyFrame()
	} else {
		c.budget.Earn(1, c.config.Control)
	}
	c.data = data{stream: c.dataStream(f, left), left: left, pad: pad, end: end}
	if left == 0 && c.data.stream != nil && end {
		c.deliver(nil, true)
	}
	if f.flags&flagPadded != 0 {
		return headerLen + 1
	}
	return headerLen
}

// dataStream returns the stream of a DATA frame, or nil if the payload must be dropped.
func (c *Conn) dataStream(f frame, left int) *Stream {
	s := c.streams.get(f.id)
	switch {
	case s == nil:
		if !c.mayIgnore(f.id) {
			c.streamError(f.id, nil, StreamClosed, "")
		}
		return nil
	case s.has(recvEnd):
		c.streamError(f.id, s, StreamClosed, "DATA after END_STREAM")
		return nil
	case !s.has(recvHead):
		c.streamError(f.id, s, ProtocolError, "DATA before the head")
		return nil
	case int64(f.length) > s.recvWindow:
		c.streamError(f.id, s, FlowControlError, "DATA over the stream's window")
		return nil
	}
	s.recvWindow -= int64(f.length)
	s.received += int64(left)
	end := f.flags&flagEndStream != 0
	if s.length >= 0 && (s.received > s.length || end && s.received != s.length) || s.has(noBody) && left > 0 {
		c.streamError(f.id, s, ProtocolError, "content does not have its announced length")
		return nil
	}
	if !end {
		c.creditStream(s, int64(f.length-left))
	}
	return s
}

// readData passes on the payload of a DATA frame as it arrives.
func (c *Conn) readData(p []byte) []byte {
	d := &c.data
	if d.left == 0 {
		n := min(len(p), d.pad)
		d.pad -= n
		return p[n:]
	}
	n := min(len(p), d.left)
	d.left -= n
	if d.stream == nil {
		c.creditConn(int64(n))
		return p[n:]
	}
	c.deliver(p[:n], d.end && d.left == 0)
	return p[n:]
}

// deliver passes part of the body to the handler. The bytes are credited back to the flow-control windows unless the
// stream is paused.
func (c *Conn) deliver(p []byte, end bool) {
	s, n := c.data.stream, int64(len(p))
	if end {
		s.flags |= recvEnd
	}
	// Count the bytes before calling the handler. If the handler ends the stream, Conn.remove then credits them back to
	// the connection's window.
	s.pausedBytes += n
	c.handler.Data(s, p, end)
	if s.has(removed) {
		return
	}
	if !s.has(paused) {
		c.consume(s)
	}
	if end {
		c.data.stream = nil
		c.endInput(s)
	}
}

// endInput handles the peer's END_STREAM.
func (c *Conn) endInput(s *Stream) {
	s.flags |= recvEnd
	if s.has(sendEnd) {
		c.finish(s)
	}
}

// consume credits all bytes that the handler has received on s back to the stream's and the connection's flow-control
// windows.
func (c *Conn) consume(s *Stream) {
	n := s.pausedBytes
	s.pausedBytes = 0
	c.creditConn(n)
	if !s.has(recvEnd) {
		c.creditStream(s, n)
	}
}

// creditConn gives n consumed bytes back to the connection's receive window. To save frames, it collects this credit
// until it is as large as the window that the peer has left. Only then does it send a WINDOW_UPDATE. That normally
// happens when half of the window is used up.
func (c *Conn) creditConn(n int64) {
	c.recvCredit += n
	if c.recvCredit > 0 && c.recvCredit >= c.recvWindow && c.err == nil {
		c.output.b = appendWindow(c.outputBuffer(), 0, uint32(c.recvCredit))
		c.recvWindow += c.recvCredit
		c.recvCredit = 0
	}
}

// creditStream gives n consumed bytes back to a stream's receive window. This is also where the window changes its
// size. To grow it, the WINDOW_UPDATE grants more bytes than were consumed, and to shrink it, fewer. For example, the
// first update grows the window to Config.StreamWindow.
func (c *Conn) creditStream(s *Stream, n int64) {
	s.recvCredit += n
	step, extra := s.recvTarget/2, c.ExtraWindow(s)
	if s.recvExtra > 0 {
		// Send updates more often for an enlarged window. A peer with a long round-trip time needs nearly all of the
		// window to keep sending.
		step = s.recvTarget / 8
	}
	if s.recvCredit < step || c.err != nil {
		return
	}
	change := max(int64(c.config.StreamWindow)+s.recvExtra-s.recvTarget, -s.recvCredit)
	s.recvCredit += change
	s.recvTarget += change
	c.creditConn(c.ExtraWindow(s) - extra)
	if s.recvCredit > 0 {
		c.output.b = appendWindow(c.outputBuffer(), s.id, uint32(s.recvCredit))
		s.recvWindow += s.recvCredit
		s.recvCredit = 0
	}
}

// DefaultStreamWindow is the default for Config.StreamWindow, and MaxExtraWindow is the most that EnlargeWindow adds.
// Both are in bytes.
const DefaultStreamWindow, MaxExtraWindow = 256 << 10, 16 << 20

// EnlargeWindow sets the receive window of s to Config.StreamWindow + extra. The change takes effect as the handler
// consumes data.
//
// The connection's window changes by the same amount. Otherwise s, when paused, could use up the other streams' share.
// The caller must keep the connection's window below 2 GiB.
func (c *Conn) EnlargeWindow(s *Stream, extra int64) { s.recvExtra = min(extra, MaxExtraWindow) }

// ExtraWindow returns by how many bytes the receive window of s currently exceeds Config.StreamWindow.
func (c *Conn) ExtraWindow(s *Stream) int64 { return max(0, s.recvTarget-int64(c.config.StreamWindow)) }

// Pause applies backpressure: data received on s is no longer credited back to the flow-control windows. Up to one
// window of data may still arrive.
func (c *Conn) Pause(s *Stream) { s.flags |= paused }

// Resume undoes Pause, and credits the data received in the meantime back to the flow-control windows.
func (c *Conn) Resume(s *Stream) {
	if s.has(paused) && !s.has(removed) {
		s.flags &^= paused
		c.consume(s)
	}
}

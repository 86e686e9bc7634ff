package h2

import "encoding/binary"

func (c *Conn) onReset(f frame, p []byte) {
	switch {
	case len(p) != 4:
		c.fail(FrameSizeError, "RST_STREAM is not 4 bytes")
		return
	case f.id == 0 || c.idle(f.id):
		c.fail(ProtocolError, "RST_STREAM on an idle stream")
		return
	}
	s := c.streams.get(f.id)
	if s == nil {
		c.countEmptyFrame()
		return
	}
	code := ErrCode(binary.BigEndian.Uint32(p))
	if c.config.Client && code == NoError && s.has(recvEnd) {
		c.remove(s) // the response is complete, and the server does not need the rest of the request
		c.handler.Closed(s, nil)
		return
	}
	if !c.config.Client && s.has(sendEnd) && !s.has(tunnel) {
		c.remove(s) // the response is complete, and the client cancels the rest of its request
		c.handler.Closed(s, nil)
		c.countEmptyFrame()
		return
	}
	flood := !c.config.Client && c.budget.Cancel(c.now, s.openedAt)
	c.drop(s, &StreamError{Code: code, Remote: true, Unprocessed: code == RefusedStream})
	if flood {
		c.fail(EnhanceYourCalm, "too many cancelled streams")
	}
}

func (c *Conn) onWindow(f frame, p []byte) {
	if len(p) != 4 {
		c.fail(FrameSizeError, "WINDOW_UPDATE is not 4 bytes")
		return
	}
	n := int64(binary.BigEndian.Uint32(p) & maxWindow)
	if !c.paysDebt(n) {
		c.countEmptyFrame()
	}
	if f.id == 0 {
		c.onConnWindow(n)
		return
	}
	if c.idle(f.id) {
		c.fail(ProtocolError, "WINDOW_UPDATE on an idle stream")
		return
	}
	s := c.streams.get(f.id)
	switch {
	case s == nil:
	case n == 0:
		c.streamError(f.id, s, ProtocolError, "WINDOW_UPDATE of 0")
	case s.sendWindow+n > maxWindow:
		c.streamError(f.id, s, FlowControlError, "WINDOW_UPDATE makes the window overflow")
	default:
		s.sendWindow += n
		c.addSender(s)
	}
}

// smallUpdate is the smallest WINDOW_UPDATE increment that counts as useful, in bytes. Smaller updates count towards a
// flood. The value is low because some clients send an update after each small read.
const smallUpdate = 1 << 10

// paysDebt reports whether a WINDOW_UPDATE for n bytes is useful: n must be at least smallUpdate, and no more than
// windowDebt. If so, it deducts n from windowDebt.
func (c *Conn) paysDebt(n int64) bool {
	if n < smallUpdate || n > c.windowDebt {
		return false
	}
	c.windowDebt -= n
	return true
}

func (c *Conn) onConnWindow(n int64) {
	switch {
	case n == 0:
		c.fail(ProtocolError, "WINDOW_UPDATE of 0")
	case c.sendWindow+n > maxWindow:
		c.fail(FlowControlError, "WINDOW_UPDATE makes the window overflow")
	default:
		c.sendWindow += n
	}
}

func (c *Conn) onPing(f frame, p []byte) {
	switch {
	case len(p) != 8:
		c.fail(FrameSizeError, "PING is not 8 bytes")
	case f.id != 0:
		c.fail(ProtocolError, "PING on a stream")
	case f.flags&flagAck != 0:
		c.onPong(binary.BigEndian.Uint64(p))
	default:
		c.output.b = append(appendFrame(c.outputBuffer(), 8, framePing, flagAck, 0), p...)
	}
}

func (c *Conn) onPriority(f frame, p []byte) {
	switch {
	case f.id == 0:
		c.fail(ProtocolError, "PRIORITY on stream 0")
	case len(p) != 5:
		c.streamError(f.id, c.streams.get(f.id), FrameSizeError, "PRIORITY is not 5 bytes")
	case binary.BigEndian.Uint32(p)&maxWindow == f.id:
		c.streamError(f.id, c.streams.get(f.id), ProtocolError, "stream depends on itself")
	}
}

// onGoaway ends the streams that the peer will not process.
func (c *Conn) onGoaway(f frame, p []byte) {
	switch {
	case f.id != 0:
		c.fail(ProtocolError, "GOAWAY on a stream")
		return
	case len(p) < 8:
		c.fail(FrameSizeError, "GOAWAY under 8 bytes")
		return
	}
	c.goawayReceived = true
	last := binary.BigEndian.Uint32(p) & maxWindow
	if !c.config.Client {
		return
	}
	if last < maxWindow {
		// Only the final GOAWAY says what was processed. One with the highest possible stream ID is just the advance
		// warning of a graceful shutdown.
		c.peerProcessed = int(last+1) / 2
	}
	code := ErrCode(binary.BigEndian.Uint32(p[4:]))
	c.goawayCode, c.hasGoawayCode = code, true
	for s := range c.streams.all() {
		if s.id > last {
			c.drop(s, &StreamError{
				Code: RefusedStream, Remote: true, Unprocessed: true, Goaway: code == NoError,
				ConnectionFault: code != NoError, Reason: "GOAWAY " + code.String(),
			})
		}
	}
}

// GoawayCode returns the code of the server's last GOAWAY, if it has sent one.
func (c *Conn) GoawayCode() (code ErrCode, ok bool) {
	return c.goawayCode, c.hasGoawayCode
}

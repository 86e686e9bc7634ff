package h2

import (
	"math"
	"strings"
)

const (
	// outTarget is how much DATA the connection's output buffer may hold. Further data waits in each stream's own
	// queue, so that the streams can take turns.
	outTarget = 64 << 10
	// outLimit is the size of the output at which the connection is Congested.
	outLimit = 256 << 10
	// lowMark is the size of a stream's queue at which StreamWritable is called.
	lowMark = 32 << 10
	// smallFrame is the size below which a DATA frame counts as tiny. The peer normally earns Budget tokens for each
	// DATA frame that we send. It could abuse that by opening its window one byte at a time, to get many frames. So a
	// tiny frame earns tokens only if it empties the stream's queue.
	smallFrame = 256
	// smallPiece is the size below which a write may be queued, so that it can share a frame with later writes. Queuing
	// costs an extra copy, which is cheap for so few bytes.
	smallPiece = 1 << 10
)

// Output returns the bytes to write next, including the streams' DATA frames. The bytes are valid until the next call
// of any method.
func (c *Conn) Output() []byte {
	if c.transportFailed {
		return nil
	}
	c.pump()
	c.reap()
	c.endBatch()
	if c.output == nil {
		return nil
	}
	return c.output.b[c.outputWritten:]
}

// Advance tells c that the caller has written the first n bytes that Output returned.
func (c *Conn) Advance(n int) {
	if n == 0 || c.transportFailed {
		return
	}
	c.outputWritten += n
	switch {
	case c.outputWritten == len(c.output.b):
		c.releaseOut()
	case c.outputWritten >= outTarget:
		c.output.b = c.output.b[:copy(c.output.b, c.output.b[c.outputWritten:])]
		c.outputWritten = 0
	}
}

// pending returns how many bytes the output holds.
func (c *Conn) pending() int {
	if c.output == nil {
		return 0
	}
	return len(c.output.b) - c.outputWritten
}

// Congested reports whether too much output has piled up, because the peer is not reading it fast enough. The owner
// must stop reading from the peer until Congested returns false.
func (c *Conn) Congested() bool { return c.pending() >= outLimit }

// sendQueued moves one frame from the queue of s into the output. The caller has already removed s from Conn.senders.
func (c *Conn) sendQueued(s *Stream) {
	n := c.fits(s, s.queue.size)
	last := n == s.queue.size && s.has(endQueued) && !c.endsHeld
	if n > 0 || last && !s.has(hasTrailers) {
		end := last && !s.has(hasTrailers)
		b := appendFrame(c.outputBuffer(), n, frameData, endFlag(end), s.id)
		c.output.b = s.queue.appendTo(b, n)
		c.sentData(s, n)
	}
	if last {
		if s.has(hasTrailers) {
			c.sendTrailers(s)
		}
		c.sentEnd(s)
		return
	}
	c.addSender(s)
	if s.queue.size <= lowMark {
		c.handler.StreamWritable(s)
	}
}

// fits returns how many of n bytes the next frame of s may carry. A window can be negative
// (section 6.9.2). An empty frame needs no window.
func (c *Conn) fits(s *Stream, n int) int {
	if c.allowance <= 0 {
		return 0
	}
	return int(max(0, min(int64(n), frameSize, s.sendWindow, c.sendWindow)))
}

func endFlag(end bool) byte {
	if end {
		return flagEndStream
	}
	return 0
}

// sentData subtracts n bytes from the windows.
func (c *Conn) sentData(s *Stream, n int) {
	s.sendWindow -= int64(n)
	s.sent += int64(n)
	c.sendWindow -= int64(n)
	c.allowance -= int64(n)
	c.windowDebt += 2 * int64(n)
	if n >= smallFrame || s.queue.size == 0 {
		c.budget.Earn(3, c.config.Control)
	}
}

// sentEnd handles our END_STREAM. If a server has responded before the end of the request,
// the stream stays open until the request ends or the owner calls Reset.
func (c *Conn) sentEnd(s *Stream) {
	s.flags |= sendEnd
	if s.has(recvEnd) {
		c.finish(s)
	}
}

// Write queues a copy of p. The owner should stop while Buffered is high, and continue
// after StreamWritable.
func (c *Conn) Write(s *Stream, p []byte, end bool) { c.write(s, p, end, outTarget) }

// AppendWrite is like Write, but builds the frames directly in dst. Use it when the transport has room for all of p.
//
// It first moves any pending output to dst. Then it appends as much of p as flow control permits, and queues the rest.
// The owner must write the result before any later output. Unlike Output, AppendWrite does not call the Handler.
func (c *Conn) AppendWrite(dst []byte, s *Stream, p []byte, end bool) []byte {
	c.outputBuffer()
	c.endBatch()
	own := c.output.b
	c.output.b = append(dst, own[c.outputWritten:]...)
	c.write(s, p, end, math.MaxInt)
	dst, c.output.b = c.output.b, own
	c.releaseOut()
	return dst
}

// AppendSize returns how many bytes AppendWrite appends at most for n bytes of data.
func (c *Conn) AppendSize(n int) int { return c.pending() + n + (n/frameSize+1)*headerLen }

// write adds frames to the output as long as the output is shorter than target.
func (c *Conn) write(s *Stream, p []byte, end bool, target int) {
	if s.has(removed|sendEnd|endQueued) || c.err != nil || c.transportFailed {
		return
	}
	if s.queue.size == 0 && c.senders == nil && !(end && c.endsHeld) {
		p = c.writeThrough(s, p, end, target)
		if s.has(sendEnd) {
			return
		}
	}
	s.queue.write(p)
	if end {
		s.flags |= endQueued
	}
	c.addSender(s)
}

// writeThrough puts as much of p as possible directly into the output and returns the rest.
func (c *Conn) writeThrough(s *Stream, p []byte, end bool, target int) []byte {
	joinsLater := s.batch == c.batch && len(p) < smallPiece && !end
	for c.pending() < target {
		n := c.fits(s, len(p))
		last := end && n == len(p)
		if n == 0 && !last {
			break
		}
		if !c.extendFrame(s, n, last) {
			if joinsLater {
				break // queue this small piece, so that it can share a frame with later writes
			}
			c.lastData, s.batch = int32(len(c.outputBuffer())), c.batch
			c.output.b = appendFrame(c.output.b, n, frameData, endFlag(last), s.id)
		}
		c.output.b = append(c.output.b, p[:n]...)
		p = p[n:]
		c.sentData(s, n)
		if last {
			c.sentEnd(s)
			break
		}
	}
	return p
}

// extendFrame tries to grow the last frame in the output by n bytes, and reports whether it did. The frame must be a
// DATA frame for s with enough room. This avoids small frames: some clients close the connection if thousands of them
// pile up.
func (c *Conn) extendFrame(s *Stream, n int, end bool) bool {
	if c.lastData < 0 || n == 0 {
		return false
	}
	b := c.output.b[c.lastData:]
	f := parseFrame(b)
	if f.id != s.id || len(b) != headerLen+f.length || f.length+n > frameSize {
		return false
	}
	putFrame(b, f.length+n, frameData, endFlag(end), s.id)
	return true
}

// endBatch stops extendFrame from growing the frames that are now in the output, because the owner may be about to
// write them to the socket.
func (c *Conn) endBatch() {
	c.lastData = -1
	c.batch++
}

// section is a header section that is being encoded.
type section struct {
	stream   *Stream
	at       int  // the offset of the section's frame header in the output
	deferred bool // the section holds trailers that must wait, either for queued data or for HoldEnds(false)
}

// BeginHead starts a header section on s. Call Field for each field, then EndHead, and
// nothing else in between. Names are converted to lower case.
func (c *Conn) BeginHead(s *Stream) { c.beginSection(s, false) }

// BeginTrailers is BeginHead for a trailer section.
func (c *Conn) BeginTrailers(s *Stream) { c.beginSection(s, c.endsHeld) }

func (c *Conn) beginSection(s *Stream, deferred bool) {
	c.section = section{stream: s, deferred: deferred || s.queue.size > 0}
	if s.has(removed|sendEnd|endQueued) || c.err != nil || c.transportFailed {
		c.section.stream = nil
		return
	}
	if !c.section.deferred {
		c.startSection()
	}
}

func (c *Conn) startSection() {
	b := c.outputBuffer()
	c.section.at = len(b)
	c.output.b = c.encoder.begin(append(b, "123456789"...))
}

// Field adds a field to the current header section.
func (c *Conn) Field(name, value string) {
	switch {
	case c.section.stream == nil:
	case c.section.deferred:
		s := c.section.stream
		s.trailers = append(s.trailers, Field{strings.Clone(name), strings.Clone(value)})
	default:
		c.output.b = c.encoder.field(c.output.b, name, value)
	}
}

// EndHead ends the current header section. If end is set, this also ends the message.
func (c *Conn) EndHead(end bool) {
	s := c.section.stream
	c.section.stream = nil
	switch {
	case s == nil:
	case c.section.deferred:
		s.flags |= endQueued | hasTrailers
		c.addSender(s)
	default:
		held := end && c.endsHeld
		c.closeSection(s.id, end && !held)
		s.flags |= sentHead
		if held {
			s.flags |= endQueued
		} else if end {
			c.sentEnd(s)
		}
	}
}

// sendTrailers encodes trailers that were queued behind the body.
func (c *Conn) sendTrailers(s *Stream) {
	c.startSection()
	for _, f := range s.trailers {
		c.output.b = c.encoder.field(c.output.b, f.Name, f.Value)
	}
	c.closeSection(s.id, true)
}

// closeSection completes the frame header of a section. If the section exceeds a frame, it
// is split into CONTINUATION frames.
func (c *Conn) closeSection(id uint32, end bool) {
	at := c.section.at
	n := len(c.output.b) - at - headerLen
	if n <= frameSize {
		putFrame(c.output.b[at:], n, frameHeaders, flagEndHeaders|endFlag(end), id)
		return
	}
	block := append([]byte(nil), c.output.b[at+headerLen:]...)
	b := c.output.b[:at]
	kind, flags := byte(frameHeaders), endFlag(end)
	for len(block) > 0 {
		n := min(len(block), frameSize)
		if n == len(block) {
			flags |= flagEndHeaders
		}
		b = append(appendFrame(b, n, kind, flags, id), block[:n]...)
		block = block[n:]
		kind, flags = frameContinuation, 0
	}
	c.output.b = b
}

package h2

import "cmp"

// The streams that can send form one ring. Conn.senders points to the stream that has waited longest. A stream moves to
// the end after each of its frames, so without priorities the order is round robin. With priorities, each frame costs a
// pass through the ring. One list per urgency would avoid that pass, but would take memory on every idle connection.

// maxOvertaken keeps low-priority streams from starving. Once other streams have sent this many bytes ahead of the
// stream that has waited longest, that stream sends one frame, whatever its priority.
const maxOvertaken = 16 * frameSize

// ShortOutput separates event streams and small responses from downloads. They normally have at most this many bytes
// queued.
//
// A stream with so little output gets an early turn, whatever its priority. The turn comes when Conn.overtaken reaches
// maxOvertaken/2. Otherwise the stream might have to wait behind every low-priority download in the ring, each of which
// can be overtaken by maxOvertaken bytes.
const ShortOutput = 1 << 10

// pump moves DATA frames into the output.
func (c *Conn) pump() {
	for c.senders != nil && c.err == nil && c.pending() < outTarget {
		s := c.nextSender()
		if s == nil {
			return
		}
		overtaken := c.overtaken + int32(c.fits(s, s.queue.size))
		usesTurn := s == c.senders && (s.queue.size > ShortOutput || c.overtaken >= maxOvertaken)
		c.removeSender(s)
		if !usesTurn && c.senders != nil {
			c.overtaken = overtaken
		}
		c.sendQueued(s)
	}
}

// nextSender returns the stream that sends the next frame, or nil.
func (c *Conn) nextSender() *Stream {
	switch {
	case c.sendWindow <= 0 || c.allowance <= 0:
		return c.senderWithoutData()
	case c.overtaken >= maxOvertaken:
		return c.senders
	case c.overtaken >= maxOvertaken/2:
		for s := range c.eachSender {
			if s.queue.size <= ShortOutput {
				return s
			}
		}
	}
	if !c.prioritized {
		return c.senders
	}
	return c.mostUrgent()
}

// mostUrgent picks the stream that sends next (RFC 9218, section 10). The most urgent streams take turns. If several of
// them are sequential, only the oldest of those takes part.
//
// As an exception, a stream that has only END_STREAM left goes first, because that costs nothing to send.
func (c *Conn) mostUrgent() *Stream {
	// Find the best incremental stream and the best sequential stream. The variable "first" is whichever of the two has
	// waited longer.
	var incremental, sequential, first *Stream
	urgency := int8(maxUrgency)
	for s := range c.eachSender {
		if s.priority.Urgency() < urgency {
			urgency, incremental, sequential = s.priority.Urgency(), nil, nil
		}
		switch {
		case s.queue.size == 0:
			return s
		case s.priority.Urgency() > urgency:
		case s.priority.Incremental():
			if incremental == nil {
				incremental, first = s, cmp.Or(sequential, s)
			}
		case sequential == nil || s.id < sequential.id:
			sequential, first = s, cmp.Or(incremental, s)
		}
	}
	return first
}

// senderWithoutData returns a stream that has sent all its data and only needs to send END_STREAM, or nil.
func (c *Conn) senderWithoutData() *Stream {
	for s := range c.eachSender {
		if s.queue.size == 0 {
			return s
		}
	}
	return nil
}

// Precedes reports whether s has priority over all the streams that are waiting to send. It returns false if none is
// waiting.
func (c *Conn) Precedes(s *Stream) bool {
	for other := range c.eachSender {
		p, o := s.priority, other.priority
		if inSequence := p.sequential && o.sequential && s.id < other.id; p.offset > o.offset || p.offset == o.offset && !inSequence {
			return false
		}
	}
	return c.senders != nil
}

// HasSenders reports whether any stream has queued output and enough stream window to send some of it.
func (c *Conn) HasSenders() bool { return c.senders != nil }

// Allow sets how many bytes the connection may send until Allow is called again. Bytes already in the output count
// towards n, and the last frame may overshoot it. Further DATA stays in the streams' queues, where more urgent data can
// still overtake it. If Allow is never called, there is no limit.
func (c *Conn) Allow(n int) { c.allowance = int64(n - c.pending()) }

// Allows reports whether n more bytes of DATA are within the limit of Allow.
func (c *Conn) Allows(n int) bool { return int64(n) <= c.allowance }

func (c *Conn) eachSender(yield func(*Stream) bool) {
	for s := c.senders; s != nil && yield(s) && s.next != c.senders; {
		s = s.next
	}
}

// addSender adds s to the end of the ring of senders if s is sendable.
func (c *Conn) addSender(s *Stream) {
	if s.has(sending|removed|sendEnd) || !c.sendable(s) {
		return
	}
	s.flags |= sending
	if c.senders == nil {
		c.senders, s.next, s.prev = s, s, s
		return
	}
	s.next, s.prev = c.senders, c.senders.prev
	s.prev.next, s.next.prev = s, s
}

// removeSender removes s from the ring of senders.
func (c *Conn) removeSender(s *Stream) {
	if !s.has(sending) {
		return
	}
	s.flags &^= sending
	if s == c.senders {
		c.overtaken = 0
	}
	if s.next == s {
		c.senders = nil
	} else {
		s.prev.next, s.next.prev = s.next, s.prev
		if c.senders == s {
			c.senders = s.next
		}
	}
	s.next, s.prev = nil, nil
}

// sendable reports whether s can send a frame: either it has queued data and an open send window, or only its
// END_STREAM is left and HoldEnds is off.
func (c *Conn) sendable(s *Stream) bool {
	if s.queue.size > 0 {
		return s.sendWindow > 0
	}
	return s.has(endQueued) && !c.endsHeld
}

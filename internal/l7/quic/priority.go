package quic

import (
	"slices"
	"time"
)

// quic-go sends strictly by priority, so an endless download would starve all less urgent streams. This file promotes
// such streams for a moment. The limits are the same as in package h2.
const (
	promotedBytes = 16 << 10           // bytes that a stream may send while promoted
	maxOvertaken  = 16 * promotedBytes // bytes that other streams may send before the longest waiting stream is promoted
	// When the longest-waiting stream is promoted, so are streams that have at most shortOutput bytes to send.
	shortOutput = 1 << 10
)

// A leftover is a short response that quic-go has accepted, but that may still be stuck behind more urgent streams.
// quic-go does not report when it has sent such a response. So every leftover is promoted eventually: after
// leftoverAge, or once maxLeftovers newer ones have piled up. If the response was already sent, that does no harm.
const (
	leftoverAge  = 5 * time.Second
	maxLeftovers = 128
)

type leftover struct {
	send     sender
	closedAt time.Duration
}

// priority holds a stream's priority parameters (RFC 9218).
type priority struct {
	urgency     int8
	incremental bool
}

var defaultPriority = priority{3, true} // quic-go's default

// promote raises a stream to the highest urgency, where it takes turns with any other streams at that level.
func promote(s sender) { s.SetPriority(0, true) }

// SetPriority sets the urgency, from 0 (first) to 7, and whether the stream alternates with others of that urgency.
func (s *Stream) SetPriority(urgency int8, incremental bool) {
	if p := (priority{urgency, incremental}); p != s.priority {
		s.priority, s.conn.prioritized = p, true
		s.applyPriority()
	}
}

func (s *Stream) applyPriority() {
	if s.promoted.Load() <= 0 && !s.closed {
		s.send.SetPriority(s.priority.urgency, s.priority.incremental)
	}
}

// MayBeOvertaken reports whether more urgent streams, rather than a slow client, may be delaying this stream's output.
// That is never the case while the stream is promoted.
func (s *Stream) MayBeOvertaken() bool {
	return s.conn.prioritized && s.writing > 0 && s.promoted.Load() <= 0
}

// outranked reports whether new output on s may have to wait behind another stream's output.
func (s *Stream) outranked() bool {
	return s.conn.prioritized && slices.ContainsFunc(s.conn.writers, func(w *Stream) bool {
		return w.priority.urgency < s.priority.urgency || w.priority == s.priority && !s.priority.incremental
	})
}

// countSent is called on a quic-go goroutine whenever quic-go puts n bytes of runWrite's data into a packet.
func (s *Stream) countSent(n int) int {
	s.sent.Add(int64(n))
	if s.promoted.Load() > 0 && s.promoted.Add(-int32(n)) <= 0 {
		s.conn.post(s.applyPriority)
	}
	return n
}

// removeWriter removes s from the writers after its runWrite has sent n bytes.
func (c *Conn) removeWriter(s *Stream, n int) {
	if s.promoted.Swap(0) > 0 {
		s.applyPriority()
	}
	i := slices.Index(c.writers, s)
	c.writers = slices.Delete(c.writers, i, i+1)
	if i == 0 {
		c.overtaken = 0
		return
	}
	c.overtake(n)
}

// overtake records that n bytes were sent ahead of the longest-waiting stream. When the total reaches maxOvertaken, it
// promotes that stream, along with streams that have little to send.
func (c *Conn) overtake(n int) {
	if !c.prioritized || len(c.writers) == 0 {
		return
	}
	c.overtaken += n
	if c.overtaken < maxOvertaken {
		return
	}
	first := c.writers[0]
	c.writers, c.overtaken = append(slices.Delete(c.writers, 0, 1), first), 0
	short := 0
	for _, w := range c.writers {
		if w.writing <= shortOutput {
			short += w.writing
		}
		if w == first || w.writing <= shortOutput && short <= promotedBytes {
			w.promoted.Store(promotedBytes)
			promote(w.send)
		}
	}
}

// protectEnd makes sure that more urgent streams cannot hold back a closing stream's last bytes and FIN forever.
func (c *Conn) protectEnd(s *Stream) {
	switch {
	case !c.prioritized:
	case s.direct == 0: // only the FIN is left
		promote(s.send)
	default:
		c.leftovers = append(c.leftovers, leftover{s.send, c.loop().Now()})
		c.PromoteLeftovers()
	}
}

// PromoteLeftovers sends short responses that have waited for long behind more urgent ones. Call it every few seconds.
func (c *Conn) PromoteLeftovers() {
	n := 0
	for ; n < len(c.leftovers) && (len(c.leftovers)-n > maxLeftovers || c.loop().Now()-c.leftovers[n].closedAt >= leftoverAge); n++ {
		promote(c.leftovers[n].send)
	}
	c.leftovers = slices.Delete(c.leftovers, 0, n)
	if len(c.leftovers) == 0 {
		c.leftovers = nil
	}
}

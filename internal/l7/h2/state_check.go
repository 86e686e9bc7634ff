package h2

import (
	"fmt"
	"math"

	"golang.org/x/net/http2/hpack"
)

// These bound the values in a State that the protocol itself does not limit.
const (
	maxStreams = 1 << 20 // bounds Config.Streams, and so the memory for Conn.resetStreams
	maxControl = 1 << 28 // bounds Config.Control, so that the arithmetic in Budget.Spend cannot overflow
	maxCount   = 1 << 61 // bounds counters, so that they cannot overflow
)

// Check returns an error unless Import can continue the connection. The error names the JSON key, and never quotes text
// from the peer.
func (s *State) Check() error {
	var c checker
	s.checkSettings(&c)
	s.checkIDs(&c)
	s.checkInput(&c)
	s.checkTables(&c)
	s.Budget.check(&c, s.Settings.Control)
	c.within("send_window", s.SendWindow, 0, maxWindow)
	c.within("window_debt", s.WindowDebt, 0, maxCount)
	c.within("overtaken", int64(s.Overtaken), 0, maxOvertaken+frameSize)
	c.within("length of early_priorities", int64(len(s.EarlyPriorities)), 0, maxEarlyPriorities)
	for _, u := range s.EarlyPriorities {
		c.within("an urgency of early_priorities", int64(u.Priority.Urgency), 0, maxUrgency)
	}
	if c.err == nil {
		s.checkStreams(&c)
	}
	if c.err != nil {
		return fmt.Errorf("state of an HTTP/2 connection: %w", c.err)
	}
	return nil
}

// checker keeps the first error.
type checker struct{ err error }

func (c *checker) within(key string, v, low, high int64) {
	if c.err == nil && (v < low || v > high) {
		c.err = fmt.Errorf("%s is %d, want %d to %d", key, v, low, high)
	}
}

func (c *checker) require(ok bool, key, problem string) {
	if c.err == nil && !ok {
		c.err = fmt.Errorf("%s %s", key, problem)
	}
}

func (s *State) checkSettings(c *checker) {
	own, peer := &s.Settings, &s.Peer
	c.within("settings.streams", int64(own.Streams), 1, maxStreams)
	c.within("settings.stream_window", int64(own.StreamWindow), defaultWindow, maxWindow)
	c.within("settings.conn_window", int64(own.ConnWindow), defaultWindow, maxWindow)
	c.within("settings.header_list", int64(own.HeaderList), 1, math.MaxUint32)
	c.within("settings.fields", int64(own.Fields), 1, maxCount)
	c.within("settings.resets", int64(own.Resets), 1, maxCount)
	c.within("settings.control", int64(own.Control), 1, maxControl)
	c.within("peer.window", int64(peer.Window), 0, maxWindow)
	c.within("peer.pongs", int64(peer.Pongs), 0, maxCount)
	if peer.Processed != nil {
		c.within("peer.processed", int64(*peer.Processed), 0, (maxWindow+1)/2)
		c.require(s.Client && peer.Goaway, "peer.processed", "needs the GOAWAY of a server")
	}
}

func (s *State) checkIDs(c *checker) {
	c.within("opened", int64(s.Opened), 0, (maxWindow+1)/2)
	c.within("last_id", int64(s.LastID), 0, maxWindow)
	c.require(s.Client || s.Opened == 0, "opened", "is for clients")
	c.require(s.LastID == 0 || !s.Client && s.LastID&1 == 1, "last_id", "is no stream of a client")
	if s.LastAccepted != nil {
		c.within("last_accepted", int64(*s.LastAccepted), 0, int64(s.LastID))
		c.require(!s.Client && s.Draining, "last_accepted", "needs a server that drains")
	}
	c.within("length of reset_ids", int64(len(s.ResetIDs)), 0, int64(s.Settings.Streams)+spareResetStreams)
	for _, id := range s.ResetIDs {
		c.within("an entry of reset_ids", int64(id), 1, maxWindow)
	}
}

func (s *State) checkInput(c *checker) {
	d := &s.Data
	c.within("recv_window", s.RecvWindow, 0, maxWindow)
	c.within("recv_credit", s.RecvCredit, -maxWindow, maxWindow)
	c.within("preface_left", int64(s.PrefaceLeft), 0, int64(len(Preface)))
	c.require(s.PrefaceLeft == 0 || !s.Client && !s.Peer.Settings && len(s.Frame) == 0, "preface_left", "needs a server without frames")
	c.within("data.content", int64(d.Content), 0, frameSize)
	c.within("data.padding", int64(d.Padding), 0, math.MaxUint8)
	c.require(d.Content > 0 || d.Stream == 0 && !d.End, "data", "has a stream or an end, but no content")
	c.require(*d == DataState{} || s.Peer.Settings && len(s.Frame) == 0, "data", "precedes SETTINGS or overlaps another frame")
	c.require(isIncomplete(s.Frame), "frame", "is complete or too long")
}

// isIncomplete reports whether Conn.readFrame would wait for more bytes after b.
func isIncomplete(b []byte) bool {
	if len(b) < headerLen {
		return true
	}
	switch f := parseFrame(b); {
	case f.length > frameSize:
		return false
	case f.kind == frameData:
		return len(b) == headerLen && f.flags&flagPadded != 0 && f.length > 0
	default:
		return len(b) < headerLen+f.length
	}
}

func (s *State) checkTables(c *checker) {
	c.within("encoder.limit", int64(s.Encoder.Limit), 0, tableSize)
	c.require(s.Encoder.Resized || !s.Encoder.Cleared, "encoder.cleared", "needs resized")
	c.within("decoder.limit", int64(s.Decoder.Limit), 0, tableSize)
	c.within("length of decoder.table", int64(len(s.Decoder.Table)), 0, int64(s.Decoder.Limit))
	if c.err == nil && len(s.Decoder.Table) > 0 {
		c.require(s.Decoder.restore(hpack.NewDecoder(tableSize, nil)) == nil, "decoder.table", "is no valid header block")
	}
}

func (s *BudgetState) check(c *checker, limit int) {
	c.within("budget.spent", int64(s.Spent), 0, int64(limit))
	c.within("budget.refill_age", int64(s.RefillAge), 0, int64(refillSpan))
	c.within("budget.span_left", int64(s.SpanLeft), 0, int64(resetSpan))
	c.within("budget.opened", int64(s.Opened), 0, maxCount)
	c.within("budget.resets", int64(s.Resets), 0, maxCount)
	c.within("budget.cancel_debt", int64(s.CancelDebt), 0, int64(hastyBurst))
}

func (s *State) checkStreams(c *checker) {
	highest, most := int64(s.LastID), int64(s.Settings.Streams)
	if s.Client {
		highest, most = 2*int64(s.Opened)-1, maxStreams
	}
	c.within("length of streams", int64(len(s.Streams)), 0, most)
	window := s.RecvWindow + s.RecvCredit + int64(s.Data.Content)
	receiving := make(map[uint32]bool, len(s.Streams))
	for i := 0; i < len(s.Streams) && c.err == nil; i++ {
		st := &s.Streams[i]
		_, twice := receiving[st.ID]
		c.within("id", int64(st.ID), 1, highest)
		c.require(st.ID&1 == 1 && !twice, "id", "is even or occurs twice")
		c.require(s.Client || st.HeadReceived, "head_received", "is missing at a server")
		st.check(c, int64(s.Settings.StreamWindow)+MaxExtraWindow)
		if c.err != nil {
			c.err = fmt.Errorf("streams[%d]: %w", i, c.err)
		}
		receiving[st.ID] = st.HeadReceived && !st.EndReceived
		window += st.PausedBytes - max(0, st.RecvTarget-int64(s.Settings.StreamWindow))
	}
	c.require(s.Data.Stream == 0 || receiving[s.Data.Stream], "data.stream", "receives no body")
	c.within("recv_window with the bytes that will return to it", window, 0, int64(s.Settings.ConnWindow))
}

func (s *StreamState) check(c *checker, fullWindow int64) {
	c.within("hasty_left", int64(s.HastyLeft), 0, int64(Hasty))
	c.within("received", s.Received, 0, maxCount)
	if s.Length != nil {
		c.within("length", *s.Length, s.Received, maxCount)
	}
	c.within("recv_target", s.RecvTarget, defaultWindow, fullWindow)
	c.within("recv_window", s.RecvWindow, 0, s.RecvTarget)
	c.within("recv_credit", s.RecvCredit, 0, s.RecvTarget-s.RecvWindow)
	c.within("paused_bytes", s.PausedBytes, 0, s.RecvTarget-s.RecvWindow-s.RecvCredit)
	c.require(s.Paused || s.PausedBytes == 0, "paused_bytes", "needs paused")
	c.require(s.HeadReceived || !s.EndReceived, "end_received", "needs head_received")
	if s.Priority != nil {
		c.within("priority.urgency", int64(s.Priority.Urgency), 0, maxUrgency)
	}
	c.within("sent", s.Sent, 0, maxCount)
	c.within("send_window", s.SendWindow, -maxWindow, maxWindow)
	c.require(!s.EndSent || !s.EndReceived, "end_sent", "and end_received close the stream")
	c.require(!s.EndSent || len(s.Queue) == 0 && !s.EndQueued, "end_sent", "precedes queued output")
	c.require(s.EndQueued || !s.HasTrailers, "has_trailers", "needs end_queued")
	c.require(s.HasTrailers || len(s.Trailers) == 0, "trailers", "needs has_trailers")
}

package h2

import (
	"bytes"
	"cmp"
	"slices"
	"time"
)

// CanExport reports whether Export is possible now. It returns false if the connection has failed, or is in the middle
// of sending or receiving a header section. It also returns false while a call to Handler.Closed is pending. The owner
// can trigger such calls by calling Output.
func (c *Conn) CanExport() bool {
	closedIsDue := slices.ContainsFunc(c.finished, func(s *Stream) bool { return !s.has(removed) })
	return c.err == nil && !c.transportFailed && c.block.id == 0 && c.section.stream == nil && !closedIsDue
}

var errExported = &ConnError{Code: NoError, Reason: "the connection was exported"}

// Export returns the connection's state and ends c, without sending a frame or calling the Handler. Afterwards c is
// Done and ignores all calls, and its Streams are invalid. CanExport must be true, and Export must not be called from
// the Handler.
func (c *Conn) Export(now Now) *State {
	config, overtaken := c.config, c.overtaken
	s := &State{
		Client: config.Client,
		Settings: SettingsState{Streams: config.Streams, StreamWindow: config.StreamWindow, ConnWindow: config.ConnWindow,
			HeaderList: config.HeaderList, Fields: config.Fields, Resets: config.Resets, Control: config.Control, Connect: config.Connect},
		Peer: PeerState{Settings: c.settingsReceived, Acked: c.settingsAcked, Streams: c.peerStreams, Window: c.peerWindow,
			HeaderList: c.peerHeaderList, Connect: c.peerConnect, Pongs: c.pongs, Goaway: c.goawayReceived},
		Streams: c.exportStreams(now), Opened: uint32(c.Opened()), LastID: c.lastID, ResetIDs: c.exportResetIDs(),
		PrefaceLeft: len(Preface) - c.prefaceRead, Data: c.data.export(), RecvWindow: c.recvWindow, RecvCredit: c.recvCredit,
		SendWindow: c.sendWindow, WindowDebt: c.windowDebt, Decoder: exportDecoder(c.decoder), Encoder: c.encoder.export(),
		EndsHeld: c.endsHeld, Draining: c.draining, LastAccepted: c.lastAccepted,
		Overtaken: overtaken, EqualShares: c.equalShares,
	}
	for _, u := range c.earlyPriorities.all() {
		s.EarlyPriorities = append(s.EarlyPriorities, EarlyPriorityState{uint32(u.id), u.priority.export()})
	}
	if c.started {
		s.Budget = c.budget.export(now, config.Control)
	}
	if c.peerProcessed >= 0 {
		s.Peer.Processed = new(c.peerProcessed)
	}
	if c.partialFrame != nil {
		s.Frame = bytes.Clone(c.partialFrame.b)
		c.partialFrame.release()
	}
	if c.pending() > 0 {
		s.Output = bytes.Clone(c.output.b[c.outputWritten:])
	}
	c.releaseOut()
	*c = Conn{config: config, err: errExported, transportFailed: true, nextID: c.nextID, peerProcessed: c.peerProcessed}
	return s
}

// exportStreams exports and removes all streams. They are not returned to the pool, so that a late call on an exported
// stream cannot affect another connection's stream.
func (c *Conn) exportStreams(now Now) []StreamState {
	all := slices.Grow([]StreamState(nil), c.streams.len)
	for c.senders != nil {
		s := c.senders
		c.removeSender(s)
		if c.sendable(s) {
			c.streams.remove(s)
			all = append(all, s.export(now))
		}
	}
	senders := len(all)
	for s := range c.streams.all() {
		all = append(all, s.export(now))
	}
	slices.SortFunc(all[senders:], func(a, b StreamState) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

func (s *Stream) export(now Now) StreamState {
	st := StreamState{
		ID: s.id, Tunnel: s.has(tunnel), HastyLeft: timeLeft(s.openedAt, now, Hasty),
		HeadReceived: s.has(recvHead), EndReceived: s.has(recvEnd), NoBody: s.has(noBody), Received: s.received,
		Paused: s.has(paused), PausedBytes: s.pausedBytes, RecvWindow: s.recvWindow, RecvCredit: s.recvCredit, RecvTarget: s.recvTarget,
		HeadSent: s.has(sentHead), EndSent: s.has(sendEnd), Sent: s.sent, SendWindow: s.sendWindow,
	}
	if s.priority != (Priority{}) {
		st.Priority = new(s.priority.export())
	}
	if s.length >= 0 {
		st.Length = new(s.length)
	}
	if n := s.queue.size; n > 0 {
		st.Queue = s.queue.appendTo(make([]byte, 0, n), n)
	}
	if !st.EndSent {
		st.EndQueued, st.HasTrailers = s.has(endQueued), s.has(hasTrailers)
		for _, f := range s.trailers {
			st.Trailers = append(st.Trailers, FieldState{[]byte(f.Name), []byte(f.Value)})
		}
	}
	s.flags |= removed
	return st
}

func (p Priority) export() PriorityState {
	return PriorityState{p.Urgency(), p.Incremental(), p.fixedUrgency, p.fixedIncremental}
}

func (c *Conn) exportResetIDs() (ids []uint32) {
	for i := max(0, c.resetCount-len(c.resetStreams)); i < c.resetCount; i++ {
		ids = append(ids, c.resetStreams[i%len(c.resetStreams)])
	}
	return ids
}

func (d *data) export() DataState {
	s := DataState{Content: d.left, Padding: d.pad, End: d.end && d.left > 0}
	if d.stream != nil && d.left > 0 {
		s.Stream = d.stream.id
	}
	return s
}

func (b *Budget) export(now Now, limit int) BudgetState {
	s := BudgetState{
		Spent:      limit - b.tokens,
		RefillAge:  refillSpan - timeLeft(b.refilledAt, now, refillSpan),
		SpanLeft:   timeLeft(b.spanStart, now, resetSpan),
		CancelDebt: min(max(0, b.cancelsPaidAt-now), hastyBurst),
	}
	if s.SpanLeft > 0 {
		s.Opened, s.Resets = b.opened, b.resets
	}
	return s
}

// timeLeft returns the rest of a period that began at start.
func timeLeft(start, now Now, period time.Duration) time.Duration {
	return min(max(0, period-(now-start)), period)
}

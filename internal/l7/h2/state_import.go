package h2

// Import resumes an exported connection. s must have passed Check. Import keeps no reference to s, and does not call h.
// Afterwards the caller must set each Stream.Owner, and send whatever Conn.Output returns.
func Import(s *State, h Handler, now Now) *Conn {
	own, peer := &s.Settings, &s.Peer
	c := newConn(&Config{Client: s.Client, Streams: own.Streams, StreamWindow: own.StreamWindow, ConnWindow: own.ConnWindow,
		HeaderList: own.HeaderList, Fields: own.Fields, Resets: own.Resets, Control: own.Control, Connect: own.Connect}, h)
	c.now, c.started, c.budget = now, true, s.Budget.budget(now, own.Control)
	c.nextID, c.lastID, c.prefaceRead = 2*s.Opened+1, s.LastID, len(Preface)-s.PrefaceLeft
	c.recvWindow, c.recvCredit, c.sendWindow, c.windowDebt = s.RecvWindow, s.RecvCredit, s.SendWindow, s.WindowDebt
	c.settingsReceived, c.settingsAcked, c.goawayReceived, c.pongs = peer.Settings, peer.Acked, peer.Goaway, peer.Pongs
	c.peerStreams, c.peerWindow, c.peerHeaderList, c.peerConnect = peer.Streams, peer.Window, peer.HeaderList, peer.Connect
	c.draining, c.endsHeld = s.Draining, s.EndsHeld
	if peer.Processed != nil {
		c.peerProcessed = *peer.Processed
	}
	if s.LastAccepted != nil {
		c.lastAccepted = new(*s.LastAccepted)
	}
	for _, id := range s.ResetIDs {
		c.rememberReset(id)
	}
	for i := range s.Streams {
		c.importStream(&s.Streams[i])
	}
	c.overtaken, c.equalShares = s.Overtaken, s.EqualShares
	for _, u := range s.EarlyPriorities {
		c.putEarlyPriority(u.ID, u.Priority.priority())
	}
	c.data = data{stream: c.streams.get(s.Data.Stream), left: s.Data.Content, pad: s.Data.Padding, end: s.Data.End}
	c.partialFrame, c.output = bufferWith(s.Frame), bufferWith(s.Output)
	c.encoder.restore(s.Encoder)
	_ = s.Decoder.restore(c.decoder) // cannot fail: Check has already decoded this table
	return c
}

func (c *Conn) importStream(st *StreamState) {
	s := c.add(st.ID)
	s.openedAt = c.now - (Hasty - st.HastyLeft)
	s.flags = tunnel.when(st.Tunnel) | recvHead.when(st.HeadReceived) | recvEnd.when(st.EndReceived) | noBody.when(st.NoBody) |
		paused.when(st.Paused) | sentHead.when(st.HeadSent) | sendEnd.when(st.EndSent) | endQueued.when(st.EndQueued) |
		hasTrailers.when(st.HasTrailers)
	s.recvWindow, s.recvCredit, s.recvTarget, s.pausedBytes = st.RecvWindow, st.RecvCredit, st.RecvTarget, st.PausedBytes
	s.received, s.sent, s.sendWindow = st.Received, st.Sent, st.SendWindow
	if st.Length != nil {
		s.length = *st.Length
	}
	if st.Priority != nil {
		c.SetPriority(s, st.Priority.priority())
	}
	s.queue.write(st.Queue)
	for _, f := range st.Trailers {
		s.trailers = append(s.trailers, Field{string(f.Name), string(f.Value)})
	}
	c.addSender(s)
}

func (s *PriorityState) priority() Priority {
	return Priority{s.Urgency - defaultUrgency, !s.Incremental, s.FixedUrgency, s.FixedIncremental}
}

func (f streamFlags) when(set bool) streamFlags {
	if set {
		return f
	}
	return 0
}

func (s *BudgetState) budget(now Now, limit int) Budget {
	return Budget{
		spanStart: now - (resetSpan - s.SpanLeft), opened: s.Opened, resets: s.Resets,
		cancelsPaidAt: now + s.CancelDebt,
		tokens:        limit - s.Spent, refilledAt: now - s.RefillAge,
	}
}

// bufferWith returns a buffer with a copy of p, or nil if p is empty.
func bufferWith(p []byte) *buffer {
	if len(p) == 0 {
		return nil
	}
	b := takeBuffer()
	b.b = append(b.b, p...)
	return b
}

package h2

import "encoding/binary"

// onHeaders begins a header section.
func (c *Conn) onHeaders(f frame, p []byte) {
	p, ok := unpad(p, f.flags)
	if !ok || f.id == 0 {
		c.fail(ProtocolError, "HEADERS with bad padding or on stream 0")
		return
	}
	selfDependent := false
	if f.flags&flagPriority != 0 {
		if len(p) < 5 {
			c.fail(FrameSizeError, "HEADERS without its priority")
			return
		}
		selfDependent = binary.BigEndian.Uint32(p)&maxWindow == f.id
		p = p[5:]
	}
	b := &c.block
	b.reset()
	b.end = f.flags&flagEndStream != 0
	b.stream = c.streams.get(f.id)
	if !c.startBlock(f.id) {
		return
	}
	if selfDependent {
		b.malformed("stream depends on itself")
	}
	b.id = f.id
	c.decoder.SetEmitEnabled(true)
	c.fragment(p, f.flags)
}

// startBlock decides how to process a new header section.
func (c *Conn) startBlock(id uint32) bool {
	b := &c.block
	switch {
	case b.stream != nil:
		return c.startBlockOf(b.stream)
	case c.config.Client && c.idle(id):
		c.fail(ProtocolError, "HEADERS on an idle stream")
	case id&1 == 0:
		c.fail(ProtocolError, "HEADERS on an even stream")
	case !c.config.Client && id > c.lastID:
		c.lastID = id
		c.budget.Open(c.now)
		switch {
		case c.mayIgnore(id):
			b.kind = blockDiscard
			c.countEmptyFrame()
		case c.streams.len >= int(c.config.Streams):
			b.kind = blockRefuse
		}
	case c.config.Client || c.mayIgnore(id): // a response to a request that was cancelled
		b.kind = blockDiscard
		c.countEmptyFrame()
	default:
		c.fail(StreamClosed, "HEADERS on a closed stream")
	}
	return c.err == nil
}

func (c *Conn) startBlockOf(s *Stream) bool {
	b := &c.block
	switch {
	case s.has(recvEnd):
		c.streamError(s.id, s, StreamClosed, "HEADERS after END_STREAM")
		b.stream, b.kind = nil, blockDiscard
	case s.has(recvHead):
		b.kind = blockTrailers
		if !b.end {
			b.malformed("trailers without END_STREAM")
		}
	}
	return c.err == nil
}

func (c *Conn) onContinuation(f frame, p []byte) {
	if c.block.id == 0 {
		c.fail(ProtocolError, "CONTINUATION outside a header section")
		return
	}
	c.fragment(p, f.flags)
}

// fragment decodes a part of a header section.
func (c *Conn) fragment(p []byte, flags byte) {
	b := &c.block
	b.frames++
	b.bytes += len(p)
	if b.frames > c.config.maxBlockFrames() || b.bytes > c.config.maxBlock() {
		c.fail(EnhanceYourCalm, "header section too long")
		return
	}
	if err := c.decode(p, flags); err != nil {
		c.fail(CompressionError, err.Error())
		return
	}
	if flags&flagEndHeaders == 0 {
		return
	}
	if err := c.decoder.Close(); err != nil {
		c.fail(CompressionError, err.Error())
		return
	}
	id := b.id
	b.id = 0
	c.endBlock(id)
}

func (c *Conn) decode(p []byte, flags byte) error {
	b := &c.block
	isWhole := b.frames == 1 && flags&flagEndHeaders != 0
	if isWhole || !c.config.Client {
		_, err := c.decoder.Write(p)
		return err
	}
	if b.strings == nil {
		b.strings = new(stringLimiter)
	}
	err := b.strings.write(c.decoder, p, c.config.maxString())
	b.head.TooLarge = b.head.TooLarge || b.strings.hasDropped
	if err == nil && flags&flagEndHeaders != 0 && !b.strings.isBetweenFields() {
		return errTruncatedField
	}
	return err
}

// endBlock processes a complete header section.
func (c *Conn) endBlock(id uint32) {
	b := &c.block
	s := b.stream
	if b.kind == blockDiscard || s != nil && s.has(removed) {
		return
	}
	b.complete(c.config)
	switch {
	case b.kind == blockRefuse:
		c.refuse(id)
	case b.problem != "":
		c.reject(id, ProtocolError, b.problem)
	case b.kind == blockTrailers:
		c.onTrailers(s)
	case c.config.Client:
		c.onResponse(s)
	default:
		c.onRequest(id)
	}
}

// refuse resets a stream that exceeds the limit on concurrent streams. This counts against Config.Resets only if the
// peer has acknowledged our SETTINGS, and so must know the limit.
func (c *Conn) refuse(id uint32) {
	err := &StreamError{Code: RefusedStream, Reason: "too many streams"}
	c.handler.Refused(id, &c.block.head, err)
	c.sendReset(id, RefusedStream)
	c.countEmptyFrame()
	if c.settingsAcked {
		c.countReset()
	}
}

// reject resets the stream of a malformed header section.
func (c *Conn) reject(id uint32, code ErrCode, reason string) {
	if s := c.block.stream; s != nil {
		c.streamError(id, s, code, reason)
		return
	}
	c.handler.Refused(id, &c.block.head, &StreamError{Code: code, Reason: reason})
	c.streamError(id, nil, code, reason)
}

func (c *Conn) onRequest(id uint32) {
	b := &c.block
	c.budget.Earn(1, c.config.Control)
	s := c.add(id)
	c.SetPriority(s, c.earlyPriorities.Take(uint64(id), &b.head))
	s.flags |= recvHead
	s.length = b.head.Length
	if b.end {
		s.flags |= recvEnd
	}
	c.handler.Head(s, &b.head, b.end)
	if b.end && !s.has(removed) {
		c.endInput(s)
	}
	c.countResets(b.cost()) // decoding an oversized section is wasted work, like a reset
}

func (c *Conn) onResponse(s *Stream) {
	b := &c.block
	if b.head.Status >= 200 || b.head.TooLarge {
		s.flags |= recvHead
		c.budget.Earn(1, c.config.Control)
		s.length = b.head.Length
		if b.head.Status == 204 || b.head.Status == 304 {
			s.flags |= noBody
		}
		if s.has(noBody) {
			s.length = -1
		}
	}
	if b.end && s.length > 0 {
		c.reject(s.id, ProtocolError, "content-length without content")
		return
	}
	if b.end {
		s.flags |= recvEnd
	} else if b.head.Status < 200 {
		c.countEmptyFrame()
	}
	c.handler.Head(s, &b.head, b.end)
	if b.end && !s.has(removed) {
		c.endInput(s)
	}
}

func (c *Conn) onTrailers(s *Stream) {
	b := &c.block
	if s.length >= 0 && s.received != s.length {
		c.reject(s.id, ProtocolError, "content does not have its announced length")
		return
	}
	if b.head.TooLarge {
		c.reject(s.id, EnhanceYourCalm, "trailers too large")
		return
	}
	s.flags |= recvEnd
	c.handler.Trailers(s, b.head.Fields)
	if !s.has(removed) {
		c.endInput(s)
	}
}

package h2

import "sync"

// Stream is one request with its response. Streams are pooled, so drop the pointer after Closed or Reset.
type Stream struct {
	Owner any // for the owner's use

	id       uint32
	flags    streamFlags
	openedAt Now

	// Input.
	recvWindow  int64 // bytes that the peer may still send
	recvTarget  int64 // size of the full window
	recvExtra   int64 // see EnlargeWindow
	recvCredit  int64 // consumed bytes that no WINDOW_UPDATE has returned yet
	pausedBytes int64 // bytes delivered since Pause
	length      int64 // Content-Length, or -1
	received    int64

	// Output.
	sendWindow int64
	sent       int64
	priority   Priority
	batch      uint32 // equals Conn.batch if writeThrough has begun a frame for this stream in the current batch
	queue      queue
	trailers   []Field // sent after the queued data
	next, prev *Stream // links in the ring Conn.senders
}

type streamFlags uint16

const (
	recvHead    streamFlags = 1 << iota // the final head arrived
	recvEnd                             // END_STREAM arrived
	sendEnd                             // END_STREAM is in the output
	endQueued                           // END_STREAM follows the queue
	hasTrailers                         // trailers follow the queue and carry the END_STREAM
	sentHead                            // a head was sent
	paused
	noBody   // the response has no body, whatever its head says
	sending  // in Conn.senders
	finished // both directions have ended; Handler.Closed has yet to be called
	removed  // no longer in Conn.streams
	tunnel   // both directions end independently
)

var streamPool = sync.Pool{New: func() any { return new(Stream) }}

func (s *Stream) has(f streamFlags) bool { return s.flags&f != 0 }

// ID returns the stream ID.
func (s *Stream) ID() uint32 { return s.id }

// Buffered returns how many queued bytes of s wait to be sent.
func (s *Stream) Buffered() int { return s.queue.size }

// StreamBlocked reports whether the peer accepts no more data on s for now.
func (c *Conn) StreamBlocked(s *Stream) bool { return s.sendWindow <= 0 || c.Blocked() }

// Blocked reports whether the peer accepts no more data on any stream for now.
func (c *Conn) Blocked() bool { return c.sendWindow <= 0 }

// Received returns how many body bytes have arrived.
func (s *Stream) Received() int64 { return s.received }

// HasWindow reports whether the stream's own window permits data. The connection's window may still be closed.
func (s *Stream) HasWindow() bool { return s.sendWindow > 0 }

// SmallWindow reports whether the send window of s is nearly or fully closed.
func (s *Stream) SmallWindow() bool { return s.sendWindow < smallFrame }

// Room returns how many more bytes can be sent on s now, leaving a fair share for other streams. An owner that uses
// AppendWrite sets transportRoom to the number of bytes that its transport can take now. Other owners pass 0.
func (c *Conn) Room(s *Stream, transportRoom int) int {
	free := int64(max(outTarget, transportRoom/max(1, c.streams.len)) - c.pending() - s.queue.size)
	return int(max(0, min(free, s.sendWindow, c.sendWindow)))
}

// Sent returns how many body bytes were sent. The count shows whether the peer makes progress.
func (s *Stream) Sent() int64 { return s.sent }

// Finished reports whether the end of our message was sent or queued.
func (s *Stream) Finished() bool { return s.has(sendEnd | endQueued) }

// Ended reports whether the peer has sent END_STREAM.
func (s *Stream) Ended() bool { return s.has(recvEnd) }

// Paused reports whether s is between Conn.Pause and Conn.Resume.
func (s *Stream) Paused() bool { return s.has(paused) }

// Tunnel marks s as a tunnel after an extended CONNECT was accepted. Then the peer may
// continue to send after our END_STREAM.
func (s *Stream) Tunnel() { s.flags |= tunnel }

// add creates a stream.
func (c *Conn) add(id uint32) *Stream {
	s := c.spares.takeStream()
	s.id, s.openedAt = id, c.now
	s.length = -1
	s.sendWindow = int64(c.peerWindow)
	s.recvWindow, s.recvTarget = defaultWindow, defaultWindow
	c.streams.add(s)
	return s
}

// finish marks s as ended in both directions. Handler.Closed is called later, by Conn.reap.
func (c *Conn) finish(s *Stream) {
	if !s.has(finished | removed) {
		s.flags |= finished
		c.finished = append(c.finished, s)
	}
}

// reap reports ended streams to the handler and returns removed ones to the pool. It never runs inside a handler call,
// because code further up the stack may still be using the stream.
func (c *Conn) reap() {
	for i := 0; i < len(c.finished); i++ {
		if s := c.finished[i]; !s.has(removed) {
			c.remove(s)
			c.handler.Closed(s, nil)
		}
	}
	c.finished = c.finished[:0]
	for i, s := range c.retired {
		clear(s.trailers)
		*s = Stream{trailers: s.trailers[:0]}
		c.spares.putStream(s)
		c.retired[i] = nil
	}
	c.retired = c.retired[:0]
}

// remove removes s from the connection. Bytes that were not consumed return to the
// connection's window.
func (c *Conn) remove(s *Stream) {
	s.flags |= removed
	c.removeSender(s)
	c.streams.remove(s)
	if c.data.stream == s {
		c.data.stream = nil
	}
	if c.block.stream == s {
		c.block.stream, c.block.kind = nil, blockDiscard
	}
	s.queue.clear()
	c.creditConn(s.pausedBytes - c.ExtraWindow(s))
	s.pausedBytes = 0
	c.retired = append(c.retired, s)
}

// drop ends s early and reports that to the handler.
func (c *Conn) drop(s *Stream, err error) {
	if !s.has(removed) {
		c.remove(s)
		c.handler.Closed(s, err)
	}
}

// Reset ends a stream at once, with RST_STREAM if necessary. s is invalid afterwards.
func (c *Conn) Reset(s *Stream, code ErrCode) {
	if s.has(removed) {
		return
	}
	if !s.has(finished) && c.err == nil {
		c.sendReset(s.id, code)
	}
	c.remove(s)
}

// spareResetStreams is a safety margin for Conn.resetStreams, the list of recently reset streams. All open streams may
// be reset at once, so the list has room for Config.Streams IDs, plus this many more.
const spareResetStreams = 156

// sendReset queues RST_STREAM and stores the ID, because the peer may have sent more frames
// on the stream.
func (c *Conn) sendReset(id uint32, code ErrCode) {
	c.output.b = appendReset(c.outputBuffer(), id, code)
	c.rememberReset(id)
}

func (c *Conn) rememberReset(id uint32) {
	if c.resetStreams == nil {
		c.resetStreams = make([]uint32, c.config.Streams+spareResetStreams)
	}
	c.resetStreams[c.resetCount%len(c.resetStreams)] = id
	c.resetCount++
}

// mayIgnore reports whether frames on a closed stream are allowed, because the peer may not
// have received our RST_STREAM or GOAWAY yet.
func (c *Conn) mayIgnore(id uint32) bool {
	if c.lastAccepted != nil && id > *c.lastAccepted {
		return true
	}
	if c.resetStreams == nil {
		return false
	}
	for _, f := range c.resetStreams {
		if f == id {
			return true
		}
	}
	return false
}

package quic

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/poison"
)

// StreamUser receives the events of a stream.
type StreamUser interface {
	// Received delivers data, which is valid only during the call. If end is set, no more data follows.
	Received(p []byte, end bool)
	// Writable is called once the output that Flush could not send immediately has been sent.
	Writable()
	// Ended reports that the client reset the stream, or that the connection has ended. No other
	// call follows.
	Ended(err error)
}

// Stream is a stream of a connection. The input and the output end separately.
type Stream struct {
	conn    *Conn
	receive receiver // nil if the client only receives
	send    sender   // nil if the client only sends
	user    StreamUser

	opened bool // ConnUser.Opened was called
	early  bool
	over   bool // the stream's user gets no further calls

	// Input. runRead stores each read's result in input and inputErr, schedules Stream.deliver on the loop, and then
	// waits on the resume channel.
	input    []byte
	inputErr error // io.EOF if input is the last part
	resume   chan struct{}
	paused   bool
	retained int  // see Retain
	held     bool // runRead is blocked until Resume is called

	// Output.
	output     []byte // data that waits for Flush
	direct     int    // bytes that Flush has copied straight into quic-go's queue since the last runWrite
	writing    int    // size of the runWrite in progress, or 0 if there is none
	sentAt     int64  // value of Stream.sent when runWrite began
	writeBegan time.Duration
	fast       bool // the last runWrite was large and finished quickly
	closing    bool // CloseWrite was called, so a FIN follows the pending output
	closed     bool // the FIN has been passed to quic-go
	sent       atomic.Int64
	priority   priority
	promoted   atomic.Int32 // bytes the stream may still send regardless of its priority
	stopWatch  func() bool  // ends the watch for STOP_SENDING
}

type receiver interface {
	io.Reader
	Peek([]byte) (int, error)
	CancelRead(quicgo.StreamErrorCode)
	ReleaseStreamCredit()
	StreamID() quicgo.StreamID
}

type sender interface {
	TryWriteAll([]byte) error
	WriteWithLimit([]byte, func(int) int) (int, error)
	SetPriority(urgency int8, incremental bool)
	CancelWrite(quicgo.StreamErrorCode)
	Close() error
	Context() context.Context
}

// Sizes of reads. Most requests fit into the first one.
const (
	firstRead = 2 << 10
	nextRead  = 32 << 10
)

var firstBuffers, nextBuffers = newPool(firstRead), newPool(nextRead)

func newPool(size int) *sync.Pool {
	return &sync.Pool{New: func() any { b := make([]byte, size); return &b }}
}

// runRead reads the stream. It reads the next part when the loop has consumed the previous one, so
// the client's window closes while the stream is paused.
func (s *Stream) runRead() {
	for pool := firstBuffers; ; pool = nextBuffers {
		buffer := pool.Get().(*[]byte)
		n, err := s.receive.Read(*buffer)
		s.conn.unread.consumed(s.receive.StreamID(), n)
		if err != nil {
			if err != io.EOF {
				// Make quic-go discard further frames. CancelRead normally sends STOP_SENDING too, but not after a
				// failed read.
				s.receive.CancelRead(0)
			}
			s.conn.unread.finished(s.receive)
		}
		if err == nil && s.resume == nil {
			s.resume = make(chan struct{}, 1)
		}
		s.input, s.inputErr = (*buffer)[:n], err
		s.conn.post(func() { s.deliver(); poison.Bytes(*buffer); pool.Put(buffer) })
		if err != nil {
			return
		}
		select {
		case <-s.resume:
		case <-s.conn.raw.Context().Done():
			return
		}
		var next [1]byte
		// Wait for more data without tying up a buffer. If Peek fails, the next Read returns the same error.
		_, _ = s.receive.Peek(next[:])
	}
}

// deliver passes the input of runRead to the user.
func (s *Stream) deliver() {
	p, err := s.input, s.inputErr
	if s.postpone() {
		return
	}
	s.input = nil
	s.conn.content += uint64(len(p))
	s.open()
	switch {
	case s.silent():
	case err == nil || err == io.EOF:
		s.user.Received(p, err == io.EOF)
	default:
		s.end(err)
	}
	if err != nil {
		return
	}
	s.held = s.paused && !s.silent()
	if !s.held {
		s.resume <- struct{}{}
	}
}

// postpone reports whether a new stream has to wait for the end of the handshake.
func (s *Stream) postpone() bool {
	c := s.conn
	if s.opened || s.Unidirectional() || c.closed || !c.handshaking() {
		return false
	}
	s.early = c.user.Replayable(s.input)
	if s.early {
		return false
	}
	s.input = bytes.Clone(s.input)
	c.postponed = append(c.postponed, s)
	return true
}

// Early reports that the stream was opened before the end of the handshake, and may be a replay.
func (s *Stream) Early() bool { return s.early }

// silent reports whether the stream's events are discarded, because it has ended or has no user.
func (s *Stream) silent() bool { return s.over || s.conn.closed || s.user == nil }

// open passes a new stream to the user of its connection.
func (s *Stream) open() {
	if s.opened || s.conn.closed {
		return
	}
	s.opened = true
	if s.send != nil {
		s.stopWatch = context.AfterFunc(s.send.Context(), func() { s.conn.post(s.stopped) })
	}
	s.conn.user.Opened(s)
}

// stopped handles the STOP_SENDING of the client, and the end of the connection.
func (s *Stream) stopped() {
	if !s.silent() && !s.closed {
		s.end(context.Cause(s.send.Context()))
	}
}

func (s *Stream) end(err error) {
	s.over = true
	var reset *quicgo.StreamError
	if errors.As(err, &reset) {
		err = &ResetError{uint64(reset.ErrorCode)}
	} else {
		err = s.conn.cause(err)
	}
	s.user.Ended(err)
}

// SetUser sets the receiver of events.
func (s *Stream) SetUser(u StreamUser) { s.user = u }

// ID returns the number of the stream in its connection.
func (s *Stream) ID() uint64 { return uint64(s.receive.StreamID()) }

// Unidirectional reports that the stream has no response.
func (s *Stream) Unidirectional() bool { return s.send == nil }

// Retain sets how many input bytes the user keeps in memory. The Budget counts them until the next call, so the user
// must call Retain(0) when it is done.
func (s *Stream) Retain(n int) {
	if n != s.retained {
		s.conn.unread.add(int64(n - s.retained))
		s.retained = n
	}
}

// Pause stops reading until Resume. The part that was read before is still delivered.
func (s *Stream) Pause() { s.paused = true }

// Resume continues after Pause.
func (s *Stream) Resume() {
	s.paused = false
	if s.held {
		s.held = false
		s.resume <- struct{}{}
	}
}

// maxDirect limits the bytes that Flush copies into the queue of quic-go. Longer output stays in the
// stream, and runWrite writes it on a goroutine and counts the sent bytes.
const maxDirect = 64 << 10

// Write adds p to the output, which Flush sends.
func (s *Stream) Write(p []byte) {
	s.output = s.conn.loop().Append(s.output, p)
	s.conn.content += uint64(len(p))
}

// Unflushed returns the output that has not been passed to quic-go yet. The caller may modify these bytes.
func (s *Stream) Unflushed() []byte { return s.output }

// Each runWrite wakes several goroutines, so streams to fast clients write more at once. Streams to slow clients write
// less, so that they tie up less memory.
const (
	// Both sizes leave 1 KiB for frame headers, so that the output still fits in one of the event loop's buffers.
	slowRoom  = 63 << 10
	fastRoom  = 255 << 10
	fastWrite = 20 * time.Millisecond
)

// Room returns how many bytes the user should write next.
func (s *Stream) Room() int {
	if s.fast {
		return fastRoom
	}
	return max(0, slowRoom-s.Buffered())
}

// CloseWrite ends the stream after its output, at the next Flush.
func (s *Stream) CloseWrite() { s.closing = true }

// Flush sends the output, as far as the client's window and the network allow. A goroutine sends the
// rest, and then StreamUser.Writable is called.
func (s *Stream) Flush() {
	if s.writing > 0 || s.over || s.closed || s.conn.closed {
		return
	}
	if n := len(s.output); n > 0 {
		if s.direct+n > maxDirect || n >= slowRoom/2 || s.outranked() || s.send.TryWriteAll(s.output) != nil {
			p := s.output
			s.output, s.writing, s.sentAt = nil, n, s.sent.Load()
			s.writeBegan = s.conn.loop().Now()
			s.conn.writers = append(s.conn.writers, s)
			go s.runWrite(p)
			return
		}
		s.direct += n
		s.conn.overtake(n)
		s.sent.Add(int64(n))
		s.recycleOutput()
	}
	if s.closing {
		s.closed = true
		s.unwatch()
		s.conn.protectEnd(s)
		_ = s.send.Close() // fails only on a cancelled stream
	}
}

func (s *Stream) recycleOutput() {
	s.conn.loop().Recycle(s.output)
	s.output = nil
}

// runWrite writes p, which may take long.
func (s *Stream) runWrite(p []byte) {
	_, _ = s.send.WriteWithLimit(p, s.countSent) // errors reach the user through Stream.stopped
	s.conn.post(func() { s.wrote(p) })
}

func (s *Stream) wrote(p []byte) {
	s.fast = len(p) >= slowRoom/2 && s.conn.loop().Now()-s.writeBegan < fastWrite
	s.conn.loop().Recycle(p)
	s.writing, s.direct = 0, 0
	s.conn.removeWriter(s, len(p))
	if s.silent() {
		return
	}
	s.Flush()
	if s.writing == 0 {
		s.user.Writable()
	}
}

// Buffered returns how many bytes of the output were not sent yet.
func (s *Stream) Buffered() int {
	n := len(s.output)
	if s.writing > 0 {
		n += max(0, s.writing-int(s.sent.Load()-s.sentAt))
	}
	return n
}

// Sent returns how many bytes were sent.
func (s *Stream) Sent() int64 { return s.sent.Load() }

// Finished reports whether quic-go has the whole output and the FIN.
func (s *Stream) Finished() bool { return s.closed }

// StopReading asks the client to send nothing more.
func (s *Stream) StopReading(code uint64) {
	s.receive.CancelRead(quicgo.StreamErrorCode(code))
	s.Resume()
}

// Reset ends both directions at once. The user is not called again.
func (s *Stream) Reset(code uint64) {
	s.over = true
	s.unwatch()
	if s.receive != nil {
		s.receive.CancelRead(quicgo.StreamErrorCode(code))
	}
	if s.send != nil && !s.closed {
		s.send.CancelWrite(quicgo.StreamErrorCode(code))
	}
	s.Resume()
	s.output = nil
}

func (s *Stream) unwatch() {
	if s.stopWatch != nil {
		s.stopWatch()
		s.stopWatch = nil
	}
}

// Release allows the client to open another stream in place of this one (MAX_STREAMS), once this one has ended.
func (s *Stream) Release() { s.receive.ReleaseStreamCredit() }

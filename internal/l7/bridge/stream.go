package bridge

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/cirque-lb/lb/l7"
)

// window is how many written bytes may wait for the loop. The loop bounds the other direction itself; see Unread.
const window = 64 << 10

// Stream carries bytes in both directions between an event loop, whose methods never block, and goroutines.
type Stream struct {
	mu      sync.Mutex
	changed sync.Cond
	in, out flow // as the goroutines see them
	heads   []*l7.Response
	wake    func()
	read    int64 // bytes that Read has returned

	isAwake    bool // the loop is about to call Take
	wasFull    bool // the loop may have paused its source, so it must learn when all input has been read
	isClosed   bool
	isReleased bool
	isDetached bool
	endsEarly  bool // see EndWithResponse
}

// flow is one direction of a Stream.
type flow struct {
	data     *bytes.Buffer // nil if empty, so that an idle stream holds no buffer
	trailers l7.Header
	end      error // what follows the data: nil for more data, io.EOF, or a failure
	deadline time.Time
	timer    *time.Timer
}

var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

func (f *flow) add(p []byte) {
	if len(p) == 0 {
		return
	}
	if f.data == nil {
		f.data = buffers.Get().(*bytes.Buffer)
	}
	f.data.Write(p)
}

func (f *flow) size() int {
	if f.data == nil {
		return 0
	}
	return f.data.Len()
}

func (f *flow) drop() {
	if f.data != nil {
		f.data.Reset()
		buffers.Put(f.data)
		f.data = nil
	}
}

// finish ends the flow, unless it has ended already.
func (f *flow) finish(end error, trailers l7.Header) {
	if f.end == nil {
		f.end, f.trailers = end, trailers
	}
}

func (f *flow) isLate() bool { return !f.deadline.IsZero() && time.Until(f.deadline) <= 0 }

// Init prepares a stream. wake runs on any goroutine, and must make the loop call Take.
func (s *Stream) Init(wake func()) { s.changed.L, s.wake = &s.mu, wake }

// change runs f under the lock, and then wakes the goroutines.
func (s *Stream) change(f func()) {
	s.mu.Lock()
	f()
	s.mu.Unlock()
	s.changed.Broadcast()
}

func (s *Stream) wakeLoop() {
	if !s.isAwake {
		s.isAwake = true
		s.wake()
	}
}

// The loop calls the following methods.

// DeliverHead passes an interim or final head to NextHead.
func (s *Stream) DeliverHead(res *l7.Response) { s.change(func() { s.heads = append(s.heads, res) }) }

// Deliver passes a copy of p to Read.
func (s *Stream) Deliver(p []byte, end bool) {
	s.change(func() {
		if s.in.end == nil {
			s.in.add(p)
			s.wasFull = s.wasFull || s.in.size() >= window/2
		}
		if end {
			s.in.finish(io.EOF, nil)
		}
	})
}

// DeliverEnd makes Read return err, which may be io.EOF, after the bytes so far. Only the first end counts.
func (s *Stream) DeliverEnd(err error, trailers l7.Header) {
	s.change(func() { s.in.finish(err, trailers) })
}

// Unread returns how many delivered bytes wait for Read.
func (s *Stream) Unread() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.in.size()
}

// IsFull reports whether the loop may have paused its source until all input is read.
func (s *Stream) IsFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wasFull
}

// BytesRead returns how many delivered bytes have been read.
func (s *Stream) BytesRead() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.read
}

// Detach makes all further writes fail.
func (s *Stream) Detach() {
	s.change(func() {
		s.isDetached = true
		s.out.drop()
	})
}

// Wake asks for another call of Take.
func (s *Stream) Wake() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeLoop()
}

// Output is what the goroutines have done.
type Output struct {
	Data     []byte
	End      error // io.EOF or a failure, once no data is left to take
	Trailers l7.Header

	HasRoom    bool // a large input has been read completely
	IsClosed   bool
	IsReleased bool
}

// Take calls use with the output, whose Data is valid during that call. If paused is set, the data stays in the stream.
func (s *Stream) Take(paused bool, use func(Output)) {
	var taken flow
	s.mu.Lock()
	o := Output{HasRoom: s.wasFull && s.in.data == nil, IsClosed: s.isClosed, IsReleased: s.isReleased}
	s.isAwake, s.wasFull = false, s.wasFull && !o.HasRoom
	if !paused && s.out.data != nil {
		taken.data, s.out.data = s.out.data, nil
		o.Data = taken.data.Bytes()
	}
	if s.out.data == nil {
		o.End, o.Trailers = s.out.end, s.out.trailers
	}
	s.mu.Unlock()
	if len(o.Data) >= window {
		s.changed.Broadcast()
	}
	use(o)
	taken.drop()
}

// Goroutines call the following methods. Those that net.Conn has too behave as it describes.

// NextHead waits for an interim or final head.
func (s *Stream) NextHead() (*l7.Response, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.heads) == 0 {
		if s.in.end != nil {
			return nil, s.in.end
		}
		s.changed.Wait()
	}
	res := s.heads[0]
	s.heads = s.heads[1:]
	return res, nil
}

func (s *Stream) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.isClosed:
			return 0, net.ErrClosed
		case s.in.isLate():
			return 0, os.ErrDeadlineExceeded
		case s.in.data != nil:
			n := copy(p, s.in.data.Next(len(p)))
			s.read += int64(n)
			if s.in.size() == 0 {
				s.in.drop()
				if s.wasFull {
					s.wakeLoop()
				}
			}
			return n, nil
		case s.in.end != nil:
			return 0, s.in.end
		case s.isDetached && s.endsEarly:
			return 0, io.EOF
		case len(p) == 0:
			return 0, nil
		}
		s.changed.Wait()
	}
}

// EndWithResponse makes Read return io.EOF once the response is complete. By default Read goes on waiting, because
// net/http would take the end for a client that has left, and cancel a handler that is still at work.
func (s *Stream) EndWithResponse() { s.change(func() { s.endsEarly = true }) }

// Trailers returns the trailers after Read has returned io.EOF.
func (s *Stream) Trailers() l7.Header {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.in.trailers
}

// Write waits until the window has room for each part of p.
func (s *Stream) Write(p []byte) (n int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch room := window - s.out.size(); {
		case s.isClosed:
			return n, net.ErrClosed
		case s.isDetached || s.out.end != nil:
			return n, io.ErrClosedPipe
		case s.out.isLate():
			return n, os.ErrDeadlineExceeded
		case n == len(p):
			return n, nil
		case room <= 0:
			s.changed.Wait()
		default:
			part := p[n:min(len(p), n+room)]
			s.out.add(part)
			n += len(part)
			s.wakeLoop()
		}
	}
}

// Finish writes a short last piece together with the end, which is io.EOF or a failure. Only the first end counts.
func (s *Stream) Finish(last []byte, end error, trailers l7.Header) {
	s.change(func() {
		if s.out.end == nil && !s.isDetached {
			s.out.add(last)
			s.out.finish(end, trailers)
			s.wakeLoop()
		}
	})
}

// CloseWrite ends the output.
func (s *Stream) CloseWrite() error {
	s.Finish(nil, io.EOF, nil)
	return nil
}

// Close ends both directions. The loop still gets what was written.
func (s *Stream) Close() error {
	s.change(func() {
		s.isClosed = true
		s.in.drop()
		s.in.finish(net.ErrClosed, nil)
		s.out.finish(io.EOF, nil)
		s.setDeadline(&s.in, time.Time{})
		s.setDeadline(&s.out, time.Time{})
		s.wakeLoop()
	})
	return nil
}

// Cancel fails both directions at once, unless the exchange has ended already.
func (s *Stream) Cancel(err error) {
	s.change(func() {
		if !s.isDetached {
			s.out.drop()
			s.out.end = err
			s.in.finish(err, nil)
			s.wakeLoop()
		}
	})
}

// Release reports that the handler has returned.
func (s *Stream) Release() {
	s.change(func() {
		s.isReleased = true
		s.wakeLoop()
	})
}

func (s *Stream) SetDeadline(t time.Time) error {
	s.change(func() {
		s.setDeadline(&s.in, t)
		s.setDeadline(&s.out, t)
	})
	return nil
}

func (s *Stream) SetReadDeadline(t time.Time) error {
	s.change(func() { s.setDeadline(&s.in, t) })
	return nil
}

func (s *Stream) SetWriteDeadline(t time.Time) error {
	s.change(func() { s.setDeadline(&s.out, t) })
	return nil
}

func (s *Stream) setDeadline(f *flow, t time.Time) {
	if f.timer != nil {
		f.timer.Stop()
	}
	f.deadline, f.timer = t, nil
	if !t.IsZero() && !f.isLate() {
		f.timer = time.AfterFunc(time.Until(t), func() { s.change(func() {}) })
	}
}

package quic

import (
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/qlog"
	"github.com/quic-go/quic-go/qlogwriter"
)

// unread is a tracker for the memory that one connection's unread input takes. It charges that memory to a Budget.
// Counting bytes, as flow control does, is not enough, because each frame takes extra memory. quic-go reports
// individual frames only to a connection's qlog trace, so this type implements the trace interface.
type unread struct {
	budget *Budget
	charge charge
	// inFlight counts the sent bytes that await an acknowledgement. It is kept here because quic-go reports it only
	// through the qlog trace.
	inFlight atomic.Int64

	mu      sync.Mutex
	streams map[quicgo.StreamID]*unreadStream
	// nextID is the stream ID below which all streams have been accepted. Index 0 is for bidirectional streams, and 1
	// for unidirectional streams.
	nextID   [2]quicgo.StreamID
	total    int64
	reported int64
	ended    bool
}

// unreadStream counts a stream's unread frames. It divides the stream into blocks of unreadBlock bytes, and counts each
// frame in the block that holds the frame's last byte.
type unreadStream struct {
	blocks        []unreadFrames  // blocks[0] contains the read offset
	first         [4]unreadFrames // backing array for blocks, large enough for most streams
	frames, peak  int64
	bytes         int64
	read, highest int64 // stream offsets: how far it has been read, and the highest received
}

type unreadFrames struct{ frames, bytes int32 }

// Memory in bytes, rounded up.
const (
	streamCost = 8 << 10 // the goroutine that reads, and its first buffer
	entryCost  = 128     // one entry in quic-go's index of a stream's frames; the index never shrinks
	// A frame shorter than smallFrame is charged its length plus frameCost. Any other frame is charged packetCost.
	smallFrame  = 128
	frameCost   = 96
	packetCost  = 1664
	chargeStep  = 64 << 10 // the Budget is updated in steps of this size, so most requests never take its lock
	minLeftover = 4 << 10  // a finished stream stays charged only if it holds at least this much

	unreadBlock = 16 << 10
)

// AddProducer implements qlogwriter.Trace.
func (u *unread) AddProducer() qlogwriter.Recorder { return u }

// RecordEvent implements qlogwriter.Recorder.
func (u *unread) RecordEvent(e qlogwriter.Event) {
	// Most events are irrelevant here; each sent packet causes up to three. A type switch skips them cheaply, whereas a
	// type assertion would clear and copy 184 bytes for each.
	switch e := e.(type) {
	case qlog.MetricsUpdated:
		u.inFlight.Store(int64(e.BytesInFlight))
	case qlog.PacketReceived:
		for _, frame := range e.Frames {
			if f, ok := frame.Frame.(*qlog.StreamFrame); ok && f.Length > 0 {
				u.received(f.StreamID, f.Offset+f.Length, f.Length)
			}
		}
	}
}

// Close implements qlogwriter.Recorder.
func (u *unread) Close() error { return nil }

// received charges for a frame that has arrived on a stream. The argument "end" is the stream offset just after the
// frame's data.
func (u *unread) received(id quicgo.StreamID, end, length int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.streams[id] == nil && id < u.nextID[id>>1&1] {
		return // the stream has finished, so quic-go discards the frame
	}
	s := u.stream(id)
	if end <= s.read {
		return
	}
	before, cost := s.cost(), int64(packetCost)
	if length < smallFrame {
		cost = length + frameCost
	}
	// Cap the index, so that a frame far beyond the flow-control window cannot make s.blocks huge.
	i := int(min((end-1)/unreadBlock-s.read/unreadBlock, 2*maxStreamWindow/unreadBlock))
	for len(s.blocks) <= i {
		s.blocks = append(s.blocks, unreadFrames{})
	}
	block := &s.blocks[i]
	block.frames++
	block.bytes += int32(cost)
	s.frames, s.bytes = s.frames+1, s.bytes+cost
	s.peak, s.highest = max(s.peak, s.frames), max(s.highest, end)
	u.change(s.cost() - before)
}

func (s *unreadStream) cost() int64 { return s.bytes + s.peak*entryCost }

// stream returns the record of a stream, which it may create. The caller holds mu.
func (u *unread) stream(id quicgo.StreamID) *unreadStream {
	s := u.streams[id]
	if s == nil {
		s = new(unreadStream)
		s.blocks = s.first[:0]
		u.streams[id] = s
		u.change(streamCost)
	}
	return s
}

// accepted records that a stream was accepted. Bidirectional streams are accepted in order of their IDs, and so are
// unidirectional ones.
func (u *unread) accepted(id quicgo.StreamID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.stream(id)
	u.nextID[id>>1&1] = id + 1
}

// consumed releases the frames of the next n bytes.
func (u *unread) consumed(id quicgo.StreamID, n int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.streams[id]
	before, first := s.cost(), s.read/unreadBlock
	s.read += int64(n)
	last := s.read / unreadBlock
	if s.read >= s.highest {
		last++
	}
	done := min(int(last-first), len(s.blocks))
	for _, block := range s.blocks[:done] {
		s.frames, s.bytes = s.frames-int64(block.frames), s.bytes-int64(block.bytes)
	}
	s.blocks = slices.Delete(s.blocks, 0, done)
	u.change(s.cost() - before)
}

// finished stops tracking a stream that will get no more frames. quic-go's stream object still holds any unread frames,
// and may live on while it waits for the client. So the frames are charged to the Budget until that object is garbage
// collected.
func (u *unread) finished(r receiver) {
	u.mu.Lock()
	defer u.mu.Unlock()
	left := u.streams[r.StreamID()].cost()
	delete(u.streams, r.StreamID())
	if raw, ok := r.(*quicgo.Stream); ok && left >= minLeftover {
		runtime.AddCleanup(raw, u.add, -left)
		left = 0
	}
	u.change(-streamCost - left)
}

// add changes the charge by n bytes.
func (u *unread) add(n int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.change(n)
}

func (u *unread) change(n int64) {
	u.total += n
	if steps := u.total / chargeStep * chargeStep; steps != u.reported && !u.ended {
		u.reported = steps
		u.budget.set(&u.charge, steps)
	}
}

// end is called when the connection has ended. It sets the charge to zero, and removes the callback with which the
// Budget could close the connection.
func (u *unread) end() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.ended = true
	u.budget.set(&u.charge, 0)
	u.budget.attach(&u.charge, netip.Addr{}, nil)
}

// attach charges the connection to its client's network, and allows the budget to close it.
func (u *unread) attach(raw *quicgo.Conn, network netip.Addr) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.ended {
		u.budget.attach(&u.charge, network, func() { go raw.CloseWithError(excessiveLoad, ErrMemory.Error()) })
	}
}

// excessiveLoad is H3_EXCESSIVE_LOAD.
const excessiveLoad = 0x107

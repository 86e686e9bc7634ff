package spool

import (
	"net/netip"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

const (
	// MaxMemory is the number of bytes in memory at which a body is full.
	MaxMemory = 4 * blockSize
	// minWrite is how many chunks gather before a write, because waking a thread costs as much as writing one.
	minWrite = 2
	// WriteTimeout is how long a write may take before the disk counts as hanging. Bodies then do without the disk,
	// until that write ends.
	WriteTimeout = 5 * time.Second
)

// User gets the events of a Body. The calls come from the loop, never from within a method of the body, and never
// after Close.
type User interface {
	// Continue means that IsFull, Refusal or Read may have a new result.
	Continue()
	// Lost means that bytes cannot be read back. The user must close the body.
	Lost(error)
}

// Options configures a Body.
type Options struct {
	Loop        *loop.Loop
	User        User
	Client      netip.Addr    // whose share of the quota the body uses
	ReadTimeout time.Duration // how long a read from the disk may take before the body is lost
	IsResponse  bool          // responses together get half of the quota
	Rewinds     bool          // keep the bytes that have been read, for Rewind
	InMemory    bool          // never use the disk, because the writer pauses while bytes are unread
}

// Body is a queue of bytes. Only its loop may use it.
type Body struct {
	options Options
	file    *File

	// chunks[i] holds the bytes from (first+i)*blockSize on. Those before the index `stored` have been written to the
	// disk. All indices count from the beginning of the body.
	chunks        []chunk
	first, stored int
	size, offset  int64 // bytes that were written, and read

	writing *write
	reading chan struct{} // not nil during a read from the disk, which closing it cancels
	timer   loop.Timer    // runs during that read
	refusal error
	failed  bool // a write has failed, so no other is tried
	yielded bool
	closed  bool
}

// chunk is a part of a body, in memory, on the disk, or both.
type chunk struct {
	data  []byte // nil if the bytes are only on the disk
	block int32
}

// memory is shared by all loops, and shrinks by itself after a burst of slow clients.
var memory = sync.Pool{New: func() any { return new([blockSize]byte) }}

func newMemory() []byte { return memory.Get().(*[blockSize]byte)[:0] }

func (c *chunk) freeMemory() {
	if c.data != nil {
		memory.Put((*[blockSize]byte)(c.data[:blockSize]))
		c.data = nil
	}
}

// NewBody returns an empty body. The caller must close it.
func (f *File) NewBody(o Options) *Body { return &Body{options: o, file: f} }

// Size returns how many bytes have been written.
func (b *Body) Size() int64 { return b.size }

// Unread returns how many bytes are left to read. b may be nil.
func (b *Body) Unread() int64 {
	if b == nil {
		return 0
	}
	return b.size - b.offset
}

// Memory returns how many bytes of memory wait for the disk or the reader. b may be nil.
func (b *Body) Memory() int {
	if b == nil {
		return 0
	}
	return (b.first + len(b.chunks) - b.stored) * blockSize
}

// IsFull reports whether the writer should pause.
func (b *Body) IsFull() bool { return b.Memory() > MaxMemory }

// Refusal returns why the disk takes no more of the body for now. If it is nil, a full body will make room by itself.
func (b *Body) Refusal() error { return b.refusal }

func (b *Body) owner() owner { return owner{b.options.Client, b.options.IsResponse} }

func (b *Body) chunk(i int) *chunk { return &b.chunks[i-b.first] }

// Write appends a copy of p, even if the body is full.
func (b *Body) Write(p []byte) {
	for len(p) > 0 {
		if b.size%blockSize == 0 {
			b.chunks = append(b.chunks, chunk{data: newMemory()})
		}
		last := &b.chunks[len(b.chunks)-1]
		n := min(len(p), blockSize-len(last.data))
		last.data, p = append(last.data, p[:n]...), p[n:]
		b.size += int64(n)
	}
	b.store()
}

// write moves chunks to the disk. It owns their blocks until it ends, and their memory too if the body drops them.
type write struct {
	body      *Body
	from      int // index of chunks[0] in the body
	chunks    []chunk
	timer     loop.Timer
	isOverdue bool
}

// store starts a write if enough chunks are complete.
func (b *Body) store() {
	complete := int(b.size / blockSize)
	if b.writing != nil || b.failed || b.options.InMemory || complete-b.stored < minWrite {
		return
	}
	var chunks []chunk
	for i := b.stored; i < complete; i++ {
		block, err := b.file.allocate(b.owner(), int64(i-b.first))
		if err != nil && chunks == nil {
			b.refusal = err
			return
		} else if err != nil {
			break
		}
		chunks = append(chunks, chunk{b.chunk(i).data, block})
	}
	w, l := &write{body: b, from: b.stored, chunks: chunks}, b.options.Loop
	b.writing, b.refusal = w, nil
	l.Set(&w.timer, WriteTimeout, w)
	go func() { // nobody waits for it, because the disk may hang
		err := b.file.write(w.chunks)
		l.Post(func() { w.end(err) })
	}()
}

// Expired implements loop.Expirer.
func (w *write) Expired(*loop.Timer) {
	b := w.body
	w.isOverdue, b.refusal = true, ErrHangs
	b.file.overdue.Add(1)
	if !b.closed {
		b.options.User.Continue()
	}
}

func (w *write) end(err error) {
	b := w.body
	b.options.Loop.Stop(&w.timer)
	if w.isOverdue {
		b.file.overdue.Add(-1)
	}
	b.writing, b.refusal, b.failed = nil, err, err != nil
	for k, c := range w.chunks {
		switch i := w.from + k; {
		case i < b.first: // the body has dropped the chunk meanwhile
			c.freeMemory()
			b.file.release(b.owner(), c.block)
		case err != nil:
			b.file.release(b.owner(), c.block)
		default:
			c.freeMemory()
			*b.chunk(i), b.stored = c, i+1
		}
	}
	if !b.closed {
		b.store()
		b.options.User.Continue()
	}
}

// Read copies the next bytes to p, and returns their number. If that is 0 although bytes are left, they have to come
// from the disk, and the user gets a call.
func (b *Body) Read(p []byte) (n int) {
	for n < len(p) && b.offset < b.size && b.reading == nil {
		i, at := int(b.offset/blockSize), int(b.offset%blockSize)
		c, to := b.chunk(i), p[n:min(len(p), n+blockSize-at)]
		var got int
		if c.data != nil {
			got = copy(to, c.data[at:])
		} else {
			got = b.file.disk.ReadCached(to, offsetOf(c.block)+int64(at))
		}
		n += got
		b.offset += int64(got)
		switch {
		case got == 0:
			b.load(i)
		case at+got < blockSize:
		case !b.options.Rewinds:
			b.dropFirst()
		case i < b.stored:
			c.freeMemory()
		}
	}
	b.store() // the blocks that were dropped may have made room
	return n
}

// load reads a chunk from the disk into memory.
func (b *Body) load(i int) {
	l, block, cancelled := b.options.Loop, b.chunk(i).block, make(chan struct{})
	b.reading = cancelled
	l.Set(&b.timer, b.options.ReadTimeout, (*bodyEvents)(b))
	go func() { // nobody waits for it, because the disk may hang
		data, err := b.file.read(block, cancelled)
		l.Post(func() {
			switch {
			case b.closed:
			case err != nil:
				b.options.User.Lost(err)
			default:
				l.Stop(&b.timer)
				b.chunk(i).data, b.reading = data, nil
				b.options.User.Continue()
			}
		})
	}()
}

func (b *Body) dropFirst() {
	c := &b.chunks[0]
	switch w := b.writing; {
	case b.first < b.stored:
		c.freeMemory()
		b.file.release(b.owner(), c.block)
	case w == nil || b.first >= w.from+len(w.chunks):
		c.freeMemory()
	}
	*c, b.chunks = chunk{}, b.chunks[1:]
	b.first++
	b.stored = max(b.stored, b.first)
}

// Rewind makes Read begin again. It needs Options.Rewinds.
func (b *Body) Rewind() { b.offset = 0 }

// Yield asks for a call of User.Continue after the loop's other work.
func (b *Body) Yield() {
	if !b.yielded {
		b.yielded = true
		b.options.Loop.Later((*bodyEvents)(b))
	}
}

// Close frees the body's memory and blocks. b may be nil.
func (b *Body) Close() {
	if b == nil || b.closed {
		return
	}
	b.closed = true
	b.options.Loop.Stop(&b.timer)
	if b.reading != nil {
		close(b.reading)
	}
	for len(b.chunks) > 0 {
		b.dropFirst()
	}
}

// bodyEvents is a Body as its loop sees it.
type bodyEvents Body

func (b *bodyEvents) Expired(*loop.Timer) { b.options.User.Lost(ErrHangs) }

func (b *bodyEvents) RunLater() {
	b.yielded = false
	if !b.closed {
		b.options.User.Continue()
	}
}

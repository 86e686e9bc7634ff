package h2

// Spares keeps unused streams and buffers for the connections of one thread. It is a faster layer in front of the
// package's sync.Pools. A sync.Pool has one list per processor, so it must search other lists whenever the thread has
// moved to another processor. A nil *Spares is valid, and uses the sync.Pools directly.
type Spares struct {
	streams []*Stream
	buffers []*buffer
}

const (
	maxSpareStreams = 256
	maxSpareBuffers = 64
)

// UseSpares makes c use the spares of its thread.
func (c *Conn) UseSpares(p *Spares) { c.spares = p }

// Trim returns half of the spares to the pools, which the garbage collector empties. Call it periodically.
func (p *Spares) Trim() {
	for n := len(p.streams) / 2; len(p.streams) > n; {
		streamPool.Put(pop(&p.streams))
	}
	for n := len(p.buffers) / 2; len(p.buffers) > n; {
		buffers.Put(pop(&p.buffers))
	}
}

func (p *Spares) takeStream() *Stream {
	if p == nil || len(p.streams) == 0 {
		return streamPool.Get().(*Stream)
	}
	return pop(&p.streams)
}

func (p *Spares) putStream(s *Stream) {
	if p == nil || len(p.streams) == maxSpareStreams {
		streamPool.Put(s)
		return
	}
	p.streams = append(p.streams, s)
}

func (p *Spares) takeBuffer() *buffer {
	if p == nil || len(p.buffers) == 0 {
		return takeBuffer()
	}
	return pop(&p.buffers)
}

func (p *Spares) putBuffer(b *buffer) {
	if p == nil || len(p.buffers) == maxSpareBuffers || cap(b.b) > bufferSize {
		b.release()
		return
	}
	b.empty()
	p.buffers = append(p.buffers, b)
}

func pop[T any](stack *[]*T) *T {
	n := len(*stack) - 1
	top := (*stack)[n]
	(*stack)[n], *stack = nil, (*stack)[:n]
	return top
}

package h2

import (
	"sync"

	"github.com/cirque-lb/lb/internal/poison"
)

// chunk is a part of a queue.
type chunk struct {
	next       *chunk
	start, end int
	data       [8192]byte
}

var chunks = sync.Pool{New: func() any { return new(chunk) }}

// queue is a FIFO of bytes in pooled chunks. The zero value is empty.
type queue struct {
	head, tail *chunk
	size       int
}

func (q *queue) write(p []byte) {
	q.size += len(p)
	for len(p) > 0 {
		if q.tail == nil || q.tail.end == len(q.tail.data) {
			q.grow()
		}
		n := copy(q.tail.data[q.tail.end:], p)
		q.tail.end += n
		p = p[n:]
	}
}

func (q *queue) grow() {
	c := chunks.Get().(*chunk)
	if q.tail == nil {
		q.head = c
	} else {
		q.tail.next = c
	}
	q.tail = c
}

// appendTo moves the first n bytes to b. The queue must contain at least n.
func (q *queue) appendTo(b []byte, n int) []byte {
	q.size -= n
	for n > 0 {
		c := q.head
		m := min(n, c.end-c.start)
		b = append(b, c.data[c.start:c.start+m]...)
		c.start += m
		n -= m
		if c.start == c.end {
			q.pop()
		}
	}
	return b
}

func (q *queue) pop() {
	c := q.head
	q.head = c.next
	if q.head == nil {
		q.tail = nil
	}
	c.next, c.start, c.end = nil, 0, 0
	poison.Bytes(c.data[:])
	chunks.Put(c)
}

func (q *queue) clear() {
	for q.head != nil {
		q.pop()
	}
	q.size = 0
}

// bufferSize is the initial size of the buffers for output and incomplete frames. They come from a pool and go back
// when they are empty, so an idle connection holds none.
const bufferSize = 32 << 10

type buffer struct{ b []byte }

var buffers = sync.Pool{New: func() any { return &buffer{make([]byte, 0, bufferSize)} }}

func takeBuffer() *buffer { return buffers.Get().(*buffer) }

func (b *buffer) release() {
	if cap(b.b) > 4*bufferSize {
		return // a burst has enlarged the buffer, so leave it to the garbage collector
	}
	b.empty()
	buffers.Put(b)
}

func (b *buffer) empty() {
	b.b = b.b[:0]
	poison.Bytes(b.b)
}

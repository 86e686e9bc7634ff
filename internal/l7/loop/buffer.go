package loop

import "github.com/cirque-lb/lb/internal/poison"

// sizes are the capacities of the buffers that a loop reuses, in bytes. The larger ones have room for framing.
var sizes = [...]int{4 << 10, 18 << 10, 72 << 10, maxWrite}

// maxSpare is how many unused buffers of each size a loop keeps.
var maxSpare = [...]int{256, 64, 32, 16}

// buffers holds the unused buffers, grouped by size.
type buffers [len(sizes)][][]byte

// Buffer returns an empty slice with a capacity of at least n bytes.
func (l *Loop) Buffer(n int) []byte {
	for i, size := range sizes {
		if n > size {
			continue
		}
		if spare := l.spare[i]; len(spare) > 0 {
			b := spare[len(spare)-1]
			l.spare[i] = spare[:len(spare)-1]
			return b
		}
		return make([]byte, 0, size)
	}
	return make([]byte, 0, n)
}

// Recycle gives a buffer back to the loop for reuse. The loop keeps it only if its capacity is one of the standard
// sizes.
func (l *Loop) Recycle(b []byte) {
	poison.Bytes(b)
	for i, size := range sizes {
		if cap(b) == size && len(l.spare[i]) < maxSpare[i] {
			l.spare[i] = append(l.spare[i], b[:0])
			return
		}
	}
}

// Append appends p to b, which is nil or a buffer of this loop. If b is too small, Append moves the content to a larger
// buffer and recycles b.
func (l *Loop) Append(b, p []byte) []byte { return append(l.Grow(b, len(p)), p...) }

// Grow is like Append but adds no bytes. The result has capacity for n more.
func (l *Loop) Grow(b []byte, n int) []byte {
	if need := len(b) + n; need > cap(b) {
		// Grow by at least a quarter. Without that, a buffer larger than MaxIO would be copied for each small piece.
		larger := append(l.Buffer(max(need, cap(b)+cap(b)/4)), b...)
		l.Recycle(b)
		b = larger
	}
	return b
}

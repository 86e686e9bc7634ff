package engine

import (
	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/fairshare"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// This file stores the beginning of a request's body while filters decide by it, see l7.Filter.ReadBody. A Body
// belongs to the loop of its request.

// HeldBody has the bytes as the client sent them. They stay unfiltered until all Request phases have run, because each of
// these may call SkipBody. A nil Body is that of a request for which no filter has waited.
type HeldBody struct {
	// Owner is the client in whose share of the memory the bytes count. A census cannot ask the session while a phase
	// runs off the loop.
	Owner fairshare.Client

	data     []byte // a buffer of the loop
	trailers l7.Header
	end      bool
	released bool
	size     int // of data when it was released
}

// Holds reports whether the next piece belongs to b.
func (b *HeldBody) Holds() bool { return b != nil && !b.released }

// Add stores a piece. end and trailers are those of the client.
func (b *HeldBody) Add(l *loop.Loop, p []byte, end bool, trailers l7.Header) {
	b.data, b.end, b.trailers = l.Append(b.data, p), end, trailers
}

// Has reports whether a filter that reads n bytes need not wait. length is that of the request, or -1. A body of unknown
// length may end after exactly n bytes and is then complete, so it needs one more.
func (b *HeldBody) Has(n, length int64) bool {
	if b == nil {
		return n <= 0
	}
	have := int64(len(b.data))
	return n <= 0 || b.end || have > n || have == n && length > n
}

// Prefix returns at most n bytes, and whether they are the whole body.
func (b *HeldBody) Prefix(n int64) (p []byte, complete bool) {
	size := int(min(int64(len(b.data)), max(0, n)))
	return b.data[:size:size], b.end && size == len(b.data)
}

// Release passes the bytes to next, which must not keep them. Later pieces do not belong to b.
func (b *HeldBody) Release(l *loop.Loop, next func(p []byte, end bool, trailers l7.Header)) {
	data := b.data
	b.data, b.released, b.size = nil, true, len(data)
	next(data, b.end, b.trailers)
	l.Recycle(data[:0])
}

// Released returns how many bytes Release has passed on.
func (b *HeldBody) Released() int {
	if b == nil {
		return 0
	}
	return b.size
}

// Memory returns the bytes that b occupies.
func (b *HeldBody) Memory() int { return cap(b.data) }

// ErrorBodyTooLarge returns the error for a body above l7.Filter.MaxBody.
func ErrorBodyTooLarge() *l7.Error {
	return &l7.Error{Status: 413, Source: l7.FromClient, Reason: lb.BodyTooLarge}
}

package handover

import (
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// The sender estimates the size of a group before it copies anything. The estimate must include each part whose length
// a peer controls. HPACK lets a client repeat a field almost for free, so the exported state can be far larger than the
// memory that the live connection used.

// MaxGroupBytes returns the largest estimated size of a group that can be handed over. The arguments are the worker's
// memory limit and its current memory use, in bytes.
//
// Encoding a group takes up to ten times its size in memory. Clients are not affected until memory use reaches 80 % of
// the limit. So a group normally gets a tenth of the memory that is free below that mark. It may need that much,
// because shared backend connections can join all of a thread's gRPC streams into one group.
func MaxGroupBytes(limit, used int64) int {
	free := limit/100*80 - used
	return int(min(max(free/10, limit/32, 4<<20), 32<<20))
}

// MaxEncodedBytes bounds the size of an encoded group, which base64 makes a third larger than the raw state. A group of
// this size still fits in a 64 MiB message, together with the groups before it in the batch.
const MaxEncodedBytes = 48 << 20

// The sizes of the parts with a fixed length, in bytes.
const (
	ExchangeBytes = 1024
	socketBytes   = 512
	fieldBytes    = 48 // two slices
)

// FieldBytes estimates the size of FieldsOf(h).
func FieldBytes(h []l7.Field) int {
	n := len(h) * fieldBytes
	for _, f := range h {
		n += len(f.Name) + len(f.Value)
	}
	return n
}

// SocketBytes estimates the size of Detach(t).
func SocketBytes(t loop.Transport) int {
	n := socketBytes + t.Buffered()
	if secure, ok := t.(*tlsconn.Conn); ok {
		n += secure.StateBytes()
	}
	return n
}

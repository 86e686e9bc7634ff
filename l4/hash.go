package l4

import (
	"encoding/binary"
	"net/netip"

	"github.com/cirque-lb/lb/internal/siphash"
	"github.com/cirque-lb/lb/internal/steering"
)

// flowHash is SipHash-1-3 of the flow's tuple in network order. It must match the function in bpf/hash.h. The upper 32
// bits select the row, and the lower 32 bits select the slot.
func flowHash(seed [16]byte, t steering.Tuple) uint64 {
	var b [37]byte
	return siphash.NewKey(seed).Sum(appendTuple(b[:0], t))
}

// appendTuple writes source address, destination address, both ports and the
// protocol in network order: 13 bytes for IPv4, 37 for IPv6.
func appendTuple(b []byte, t steering.Tuple) []byte {
	b = append(b, unmapped(t.Src.Addr())...)
	b = append(b, unmapped(t.Dst.Addr())...)
	b = binary.BigEndian.AppendUint16(b, t.Src.Port())
	b = binary.BigEndian.AppendUint16(b, t.Dst.Port())
	return append(b, byte(t.Protocol))
}

func unmapped(a netip.Addr) []byte { return a.Unmap().AsSlice() }

// rowOf reduces the upper half of a hash modulo steering.Rows, which is 1<<16 + 1.
func rowOf(hash uint64) int { return int(uint32(hash>>32) % steering.Rows) }

package netdev

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// NetworkOrder converts an EtherType to network byte order, as a packet socket's protocol argument requires
// (packet(7)).
func NetworkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

// PassICMPv6 lets a raw ICMPv6 socket receive only messages of these types (RFC 3542, section 3.2).
func PassICMPv6(fd int, types ...uint8) error {
	var blocked unix.ICMPv6Filter
	for i := range blocked.Data {
		blocked.Data[i] = ^uint32(0)
	}
	for _, t := range types {
		blocked.Data[t/32] &^= 1 << (t % 32)
	}
	return unix.SetsockoptICMPv6Filter(fd, unix.IPPROTO_ICMPV6, unix.ICMPV6_FILTER, &blocked)
}

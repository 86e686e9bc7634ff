// Package ippacket builds and parses IPv4 and IPv6 packets without options or extension headers.
package ippacket

import (
	"encoding/binary"
	"net/netip"
	"slices"
)

// Flags of a TCP segment.
const (
	SYN = 0x02
	RST = 0x04
	ACK = 0x10
)

// DefaultTTL is the TTL with which Linux sends packets.
const DefaultTTL = 64

// Combined size of the IP and TCP headers without options, for each IP version.
const (
	TCPHeaders4 = 20 + 20
	TCPHeaders6 = 40 + 20
)

// Build returns a packet with the given payload. An IPv4 packet has the flag "don't fragment".
func Build(from, to netip.Addr, protocol, ttl byte, payload []byte) []byte {
	if to.Is6() {
		return slices.Concat([]byte{0x60, 0, 0, 0}, lengthOf(len(payload)), []byte{protocol, ttl}, from.AsSlice(), to.AsSlice(), payload)
	}
	header := slices.Concat([]byte{0x45, 0}, lengthOf(20+len(payload)), []byte{0, 0, 0x40, 0, ttl, protocol, 0, 0},
		from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(header[10:], Checksum(header))
	return append(header, payload...)
}

// Checksum computes the checksum defined in RFC 1071.
func Checksum(b []byte) uint16 {
	var sum uint32
	for i, octet := range b {
		sum += uint32(octet) << (8 * (1 - i%2))
	}
	sum = sum>>16 + sum&0xffff
	return ^uint16(sum + sum>>16)
}

// Split parses an IP packet. If the packet is not plain IP without options, the returned payload is empty.
func Split(packet []byte) (from, to netip.Addr, protocol byte, payload []byte) {
	switch {
	case len(packet) >= 20 && packet[0] == 0x45:
		return netip.AddrFrom4([4]byte(packet[12:])), netip.AddrFrom4([4]byte(packet[16:])), packet[9], packet[20:]
	case len(packet) >= 40 && packet[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(packet[8:])), netip.AddrFrom16([16]byte(packet[24:])), packet[6], packet[40:]
	}
	return from, to, 0, nil
}

func lengthOf(n int) []byte { return binary.BigEndian.AppendUint16(nil, uint16(n)) }

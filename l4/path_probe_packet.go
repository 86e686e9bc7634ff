package l4

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

// pathProbe builds the packets of one probe. A reply repeats its token: as the acknowledgement
// number, or as the identifier and the sequence number of an echo.
type pathProbe struct {
	steering.BackendPath
	probeRoute
	token uint32
	port  uint16 // of the client
	to    netip.AddrPort
}

const (
	tcpSYN, tcpRST = 0x02, 0x04

	// probeTTL lets a backend forward the probe to a container. A backend that lacks the VIP routes
	// it back to a node, where it expires before another backend can reply.
	probeTTL = 2
	outerTTL = 64

	dynamicPorts = 0xc000 // the first one, RFC 6335, section 6
	replyBytes   = 60     // an IPv6 header and a TCP header
)

func newPathProbe(path steering.BackendPath, token uint32) pathProbe {
	p := pathProbe{BackendPath: path, token: token, port: dynamicPorts | uint16(rand.Uint32())}
	p.to = netip.AddrPortFrom(path.VIP.Addr, path.Backend.Port())
	if p.needsListener() {
		p.to = netip.AddrPortFrom(path.VIP.Addr, path.VIP.Port)
	}
	return p
}

// requests returns a SYN. A UDP server need not reply to a datagram, so its host gets a SYN as well,
// and an echo request, in case that its firewall permits only one of them.
func (p pathProbe) requests() [][]byte {
	syn := p.segment(p.token-1, tcpSYN)
	if p.needsListener() {
		return [][]byte{syn}
	}
	protocol, kind := byte(unix.IPPROTO_ICMPV6), byte(128)
	if p.client.Is4() {
		protocol, kind = unix.IPPROTO_ICMP, 8
	}
	return [][]byte{syn, p.packet(protocol, binary.BigEndian.AppendUint32([]byte{kind, 0, 0, 0}, p.token), 2)}
}

func (p pathProbe) reset() []byte { return p.segment(p.token, tcpRST) }

func (p pathProbe) segment(sequence uint32, flags byte) []byte {
	tcp := make([]byte, 20)
	binary.BigEndian.PutUint16(tcp, p.port)
	binary.BigEndian.PutUint16(tcp[2:], p.to.Port())
	binary.BigEndian.PutUint32(tcp[4:], sequence)
	tcp[12], tcp[13], tcp[14] = 5<<4, flags, 0xff // length of the header; flags; window
	return p.packet(unix.IPPROTO_TCP, tcp, 16)
}

// packet sets the checksum at its offset in the payload, and adds the headers that forward_to in
// bpf/service.h would send.
func (p pathProbe) packet(protocol byte, payload []byte, checksumAt int) []byte {
	var pseudo []byte // RFC 9293, section 3.1; the sum is the same for the layout of IPv6
	if protocol != unix.IPPROTO_ICMP {
		pseudo = slices.Concat(p.client.AsSlice(), p.VIP.Addr.AsSlice(), []byte{0, protocol, 0, byte(len(payload))})
	}
	binary.BigEndian.PutUint16(payload[checksumAt:], internetChecksum(append(pseudo, payload...)))
	inner, innerProtocol := ipPacket(p.client, p.VIP.Addr, protocol, probeTTL, payload), byte(unix.IPPROTO_IPV6)
	if p.client.Is4() {
		innerProtocol = unix.IPPROTO_IPIP
	}
	switch p.Forward {
	case "ipip":
		return ipPacket(p.source, p.Backend.Addr(), innerProtocol, outerTTL, inner)
	case "gue":
		headers := []byte{11: 0, 9: innerProtocol} // UDP without a checksum, and GUE
		binary.BigEndian.PutUint16(headers, p.port)
		binary.BigEndian.PutUint16(headers[2:], bpf.TunnelPort)
		binary.BigEndian.PutUint16(headers[4:], uint16(len(headers)+len(inner)))
		return ipPacket(p.source, p.Backend.Addr(), unix.IPPROTO_UDP, outerTTL, append(headers, inner...))
	}
	return inner
}

// ipPacket returns a packet with a payload of less than 236 bytes.
func ipPacket(from, to netip.Addr, protocol, ttl byte, payload []byte) []byte {
	if to.Is6() {
		return slices.Concat([]byte{0x60, 0, 0, 0, 0, byte(len(payload)), protocol, ttl}, from.AsSlice(), to.AsSlice(), payload)
	}
	header := slices.Concat([]byte{0x45, 0, 0, byte(20 + len(payload)), 0, 0, 0x40, 0, ttl, protocol, 0, 0}, from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(header[10:], internetChecksum(header))
	return append(header, payload...)
}

// internetChecksum is that of RFC 1071, for an even number of bytes.
func internetChecksum(b []byte) uint16 {
	var sum uint32
	for pair := range slices.Chunk(b, 2) {
		sum += uint32(binary.BigEndian.Uint16(pair))
	}
	sum = sum>>16 + sum&0xffff
	return ^uint16(sum + sum>>16)
}

// parseProbeReply reads a packet that a reply filter has accepted.
func parseProbeReply(packet []byte) (r probeReply, ok bool) {
	var protocol byte
	switch {
	case len(packet) >= 20+8 && packet[0] == 0x45:
		r.from, protocol, packet = netip.AddrFrom4([4]byte(packet[12:])), packet[9], packet[20:]
	case len(packet) >= 40+8 && packet[0]>>4 == 6:
		r.from, protocol, packet = netip.AddrFrom16([16]byte(packet[8:])), packet[6], packet[40:]
	default:
		return r, false
	}
	if protocol != unix.IPPROTO_TCP {
		r.token = binary.BigEndian.Uint32(packet[4:])
		return r, packet[0] == 0 || packet[0] == 129 // the types of echo replies
	}
	if len(packet) < 20 {
		return r, false
	}
	r.token, r.flags = binary.BigEndian.Uint32(packet[8:]), packet[13]
	return r, true
}

func replyFilter4(mark uint16) []unix.SockFilter { return replyFilter(mark, 9, 20, unix.IPPROTO_ICMP) }

func replyFilter6(mark uint16) []unix.SockFilter {
	return replyFilter(mark, 6, 40, unix.IPPROTO_ICMPV6)
}

// replyFilter returns a classic BPF program for ICMP messages, SYNs and RSTs whose token begins with
// mark. protocolAt and payloadAt are offsets in the IP packet.
func replyFilter(mark uint16, protocolAt, payloadAt, icmp uint32) []unix.SockFilter {
	const (
		loadByte = unix.BPF_LD | unix.BPF_B | unix.BPF_ABS
		loadHalf = unix.BPF_LD | unix.BPF_H | unix.BPF_ABS
		equal    = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		anyBit   = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
		jump     = unix.BPF_JMP | unix.BPF_JA
		accept   = unix.BPF_RET | unix.BPF_K // so many bytes
	)
	return []unix.SockFilter{
		{Code: loadByte, K: protocolAt},
		{Code: equal, K: unix.IPPROTO_TCP, Jf: 4},
		{Code: loadByte, K: payloadAt + 13},
		{Code: anyBit, K: tcpSYN | tcpRST, Jf: 6},
		{Code: loadHalf, K: payloadAt + 8},
		{Code: jump, K: 2},
		{Code: equal, K: icmp, Jf: 3},
		{Code: loadHalf, K: payloadAt + 4},
		{Code: equal, K: uint32(mark), Jf: 1},
		{Code: accept, K: replyBytes},
		{Code: accept, K: 0},
	}
}

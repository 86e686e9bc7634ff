package pathprobe

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
)

// pathProbe builds the packets of one probe. A reply is matched by the token, which comes back as the TCP
// acknowledgement number, or as the identifier and sequence number of an ICMP echo. A UDP reply can only be matched by
// its port.
type pathProbe struct {
	steering.BackendPath
	probeRoute
	token uint32
	port  uint16 // source port
	to    netip.AddrPort
	// padding is the number of bytes that follow the inner IP packet.
	padding int
}

const (
	// probeTTL allows one forwarding step, so that a backend can pass the probe to a container. The TTL must not be
	// higher, because a backend that lacks the VIP routes the probe back to a node. That node would forward the probe
	// to another backend, whose reply would hide the fault. With this TTL, the probe expires at the node.
	probeTTL = 2

	dynamicPorts = 0xc000 // start of the dynamic range (RFC 6335, section 6)
	probePorts   = 1024   // source ports per Prober
	replyBytes   = 1280
)

// portOf returns the source port of a probe. The upper half of the token selects a block of dynamic ports, and the
// lower half a port in that block.
func portOf(token uint32) uint16 {
	return dynamicPorts | uint16(token>>16)&^(probePorts-1) | uint16(token)%probePorts
}

func newPathProbe(path steering.BackendPath, token uint32) pathProbe {
	p := pathProbe{BackendPath: path, token: token, port: portOf(token)}
	p.to = netip.AddrPortFrom(path.VIP.Addr, path.Backend.Port())
	if p.needsListener() {
		p.to = netip.AddrPortFrom(path.VIP.Addr, path.VIP.Port)
	}
	return p
}

// requests returns the packets of the probe. For a TCP port, that is one SYN.
//
// For a UDP port, an empty datagram comes first, and reveals whether the port is closed. An open port need not answer,
// so a SYN and an echo request follow to get a reply from the host. Both are sent because a firewall may allow only one
// of them.
func (p pathProbe) requests() [][]byte {
	syn := p.segment(p.token-1, ippacket.SYN)
	if p.needsListener() {
		return [][]byte{syn}
	}
	protocol, kind := byte(unix.IPPROTO_ICMPV6), byte(128)
	if p.client.Is4() {
		protocol, kind = unix.IPPROTO_ICMP, 8
	}
	echo := p.packet(protocol, binary.BigEndian.AppendUint32([]byte{kind, 0, 0, 0}, p.token), 2)
	if p.sendsDatagram() {
		return [][]byte{p.datagram(nil), syn, echo}
	}
	return [][]byte{syn, echo}
}

func (p pathProbe) datagram(payload []byte) []byte {
	udp := make([]byte, 8, 8+len(payload))
	binary.BigEndian.PutUint16(udp, p.port)
	binary.BigEndian.PutUint16(udp[2:], p.VIP.Port)
	binary.BigEndian.PutUint16(udp[4:], uint16(cap(udp)))
	return p.packet(unix.IPPROTO_UDP, append(udp, payload...), 6)
}

func (p pathProbe) reset() []byte { return p.segment(p.token, ippacket.RST) }

func (p pathProbe) segment(sequence uint32, flags byte) []byte {
	tcp := make([]byte, 20)
	binary.BigEndian.PutUint16(tcp, p.port)
	binary.BigEndian.PutUint16(tcp[2:], p.to.Port())
	binary.BigEndian.PutUint32(tcp[4:], sequence)
	tcp[12], tcp[13], tcp[14] = 5<<4, flags, 0xff // length of the header; flags; window
	return p.packet(unix.IPPROTO_TCP, tcp, 16)
}

// packet turns a TCP, UDP or ICMP message into a packet for the backend. It fills in the message's checksum, at the
// offset checksumAt. Then it adds the same headers as the function forward_to in bpf/service.h.
func (p pathProbe) packet(protocol byte, payload []byte, checksumAt int) []byte {
	// Build the pseudo-header (RFC 9293, section 3.1). IPv6 lays it out differently, but the checksum comes out the
	// same.
	var pseudo []byte
	if protocol != unix.IPPROTO_ICMP {
		pseudo = slices.Concat(p.client.AsSlice(), p.VIP.Addr.AsSlice(), []byte{0, protocol})
		pseudo = binary.BigEndian.AppendUint16(pseudo, uint16(len(payload)))
	}
	// Send a zero checksum as 0xffff, because in UDP zero means "no checksum".
	binary.BigEndian.PutUint16(payload[checksumAt:], cmp.Or(ippacket.Checksum(append(pseudo, payload...)), 0xffff))
	inner, innerProtocol := ippacket.Build(p.client, p.VIP.Addr, protocol, probeTTL, payload), byte(unix.IPPROTO_IPV6)
	if p.client.Is4() {
		innerProtocol = unix.IPPROTO_IPIP
	}
	inner = append(inner, make([]byte, p.padding)...)
	switch p.Forward {
	case "ipip":
		return ippacket.Build(p.source, p.Backend.Addr(), innerProtocol, ippacket.DefaultTTL, inner)
	case "gue":
		headers := []byte{11: 0, 9: innerProtocol} // UDP without a checksum, and GUE
		binary.BigEndian.PutUint16(headers, p.port)
		binary.BigEndian.PutUint16(headers[2:], bpf.TunnelPort)
		binary.BigEndian.PutUint16(headers[4:], uint16(len(headers)+len(inner)))
		return ippacket.Build(p.source, p.Backend.Addr(), unix.IPPROTO_UDP, ippacket.DefaultTTL, append(headers, inner...))
	}
	return inner
}

// parseProbeReply reads a packet that a reply filter has accepted.
func parseProbeReply(packet []byte) (r probeReply, ok bool) {
	from, _, protocol, payload := ippacket.Split(packet)
	r.from, r.protocol = from, protocol
	switch {
	case len(payload) < 8, protocol == unix.IPPROTO_TCP && len(payload) < 20:
		return r, false
	case protocol == unix.IPPROTO_UDP:
		r.server, r.port = binary.BigEndian.Uint16(payload), binary.BigEndian.Uint16(payload[2:])
		end := min(len(payload), int(binary.BigEndian.Uint16(payload[4:]))) // a link may add padding
		r.payload = slices.Clone(payload[8:max(8, end)])
		return r, true
	case protocol == unix.IPPROTO_TCP:
		r.token, r.flags, r.mss = binary.BigEndian.Uint32(payload[8:]), payload[13], mssOf(payload)
	case payload[0] == 0 || payload[0] == 129: // the types of echo replies
		r.token = binary.BigEndian.Uint32(payload[4:])
	default:
		_, r.from, r.protocol, payload = ippacket.Split(payload[8:])
		if r.protocol != unix.IPPROTO_UDP || len(payload) < 4 {
			return r, false
		}
		r.port, r.server, r.refused = binary.BigEndian.Uint16(payload), binary.BigEndian.Uint16(payload[2:]), true
		return r, true
	}
	r.port = portOf(r.token)
	return r, true
}

func replyFilter4(mark uint16) []unix.SockFilter {
	return replyFilter(mark, 9, 20, unix.IPPROTO_ICMP, 3<<8|3)
}

func replyFilter6(mark uint16) []unix.SockFilter {
	return replyFilter(mark, 6, 40, unix.IPPROTO_ICMPV6, 1<<8|4)
}

// replyFilter returns a classic BPF program that accepts only the replies to one Prober's probes.
//
// TCP replies and echo replies carry the probe's token, whose upper 16 bits must equal the mark argument. UDP replies
// and "port unreachable" errors carry no token. For them, the filter checks that the probe's source port is in this
// prober's block of ports (see portOf).
//
// protocolAt and payloadAt are offsets in the IP packet. The last argument holds the ICMP type and code of "port
// unreachable".
func replyFilter(mark uint16, protocolAt, payloadAt, icmp, closed uint32) []unix.SockFilter {
	const (
		loadByte = unix.BPF_LD | unix.BPF_B | unix.BPF_ABS
		loadHalf = unix.BPF_LD | unix.BPF_H | unix.BPF_ABS
		equal    = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		anyBit   = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
		jump     = unix.BPF_JMP | unix.BPF_JA
		and      = unix.BPF_ALU | unix.BPF_AND | unix.BPF_K
		accept   = unix.BPF_RET | unix.BPF_K // K is the number of bytes to keep
	)
	return []unix.SockFilter{
		0:  {Code: loadByte, K: protocolAt},
		1:  {Code: equal, K: unix.IPPROTO_TCP, Jf: 4}, // to 6
		2:  {Code: loadByte, K: payloadAt + 13},
		3:  {Code: anyBit, K: ippacket.SYN | ippacket.RST, Jf: 14}, // to 18
		4:  {Code: loadHalf, K: payloadAt + 8},
		5:  {Code: equal, K: uint32(mark), Jt: 11, Jf: 12}, // to 17 or 18
		6:  {Code: equal, K: unix.IPPROTO_UDP, Jf: 2},      // to 9
		7:  {Code: loadHalf, K: payloadAt + 2},
		8:  {Code: jump, K: 6},            // to 15
		9:  {Code: equal, K: icmp, Jf: 8}, // to 18
		10: {Code: loadHalf, K: payloadAt},
		11: {Code: equal, K: closed, Jt: 2}, // to 14
		12: {Code: loadHalf, K: payloadAt + 4},
		13: {Code: equal, K: uint32(mark), Jt: 3, Jf: 4}, // to 17 or 18
		14: {Code: loadHalf, K: payloadAt + 8 + payloadAt},
		15: {Code: and, K: 0x10000 - probePorts},
		16: {Code: equal, K: uint32(portOf(uint32(mark) << 16)), Jf: 1},
		17: {Code: accept, K: replyBytes},
		18: {Code: accept, K: 0},
	}
}

package l2

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Protocol constants for ARP (RFC 826) and neighbour discovery (RFC 4861).
const (
	arpSize, arpRequest, arpReply = 28, 1, 2
	// A hello is an ARP probe for 0.0.0.0, because a switch may drop an unusual operation. As ARP, it needs no IP
	// address and passes the host's IP firewall. Flags, yields, faults and the length of the name follow, then the name.
	helloSize             = 11
	helloAsks, helloHears = 1, 2

	solicitation, advertisement     = 135, 136
	sourceLinkOption, targetOption  = 1, 2
	solicited, override             = 1 << 30, 1 << 29
	ethernetSize, ip6Size, linkSize = 14, 40, 6
)

var (
	broadcast  = net.HardwareAddr{255, 255, 255, 255, 255, 255}
	noMAC      = make(net.HardwareAddr, linkSize)
	allNodes   = netip.MustParseAddr("ff02::1")
	solicitedN = netip.MustParseAddr("ff02::1:ff00:0")
)

// message is a received ARP or neighbour discovery message about an address.
type message struct {
	vip    netip.Addr
	asks   bool       // the message is a lookup of the address
	sender netip.Addr // who is asking; unspecified for a host that has no address yet
	mac    net.HardwareAddr
	hello  *hello           // if set, the message is about no address
	to     net.HardwareAddr // the recipient of a hello
}

// probe returns a frame that looks up an address without giving a sender address (RFC 5227, section 2.1.1, and RFC
// 4862, section 5.4.2).
func probe(mac net.HardwareAddr, vip netip.Addr) []byte {
	if vip.Is4() {
		return arp(arpRequest, mac, netip.IPv4Unspecified(), broadcast, noMAC, vip)
	}
	group := solicitedNode(vip)
	return neighbourFrame(solicitation, 0, mac, groupMAC(group), netip.IPv6Unspecified(), group, vip, 0)
}

// announcements returns frames that update the caches of all hosts. Both a request and a reply are needed for ARP,
// because some hosts accept only requests and others only replies (RFC 5227, section 3).
func announcements(mac net.HardwareAddr, vip netip.Addr) [][]byte {
	if vip.Is4() {
		return [][]byte{arp(arpRequest, mac, vip, broadcast, noMAC, vip), arp(arpReply, mac, vip, broadcast, mac, vip)}
	}
	return [][]byte{neighbourFrame(advertisement, override, mac, groupMAC(allNodes), vip, allNodes, vip, targetOption)}
}

// reply returns the frame that answers a lookup.
func reply(mac net.HardwareAddr, m message) []byte {
	switch {
	case m.vip.Is4():
		return arp(arpReply, mac, m.vip, m.mac, m.mac, m.sender)
	case m.sender.IsUnspecified():
		return announcements(mac, m.vip)[0]
	}
	return neighbourFrame(advertisement, solicited|override, mac, m.mac, m.vip, m.sender, m.vip, targetOption)
}

func helloFrame(mac net.HardwareAddr, g greeting) []byte {
	var flags byte
	if g.asks {
		flags |= helloAsks
	}
	if g.hears {
		flags |= helloHears
	}
	f := arp(arpRequest, mac, netip.IPv4Unspecified(), g.to, g.to, netip.IPv4Unspecified())
	f = binary.BigEndian.AppendUint64(append(f, flags, g.yields), g.faults)
	return append(append(f, byte(len(g.from))), g.from...)
}

// parseHello reads what follows the ARP message. It returns nil if that is truncated.
func parseHello(b []byte) *hello {
	if len(b) < helloSize || len(b) < helloSize+int(b[helloSize-1]) {
		return nil
	}
	return &hello{
		asks: b[0]&helloAsks != 0, hears: b[0]&helloHears != 0, yields: b[1], faults: binary.BigEndian.Uint64(b[2:]),
		from: string(b[helloSize:][:b[helloSize-1]]),
	}
}

// parseFrame reads an Ethernet frame from a packet socket.
func parseFrame(f []byte) (m message, ok bool) {
	b := f[ethernetSize:]
	if binary.BigEndian.Uint16(f[2*linkSize:]) == unix.ETH_P_ARP {
		return parseARP(b)
	}
	if len(b) < ip6Size {
		return m, false
	}
	return parseNeighbour(b[ip6Size:], netip.AddrFrom16([16]byte(b[8:])))
}

func ethernet(to, from net.HardwareAddr, protocol uint16, size int) []byte {
	f := make([]byte, 0, ethernetSize+size)
	f = append(append(f, to...), from...)
	return binary.BigEndian.AppendUint16(f, protocol)
}

func arp(operation byte, mac net.HardwareAddr, sender netip.Addr, to, target net.HardwareAddr, ip netip.Addr) []byte {
	f := ethernet(to, mac, unix.ETH_P_ARP, arpSize)
	f = append(f, 0, 1, 8, 0, linkSize, 4, 0, operation)
	f = append(append(f, mac...), sender.AsSlice()...)
	return append(append(f, target...), ip.AsSlice()...)
}

// parseARP reads an ARP message without its Ethernet header.
func parseARP(b []byte) (m message, ok bool) {
	if len(b) < arpSize || !bytes.Equal(b[:7], []byte{0, 1, 8, 0, linkSize, 4, 0}) {
		return m, false
	}
	sender, target := netip.AddrFrom4([4]byte(b[14:18])), netip.AddrFrom4([4]byte(b[24:28]))
	m = message{vip: sender, sender: sender, mac: bytes.Clone(b[8:14])}
	if b[7] == arpRequest && sender.IsUnspecified() && target.IsUnspecified() {
		m.hello, m.to = parseHello(b[arpSize:]), bytes.Clone(b[18:24])
		return m, m.hello != nil
	}
	if b[7] == arpRequest && sender != target {
		m.vip, m.asks = target, true
	}
	return m, m.asks || !sender.IsUnspecified()
}

// neighbourFrame builds a neighbour discovery frame whose target is vip. The frame can carry mac in a link-layer
// address option. The last argument is that option's type, or 0 to leave the option out.
func neighbourFrame(kind byte, flags uint32, mac, to net.HardwareAddr, source, destination, vip netip.Addr, option byte) []byte {
	body := binary.BigEndian.AppendUint32([]byte{kind, 0, 0, 0}, flags)
	body = append(body, vip.AsSlice()...)
	if option != 0 {
		body = append(append(body, option, 1), mac...)
	}
	f := ethernet(to, mac, unix.ETH_P_IPV6, ip6Size+len(body))
	f = append(f, 0x60, 0, 0, 0, 0, byte(len(body)), unix.IPPROTO_ICMPV6, 255)
	f = append(append(f, source.AsSlice()...), destination.AsSlice()...)
	binary.BigEndian.PutUint16(body[2:], checksum(f[ethernetSize+8:], body))
	return append(f, body...)
}

// checksum computes the ICMPv6 checksum of body (RFC 8200, section 8.1). The first argument is the packet's source
// address followed by its destination address.
func checksum(addresses, body []byte) uint16 {
	sum := uint32(len(body)) + unix.IPPROTO_ICMPV6
	for _, part := range [][]byte{addresses, body} {
		for i := 0; i+1 < len(part); i += 2 {
			sum += uint32(binary.BigEndian.Uint16(part[i:]))
		}
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// parseNeighbour reads an ICMPv6 message.
func parseNeighbour(b []byte, from netip.Addr) (m message, ok bool) {
	if len(b) < 24 || b[1] != 0 || b[0] != solicitation && b[0] != advertisement {
		return m, false
	}
	m = message{vip: netip.AddrFrom16([16]byte(b[8:24])), asks: b[0] == solicitation, sender: from.WithZone("")}
	wanted := byte(sourceLinkOption)
	if !m.asks {
		wanted = targetOption
	}
	for o := b[24:]; len(o) >= 8 && o[1] > 0 && len(o) >= 8*int(o[1]); o = o[8*int(o[1]):] {
		if o[0] == wanted {
			m.mac = bytes.Clone(o[2:8])
		}
	}
	return m, m.mac != nil || m.asks && from.IsUnspecified()
}

// solicitedNode returns the multicast group for lookups of an address (RFC 4291, section
// 2.7.1).
func solicitedNode(vip netip.Addr) netip.Addr {
	group, address := solicitedN.As16(), vip.As16()
	copy(group[13:], address[13:])
	return netip.AddrFrom16(group)
}

// groupMAC returns the Ethernet address of an IPv6 multicast group (RFC 2464, section 7).
func groupMAC(group netip.Addr) net.HardwareAddr {
	a := group.As16()
	return append(net.HardwareAddr{0x33, 0x33}, a[12:]...)
}

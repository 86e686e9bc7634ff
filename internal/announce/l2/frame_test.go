package l2

import (
	"bytes"
	"net"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
)

var own = net.HardwareAddr{2, 0, 0, 0, 0, 1}

func TestAnnouncementsOfAnIPv4VIP(t *testing.T) {
	for i, operation := range []uint16{layers.ARPRequest, layers.ARPReply} {
		p := gopacket.NewPacket(announcement(own, vip, i == 1), layers.LayerTypeEthernet, gopacket.Default)
		e, a := p.Layer(layers.LayerTypeEthernet).(*layers.Ethernet), p.Layer(layers.LayerTypeARP).(*layers.ARP)
		if !bytes.Equal(e.DstMAC, broadcast) || !bytes.Equal(e.SrcMAC, own) || a.Operation != operation ||
			!bytes.Equal(a.SourceHwAddress, own) || !bytes.Equal(a.SourceProtAddress, vip.AsSlice()) ||
			!bytes.Equal(a.DstProtAddress, vip.AsSlice()) {
			t.Errorf("the announcement is %v", p)
		}
	}
}

func TestMessagesOfNeighbourDiscovery(t *testing.T) {
	six, host := netip.MustParseAddr("2001:db8::10"), netip.MustParseAddr("2001:db8::77")
	target := layers.ICMPv6Options{{Type: layers.ICMPv6OptTargetAddress, Data: own}}
	all := net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}
	for _, c := range []struct {
		name     string
		got      []byte
		to       net.HardwareAddr
		from, at string
		message  gopacket.SerializableLayer
	}{
		{"a probe", probe(own, six), net.HardwareAddr{0x33, 0x33, 0xff, 0, 0, 0x10}, "::", "ff02::1:ff00:10",
			&layers.ICMPv6NeighborSolicitation{TargetAddress: six.AsSlice()}},
		{"an announcement", announcement(own, six, false), all, "2001:db8::10", "ff02::1",
			&layers.ICMPv6NeighborAdvertisement{Flags: 0x20, TargetAddress: six.AsSlice(), Options: target}},
		{"a reply", reply(own, message{vip: six, asks: true, sender: host, mac: peer}), peer, "2001:db8::10", "2001:db8::77",
			&layers.ICMPv6NeighborAdvertisement{Flags: 0x60, TargetAddress: six.AsSlice(), Options: target}},
		{"a reply to duplicate address detection",
			reply(own, message{vip: six, asks: true, sender: netip.IPv6Unspecified()}), all, "2001:db8::10", "ff02::1",
			&layers.ICMPv6NeighborAdvertisement{Flags: 0x20, TargetAddress: six.AsSlice(), Options: target}},
	} {
		kind := uint8(layers.ICMPv6TypeNeighborAdvertisement)
		if c.name == "a probe" {
			kind = layers.ICMPv6TypeNeighborSolicitation
		}
		ip := &layers.IPv6{
			Version: 6, HopLimit: 255, NextHeader: layers.IPProtocolICMPv6, SrcIP: net.ParseIP(c.from), DstIP: net.ParseIP(c.at),
		}
		icmp := &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(kind, 0)}
		icmp.SetNetworkLayerForChecksum(ip)
		b := gopacket.NewSerializeBuffer()
		err := gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true},
			&layers.Ethernet{DstMAC: c.to, SrcMAC: own, EthernetType: layers.EthernetTypeIPv6}, ip, icmp, c.message)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(c.got, b.Bytes()) {
			t.Errorf("%s is\n% x, want\n% x", c.name, c.got, b.Bytes())
		}
	}
}

func TestReceivedMessages(t *testing.T) {
	host, six := netip.MustParseAddr("192.0.2.77"), netip.MustParseAddr("2001:db8::10")
	const ip6Header = ethernetSize + ip6Size
	neighbourLookup := probe(peer, six)
	copy(neighbourLookup[ethernetSize+8:], netip.MustParseAddr("2001:db8::77").AsSlice()) // the source address
	for _, c := range []struct {
		name string
		b    []byte
		want message // without vip: the message is ignored
	}{
		{"a lookup", arp(arpRequest, peer, host, broadcast, noMAC, vip), message{vip: vip, asks: true, sender: host, mac: peer}},
		{"a probe", probe(peer, vip), message{vip: vip, asks: true, sender: netip.IPv4Unspecified(), mac: peer}},
		{"an announcement", announcement(peer, vip, false), message{vip: vip, sender: vip, mac: peer}},
		{"a reply", arp(arpReply, peer, vip, own, own, host), message{vip: vip, sender: vip, mac: peer}},
		{"a truncated message", announcement(peer, vip, false)[:30], message{}},
		{"an IPv6 probe", probe(peer, six), message{vip: six, asks: true, sender: netip.IPv6Unspecified()}},
		{"an IPv6 lookup without its option", neighbourLookup, message{}},
		{"an IPv6 announcement", announcement(peer, six, false), message{vip: six, sender: six, mac: peer}},
		{"an IPv6 announcement without its option", announcement(peer, six, false)[:ip6Header+24], message{}},
		{"an IPv6 announcement with an empty option",
			append(announcement(peer, six, false)[:ip6Header+24], 2, 0, 0, 0, 0, 0, 0, 0), message{}},
	} {
		var got message
		var ok bool
		if c.b[12] == 0x86 {
			got, ok = parseNeighbour(c.b[ip6Header:], netip.AddrFrom16([16]byte(c.b[ethernetSize+8:])))
		} else {
			got, ok = parseARP(c.b[ethernetSize:])
		}
		if ok != c.want.vip.IsValid() ||
			ok && (got.vip != c.want.vip || got.asks != c.want.asks || got.sender != c.want.sender || !bytes.Equal(got.mac, c.want.mac)) {
			t.Errorf("%s: got %+v (%v), want %+v", c.name, got, ok, c.want)
		}
	}
}

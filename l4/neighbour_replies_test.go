package l4

import (
	"bytes"
	"net"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

var (
	asking = net.HardwareAddr{2, 0, 0, 0, 0, 0x20} // as in eth
	here   = net.HardwareAddr{2, 0, 0, 0, 0, 0x33}
)

// arpRequest returns a lookup of an IPv4 address.
func arpRequest(sender, target string) []byte {
	broadcast := &layers.Ethernet{
		DstMAC: net.HardwareAddr{255, 255, 255, 255, 255, 255}, SrcMAC: asking, EthernetType: layers.EthernetTypeARP,
	}
	return frame(broadcast, &layers.ARP{
		AddrType: layers.LinkTypeEthernet, Protocol: v4, HwAddressSize: 6, ProtAddressSize: 4, Operation: layers.ARPRequest,
		SourceHwAddress: asking, SourceProtAddress: net.ParseIP(sender).To4(),
		DstHwAddress: make([]byte, 6), DstProtAddress: net.ParseIP(target).To4(),
	})
}

// solicitation returns a lookup of an IPv6 address.
func solicitation(sender, to, target string, options ...layers.ICMPv6Option) []byte {
	ip := ip6(sender, to, layers.IPProtocolICMPv6)
	ip.HopLimit = 255
	group := &layers.Ethernet{DstMAC: net.HardwareAddr{0x33, 0x33, 0xff, 0, 0, 0x10}, SrcMAC: asking, EthernetType: v6}
	return frame(group, ip, &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(layers.ICMPv6TypeNeighborSolicitation, 0)},
		&layers.ICMPv6NeighborSolicitation{TargetAddress: net.ParseIP(target), Options: options})
}

// newReplyingRig returns a rig that replies for both VIPs, with a running event loop.
func newReplyingRig(t *testing.T) *rig {
	r := newRig(t, edge1).apply(steeringOf(edge1, only(edge1, edge2)))
	replies := map[bpf.Neighbour]bpf.NeighbourReply{}
	for _, vip := range []steering.VIP{vip4, vip6} {
		replies[bpf.Neighbour{VIP: bpf.AddressOf(vip.Addr), Ifindex: 1}] = bpf.NeighbourReply{MAC: [6]byte(here)}
	}
	if err := writeMap(r.NeighbourReplies, replies); err != nil {
		t.Fatal(err)
	}
	r.loopsRan(0)
	return r
}

// loopsRan records that the event loops ran some time before the programs' present time.
func (r *rig) loopsRan(ago uint64) {
	if err := r.LoopHeartbeat.Put(uint32(0), r.now()-ago); err != nil {
		r.t.Fatal(err)
	}
}

// now returns the time that the programs read. It can be behind monotonic on a busy host.
func (r *rig) now() uint64 {
	var c bpf.Clock
	if err := r.Clock.Lookup(uint32(0), &c); err != nil {
		r.t.Fatal(err)
	}
	return c.Now
}

func TestARPRequestsForAVIPAreAnsweredInTheKernel(t *testing.T) {
	t.Parallel()
	r := newReplyingRig(t)
	for _, sender := range []string{"192.0.2.77", "0.0.0.0"} { // a host, and a probe of a host without an address
		verdict, reason, out := r.control(arpRequest(sender, "192.0.2.10"))
		if verdict != tcRedirect || reason != terms.XDPNeighbourReply {
			t.Fatalf("verdict %d for %s", verdict, reason)
		}
		p := gopacket.NewPacket(out, layers.LayerTypeEthernet, gopacket.Default)
		e, a := p.Layer(layers.LayerTypeEthernet).(*layers.Ethernet), p.Layer(layers.LayerTypeARP).(*layers.ARP)
		if !bytes.Equal(e.DstMAC, asking) || !bytes.Equal(e.SrcMAC, here) || a.Operation != layers.ARPReply ||
			!bytes.Equal(a.SourceHwAddress, here) || !net.IP(a.SourceProtAddress).Equal(net.ParseIP("192.0.2.10")) ||
			!bytes.Equal(a.DstHwAddress, asking) || !net.IP(a.DstProtAddress).Equal(net.ParseIP(sender)) {
			t.Errorf("the reply to %s is %v", sender, p)
		}
	}
}

func TestSolicitationsForAVIPAreAnsweredInTheKernel(t *testing.T) {
	t.Parallel()
	r := newReplyingRig(t)
	source := layers.ICMPv6Option{Type: layers.ICMPv6OptSourceAddress, Data: asking}
	nonce := layers.ICMPv6Option{Type: 14, Data: []byte{1, 2, 3, 4, 5, 6}}
	for _, c := range []struct {
		name, sender, to string
		options          []layers.ICMPv6Option
		replyTo          string
		mac              net.HardwareAddr
		flags            uint8
	}{
		{"a host", client6, "ff02::1:ff00:10", []layers.ICMPv6Option{source}, client6, asking, 0x60},
		{"a host that confirms the address", client6, "2001:db8::10", nil, client6, asking, 0x60},
		{"a host with two options", client6, "2001:db8::10", []layers.ICMPv6Option{source, nonce}, client6, asking, 0x60},
		{"duplicate address detection", "::", "ff02::1:ff00:10", []layers.ICMPv6Option{nonce}, "ff02::1",
			net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}, 0x20},
	} {
		verdict, reason, out := r.control(solicitation(c.sender, c.to, "2001:db8::10", c.options...))
		if verdict != tcRedirect || reason != terms.XDPNeighbourReply {
			t.Errorf("%s: verdict %d for %s", c.name, verdict, reason)
			continue
		}
		ip := ip6("2001:db8::10", c.replyTo, layers.IPProtocolICMPv6)
		ip.HopLimit = 255
		want := frame(&layers.Ethernet{DstMAC: c.mac, SrcMAC: here, EthernetType: v6}, ip,
			&layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(layers.ICMPv6TypeNeighborAdvertisement, 0)},
			&layers.ICMPv6NeighborAdvertisement{Flags: c.flags, TargetAddress: net.ParseIP("2001:db8::10"),
				Options: layers.ICMPv6Options{{Type: layers.ICMPv6OptTargetAddress, Data: here}}})
		if !bytes.Equal(out, want) {
			t.Errorf("%s: the reply is\n% x, want\n% x", c.name, out, want)
		}
	}
}

func TestOtherLookupsPassUnchanged(t *testing.T) {
	t.Parallel()
	r := newReplyingRig(t)
	far := solicitation(client6, "ff02::1:ff00:10", "2001:db8::10")
	far[14+7] = 254 // a router has forwarded it
	for name, f := range map[string][]byte{
		"a request for another address":      arpRequest("192.0.2.77", "192.0.2.99"),
		"an announcement of the VIP":         arpRequest("192.0.2.10", "192.0.2.10"),
		"an ARP reply":                       edit(arpRequest("192.0.2.77", "192.0.2.10"), 21, 2),
		"half a request":                     cut(arpRequest("192.0.2.77", "192.0.2.10"), 30),
		"a request to another MAC address":   edit(arpRequest("192.0.2.77", "192.0.2.10"), 0, 2),
		"a solicitation for another address": solicitation(client6, "ff02::1:ff00:11", "2001:db8::11"),
		"a solicitation from another subnet": far,
		"a solicitation for a mapped VIP":    solicitation(client6, "ff02::1:ff00:20a", "::ffff:192.0.2.10"),
	} {
		if verdict, reason, out := r.control(f); verdict != tcNext || !bytes.Equal(out, f) {
			t.Errorf("%s: verdict %d for %s, out\n% x, want\n% x", name, verdict, reason, out, f)
		}
	}
	start := r.now()
	r.loopsRan(1e9)
	if verdict, reason, _ := r.control(arpRequest("192.0.2.77", "192.0.2.10")); verdict != tcRedirect && r.now()-start < 5e8 {
		t.Errorf("an event loop ran 1 s ago: verdict %d for %s", verdict, reason)
	}
	r.loopsRan(16e8) // the next owner has announced the VIP
	for _, f := range [][]byte{arpRequest("192.0.2.77", "192.0.2.10"), solicitation(client6, "ff02::1:ff00:10", "2001:db8::10")} {
		if verdict, reason, _ := r.control(f); verdict != tcNext {
			t.Errorf("no event loop runs: verdict %d for %s", verdict, reason)
		}
	}
}

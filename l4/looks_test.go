package l4

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// IPv6 addresses whose third word equals that of a mapped IPv4 address.
var (
	odd6       = steering.VIP{Addr: netip.MustParseAddr("2001:db8::ffff:a00:1"), Port: 80, Protocol: terms.TCP}
	oddService = steering.VIP{Addr: netip.MustParseAddr("2001:db8::ffff:a00:2"), Port: 8443, Protocol: terms.TCP}
)

const oddBackend = "fd00:1::ffff:a01:1"

func TestAnAddressThatLooksMappedIsOfIPv6(t *testing.T) {
	t.Parallel()
	steer := func(self steering.Member) steering.Steering {
		s := steeringOf(self, only(idle(edge1), edge2))
		s.VIPs = append(s.VIPs, odd6)
		return s
	}
	f := to(odd6, 40000, "S")
	ingress, owner := newRig(t, edge1).apply(steer(edge1)), newRig(t, edge2).apply(steer(edge2))
	verdict, reason, sent := ingress.run(f)
	if verdict != redirect || reason != terms.XDPSent {
		t.Fatalf("to another node: verdict %d for %s", verdict, reason)
	}
	if o := readOuter(t, sent); !bytes.Equal(o.inner, aged(f[14:])) {
		t.Errorf("inside is\n% x, want\n% x", o.inner, aged(f[14:]))
	}
	if verdict, reason, out := owner.run(sent); verdict != pass || reason != terms.XDPReceived ||
		!bytes.Equal(out[14:], aged(f[14:])) || out[12] != 0x86 {
		t.Errorf("the owner: verdict %d for %s, out % x", verdict, reason, out)
	}
	ingress.ways(func(p *bpf.Peer) { p.MTU = 1400 })
	long := frame(eth(v6), ip6(client6, odd6.Addr.String(), layers.IPProtocolTCP), tcp(40000, 80, "A"), data(1400))
	verdict, reason, out := ingress.run(long)
	if verdict != redirect || reason != terms.XDPICMPTooBig {
		t.Fatalf("too long: verdict %d for %s", verdict, reason)
	}
	checkTooBig(t, "too long", long, out, 14, 1400-48)
}

func TestAServiceWithAddressesThatLookMapped(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	node, agent := newRig(t, edge1), newAgentRig(t)
	trusted := services()
	trusted.Sources = []steering.SteeredSource{{Prefix: netip.PrefixFrom(src6, 64), Trusted: true},
		{Prefix: netip.PrefixFrom(src4, 24), Trusted: true}}
	trusted.VIPs = []steering.VIP{{Addr: oddService.Addr, Protocol: terms.TCP}, {Addr: web4.Addr, Protocol: terms.TCP}}
	agent.apply(trusted)
	for _, forward := range []string{"ipip", "gue"} {
		for _, vip := range []steering.VIP{oddService, web4} {
			for _, b := range []string{oddBackend, b1} {
				f := to(vip, 40000, "S")
				_, reason, sent := node.serve(service(vip, forward, b)).run(f)
				if reason != terms.XDPServed {
					t.Fatalf("%s by %s to %s: %s", vip, forward, b, reason)
				}
				if at, inner := unwrap(t, forward, sent); at.String() != b || !bytes.Equal(inner, aged(f[14:])) {
					t.Errorf("%s by %s to %s: to %s\n% x, want\n% x", vip, forward, b, at, inner, aged(f[14:]))
				}
				if verdict, out := agent.filter(agent.AcceptPacket, sent); verdict != tcNext ||
					!bytes.Equal(out[12:], append(bytes.Clone(f[12:14]), aged(f[14:])...)) {
					t.Errorf("%s by %s to %s: the agent: verdict %d:\n% x", vip, forward, b, verdict, out)
				}
			}
		}
	}
}

// The kernel never treats an IPv6 packet as one to an IPv4 address, and neither do the
// programs.
func TestMappedAddressesOnTheWireMatchNoVIP(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).apply(steeringOf(edge1, only(edge2)))
	for sentence, f := range map[string][]byte{
		"the VIP":   frame(eth(v6), ip6(client6, "2001:db8::10", layers.IPProtocolTCP), tcp(40000, 80, "S"), data(10)),
		"this node": frame(eth(v6), ip6(client6, "2001:db8::10", layers.IPProtocolUDP), udp(1, bpf.TunnelPort), data(60)),
		"of something": frame(eth(v6), ip6(client6, "2001:db8::10", layers.IPProtocolICMPv6),
			&layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(2, 0)}, data(60)),
	} {
		a := netip.MustParseAddr("::ffff:192.0.2.10").As16()
		if sentence != "the VIP" {
			a = edge1.Address.As16()
		}
		copy(f[14+24:], a[:])
		if verdict, reason, out := r.run(f); verdict != pass || reason != terms.XDPNotVIP || !bytes.Equal(out, f) {
			t.Errorf("%s: verdict %d for %s, want pass, unchanged", sentence, verdict, reason)
		}
	}
}

// The last bytes of a node's IPv6 address may equal an IPv4 address.
func TestTunnelsOfTheOtherIPVersionAreDropped(t *testing.T) {
	t.Parallel()
	self := six1
	self.Address = netip.MustParseAddr("fd00::10.0.0.1")
	r := newRig(t, self).apply(steeringOf(self, only(six2)))
	f := frame(eth(v4), ip4("10.0.0.2", "10.0.0.1", layers.IPProtocolUDP), udp(1, bpf.TunnelPort), data(60))
	if verdict, reason, out := r.run(f); verdict != pass || reason != terms.XDPNotVIP || !bytes.Equal(out, f) {
		t.Errorf("verdict %d for %s, want pass, unchanged", verdict, reason)
	}
}

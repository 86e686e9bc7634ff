package l4

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// split divides the IP packet of a frame into fragments with size bytes of payload each.
func split(f []byte, size int, id uint32) (parts [][]byte) {
	p := gopacket.NewPacket(f, layers.LayerTypeEthernet, gopacket.Default)
	if ip, ok := p.NetworkLayer().(*layers.IPv4); ok {
		for at := 0; at < len(ip.Payload); at += size {
			part := *ip
			part.Id, part.FragOffset = uint16(id), uint16(at/8)
			end := min(at+size, len(ip.Payload))
			if end < len(ip.Payload) {
				part.Flags = layers.IPv4MoreFragments
			}
			parts = append(parts, frame(eth(v4), &part, gopacket.Payload(ip.Payload[at:end])))
		}
		return parts
	}
	ip := p.NetworkLayer().(*layers.IPv6)
	for at := 0; at < len(ip.Payload); at += size {
		end, word := min(at+size, len(ip.Payload)), uint16(at)
		if end < len(ip.Payload) {
			word |= 1
		}
		header := []byte{byte(ip.NextHeader), 0, byte(word >> 8), byte(word), byte(id >> 24), byte(id >> 16), byte(id >> 8), byte(id)}
		part := *ip
		part.NextHeader = layers.IPProtocolIPv6Fragment
		parts = append(parts, frame(eth(v6), &part, gopacket.Payload(append(header, ip.Payload[at:end]...))))
	}
	return parts
}

func long4(vip steering.VIP, port int, flags string) []byte {
	return frame(eth(v4), ip4(client4, vip.Addr.String(), layers.IPProtocolTCP), tcp(port, int(vip.Port), flags), data(100))
}

func long6(vip steering.VIP, port int, flags string) []byte {
	return frame(eth(v6), ip6(client6, vip.Addr.String(), layers.IPProtocolTCP), tcp(port, int(vip.Port), flags), data(100))
}

// taking gives all VIPs `fragments: hash`.
func taking(s steering.Steering) steering.Steering {
	for _, v := range s.VIPs {
		s.Fragments = append(s.Fragments, v.Addr)
	}
	return s
}

var places = [...]string{"the first", "one in the middle", "the last"}

func TestFragmentsFollowThePortsOfTheFirstOne(t *testing.T) {
	t.Parallel()
	s := steeringOf(edge1, only(edge2, edge3))
	s.Services = []steering.SteeredService{service(log4, "ipip", b1, b2), service(log6, "gue", b1, b2), service(web4, "ipip", b1, b2)}
	r := newRig(t, edge1).apply(s).reachAll(func(*bpf.Backend) {})
	for sentence, packet := range map[string]func(port int) []byte{
		"a listener":           func(port int) []byte { return long4(vip4, port, "A") },
		"a listener with IPv6": func(port int) []byte { return long6(vip6, port, "A") },
		"a TCP service":        func(port int) []byte { return long4(web4, port, "A") },
		"a UDP service":        func(port int) []byte { return datagram4(log4, port, 112, 0) },
		"a UDP service with IPv6": func(port int) []byte {
			return frame(eth(v6), ip6(client6, log6.Addr.String(), layers.IPProtocolUDP), udp(port, int(log6.Port)), data(112))
		},
	} {
		receivers := map[string]bool{}
		for port := 3000; port < 3016; port++ {
			_, _, whole := r.run(packet(port))
			receivers[string(whole[30:34])] = true
			for i, part := range split(packet(port), 40, uint32(port)) {
				if verdict, reason, out := r.run(part); verdict != redirect || !bytes.Equal(out[30:34], whole[30:34]) {
					t.Fatalf("%s, %s: verdict %d for %s, to %v instead of %v", sentence, places[i], verdict, reason, out[30:34], whole[30:34])
				}
			}
		}
		if len(receivers) != 2 {
			t.Errorf("%s: the flows of a client have %d receivers", sentence, len(receivers))
		}
	}
}

func datagram4(vip steering.VIP, port, size int, flags layers.IPv4Flag) []byte {
	ip := ip4(client4, vip.Addr.String(), layers.IPProtocolUDP)
	ip.Flags = flags
	return frame(eth(v4), ip, udp(port, int(vip.Port)), data(size))
}

func TestFragmentsWithoutTheirFirstOneAreAProblemForAWhile(t *testing.T) {
	t.Parallel()
	s := service(log4, "ipip", b1)
	r := newRig(t, edge1).serve(s)
	d := &Datapath{kernel: r.kernel, steering: services(s)}
	for id := range uint32(minOrphans) {
		if problems := d.fragmentLosses(); problems != nil {
			t.Fatalf("after %d fragments: %q", id, problems)
		}
		if verdict, reason, _ := r.run(split(datagram4(log4, 9, 112, 0), 40, 50000+id)[1]); verdict != drop || reason != terms.XDPFragmentOrphan {
			t.Fatalf("verdict %d for %s", verdict, reason)
		}
	}
	if d.fragmentLosses() == nil {
		t.Error("the loss is no problem")
	}
	if o := d.upkeep.orphans; o.areFrequent(o.count+1, o.grewAt.Add(orphanMemory+1)) {
		t.Error("one fragment after a pause is a problem")
	}
}

// The kernel's test run leaves the last piece in the frame, so the first one is seen only by the tests with namespaces.
func TestADatagramThatExceedsATunnelIsSplitUnlessItsSenderForbidsThat(t *testing.T) {
	t.Parallel()
	for _, forward := range []string{"gue", "ipip"} {
		for _, backend := range []string{b1, s1} {
			r := newRig(t, edge1).serve(service(log4, forward, backend)).reachAll(func(b *bpf.Backend) { b.MTU, b.Ifindex = 1500, 1 })
			if _, reason, _ := r.run(datagram4(log4, 9, 1472, layers.IPv4DontFragment)); reason != terms.XDPICMPTooBig {
				t.Errorf("%s to %s, with DF: %s", forward, backend, reason)
			}
			for _, sent := range [][]byte{datagram4(log4, 9, 1472, 0), split(datagram4(log4, 9, 6000, 0), 2960, 7)[0]} {
				_, reason, marked := r.run(sent)
				verdict, _, out := r.control(marked)
				if reason != terms.XDPUnresolved || verdict != tcRedirect || len(out) > 14+1500 {
					t.Fatalf("%s to %s: %s, then verdict %d with %d bytes", forward, backend, reason, verdict, len(out))
				}
				_, last := unwrap(t, forward, out)
				ip := gopacket.NewPacket(last, layers.LayerTypeIPv4, gopacket.Default).NetworkLayer().(*layers.IPv4)
				if headerSum(last[:20]) != 0 || last[6]&0x20 != sent[14+6]&0x20 || !bytes.Equal(ip.Payload, sent[34+8*int(ip.FragOffset):]) {
					t.Errorf("%s to %s: the last piece is % x", forward, backend, last)
				}
			}
		}
	}
}

func TestFragmentsAreDroppedIfTheVIPSaysSo(t *testing.T) {
	t.Parallel()
	s := steeringOf(edge1, only(edge2))
	s.DropFragments = []netip.Addr{vip4.Addr, vip6.Addr}
	r := newRig(t, edge1).apply(s)
	datagram := frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(9, 53), data(112))
	for sentence, f := range map[string][]byte{"IPv4": long4(vip4, 40000, "A"), "IPv6": long6(vip6, 40000, "A"), "a datagram": datagram} {
		for i, part := range split(f, 40, 7)[:3] {
			if verdict, reason, _ := r.run(part); verdict != drop || reason != terms.XDPFragment {
				t.Errorf("%s, %s: verdict %d for %s", sentence, places[i], verdict, reason)
			}
		}
	}
}

func TestAllFragmentsOfAPacketComeToOneOwner(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).apply(taking(steeringOf(edge1, only(edge1, edge2, edge3))))
	owned := map[netip.Addr]int{}
	for port := range 60 {
		for _, c := range []struct {
			sentence string
			whole    []byte
			tuple    steering.Tuple
		}{
			{"IPv4", long4(vip4, 2000+port, "A"), tuple(terms.TCP, client4, 0, "192.0.2.10", 0)},
			{"IPv6", long6(vip6, 2000+port, "A"), tuple(terms.TCP, client6, 0, "2001:db8::10", 0)},
			{"a datagram", frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(2000+port, 53), data(112)),
				tuple(terms.UDP, client4, 0, "192.0.2.10", 0)},
		} {
			to := func(f []byte) netip.Addr {
				verdict, reason, out := r.run(f)
				switch {
				case verdict == pass && reason == terms.XDPLocal:
					return edge1.Address
				case verdict == redirect && reason == terms.XDPSent:
					return readOuter(t, out).to
				}
				t.Errorf("%s: verdict %d for %s", c.sentence, verdict, reason)
				return netip.Addr{}
			}
			// The addresses alone select the row, in Go and in C.
			row := rowOf(flowHash(seed, c.tuple))
			want := r.planner.last.members[r.planner.last.chains[row][0]].Address
			if got := to(c.whole); got != want {
				t.Errorf("%s from port %d goes to %s, its addresses' row is %s's", c.sentence, 2000+port, got, want)
			}
			for i, part := range split(c.whole, 40, uint32(port))[:3] {
				if got := to(part); got != want {
					t.Errorf("%s from port %d, fragment %d goes to %s, not to %s", c.sentence, 2000+port, i, got, want)
				}
			}
			owned[want]++
		}
	}
	// The rows of another address still depend on ports.
	s := steeringOf(edge1, only(edge1, edge2, edge3))
	s.Fragments = []netip.Addr{vip6.Addr}
	r.apply(s)
	seen := map[lb.Reason]bool{}
	for port := range 60 {
		_, reason, _ := r.run(long4(vip4, 2000+port, "A"))
		seen[reason] = true
	}
	if !seen[terms.XDPLocal] || !seen[terms.XDPSent] {
		t.Errorf("without the policy 60 ports have one owner: %v", seen)
	}
}

func TestFragmentsFollowTheFirstOneThroughSeveralOwners(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := taking(steeringOf(edge1, idleBut(edge1), idleBut(edge2)))
	r := newRig(t, edge1).apply(s).settled()
	known := established(t)
	p := gopacket.NewPacket(known, layers.LayerTypeEthernet, gopacket.Default)
	segment := *p.TransportLayer().(*layers.TCP)
	known = frame(eth(v4), ip4("127.0.0.1", "127.0.0.1", layers.IPProtocolTCP), &segment, data(100))
	unknown := long4(vip4, 40000, "A")
	for _, c := range []struct {
		sentence string
		frame    []byte
		order    []int
		want     []lb.Reason
	}{
		{"the connection is here", known, []int{0, 1, 2}, []lb.Reason{terms.XDPFound, terms.XDPFound, terms.XDPFound}},
		{"it is not, the owner before is asked", unknown, []int{0, 1, 2}, []lb.Reason{terms.XDPForwarded, terms.XDPForwarded, terms.XDPForwarded}},
		{"the last fragment comes before the first", known, []int{2, 0, 1}, []lb.Reason{terms.XDPForwarded, terms.XDPFound, terms.XDPFound}},
	} {
		parts := split(c.frame, 40, uint32(len(c.sentence)))
		for i, n := range c.order {
			if _, reason, _ := r.run(parts[n]); reason != c.want[i] {
				t.Errorf("%s, %s: %s, want %s", c.sentence, places[n], reason, c.want[i])
			}
		}
	}
	// The same on a hop, from a peer.
	at := newRig(t, edge2).apply(taking(steeringOf(edge2, idleBut(edge1))))
	for i, part := range split(unknown, 40, 99)[:3] {
		verdict, reason, out := at.run(at.agreeing(tunnelled(part, 0x20, edge3)))
		if verdict != redirect || reason != terms.XDPForwarded || readOuter(t, out).to != edge3.Address {
			t.Errorf("at a hop, %s: verdict %d for %s", places[i], verdict, reason)
		}
		if verdict, reason, out := at.run(at.agreeing(tunnelled(part, 0x10))); verdict != pass ||
			reason != terms.XDPReceived || string(out[14:]) != string(part[14:]) {
			t.Errorf("at the one owner, %s: verdict %d for %s", places[i], verdict, reason)
		}
	}
}

func TestFragmentsWithoutAVIPOrServiceAreDropped(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).apply(taking(steeringOf(edge1, only(edge2))))
	syn, second := split(long4(vip4, 40000, "S"), 40, 7)[0], split(long4(vip4, 40000, "A"), 8, 7)
	ping := frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolICMPv4),
		&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(8, 0)}, data(112))
	for _, c := range []struct {
		sentence string
		frame    []byte
		verdict  uint32
		reason   lb.Reason
	}{
		{"a SYN in fragments", syn, drop, terms.XDPFragment},
		{"a first fragment without the whole TCP header", second[0], drop, terms.XDPShort},
		{"a fragment that replaces the flags", second[1], drop, terms.XDPFragment},
		{"flags that no segment carries", split(long4(vip4, 40000, "SF"), 40, 7)[0], drop, terms.XDPBadFlags},
		{"a long ping is answered where it arrives", split(ping, 40, 7)[0], pass, terms.XDPICMP},
		{"and the rest of it", split(ping, 40, 7)[1], pass, terms.XDPICMP},
		{"an IPv6 fragment with half a header", cut(split(long6(vip6, 1, "A"), 40, 7)[0], 14+40+7), drop, terms.XDPShort},
	} {
		if verdict, reason, _ := r.run(c.frame); verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
		}
	}
}

func TestFragmentsToAServiceGoToOneBackend(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		sentence string
		vip      steering.VIP
		whole    func(port int) []byte
	}{
		{"TCP", web4, func(port int) []byte { return long4(web4, port, "A") }},
		{"TCP over IPv6", web6, func(port int) []byte { return long6(web6, port, "A") }},
		{"UDP", log4, func(port int) []byte {
			return frame(eth(v4), ip4(client4, log4.Addr.String(), layers.IPProtocolUDP), udp(port, int(log4.Port)), data(112))
		}},
	} {
		s := steeringOf(edge1, only(edge2))
		s.VIPs = nil
		s.Services = []steering.SteeredService{service(c.vip, "ipip", b1, b2, b3)}
		s.Fragments = []netip.Addr{c.vip.Addr}
		r := newRig(t, edge1).apply(s).reachAll(func(*bpf.Backend) {})
		to := map[string]bool{}
		for port := range 20 {
			for _, f := range append(split(c.whole(3000+port), 40, uint32(port)), c.whole(3000+port)) {
				verdict, reason, out := r.run(f)
				if verdict != redirect || reason != terms.XDPServed {
					t.Fatalf("%s: verdict %d for %s", c.sentence, verdict, reason)
				}
				to[string(out[30:34])] = true
			}
		}
		if len(to) != 1 {
			t.Errorf("%s: fragments of one client's packets went to %d backends", c.sentence, len(to))
		}
	}
}

// The later fragments of both ports begin at the ring of one of them.
func TestFragmentsFollowTheFirstOneIfTwoPortsHaveOtherBackends(t *testing.T) {
	t.Parallel()
	for _, first := range []steering.VIP{log4, log6} {
		second := first
		second.Port++
		s := steeringOf(edge1)
		s.VIPs, s.Fragments = nil, []netip.Addr{first.Addr}
		s.Services = []steering.SteeredService{service(first, "ipip", b1), service(second, "ipip", b2)}
		r := newRig(t, edge1).apply(s).reachAll(func(*bpf.Backend) {})
		for port, want := range map[uint16]string{first.Port: b1, second.Port: b2} {
			whole := frame(eth(v4), ip4(client4, log4.Addr.String(), layers.IPProtocolUDP), udp(3000, int(port)), data(112))
			if first.Addr.Is6() {
				whole = frame(eth(v6), ip6(client6, log6.Addr.String(), layers.IPProtocolUDP), udp(3000, int(port)), data(112))
			}
			for i, f := range split(whole, 40, uint32(port)) {
				_, _, out := r.run(f)
				if got, _ := unwrap(t, "ipip", out); got.String() != want {
					t.Errorf("%s, port %d: %s went to %s", first.Addr, port, places[i], got)
				}
			}
		}
	}
}

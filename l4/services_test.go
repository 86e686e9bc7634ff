package l4

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/siphash"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The services use other ports of the VIPs that workers serve.
var (
	web4 = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 8443, Protocol: terms.TCP}
	web6 = steering.VIP{Addr: netip.MustParseAddr("2001:db8::10"), Port: 8443, Protocol: terms.TCP}
	log4 = steering.VIP{Addr: netip.MustParseAddr("192.0.2.20"), Port: 514, Protocol: terms.UDP}
	log6 = steering.VIP{Addr: netip.MustParseAddr("2001:db8::20"), Port: 514, Protocol: terms.UDP}
	src4 = netip.MustParseAddr("10.0.0.1")
	src6 = netip.MustParseAddr("fd00::1")
)

const (
	b1, b2, b3 = "10.1.0.1", "10.1.0.2", "10.1.0.3"
	s1, s2     = "fd00:1::1", "fd00:1::2"
)

func service(vip steering.VIP, forward string, backends ...string) steering.SteeredService {
	s := steering.SteeredService{Name: "s", VIP: vip, Forward: forward, IdleTimeout: time.Minute, AffinityTimeout: time.Hour}
	for _, b := range backends {
		s.Backends = append(s.Backends, steering.SteeredBackend{
			ID: terms.BackendID{Pool: "p", Address: b}, Address: netip.MustParseAddr(b), Weight: 1, TakesNew: true, KeepsFlows: true,
		})
	}
	return s
}

func services(all ...steering.SteeredService) steering.Steering {
	s := steeringOf(edge1)
	s.Services = all
	return s
}

// reachAll gives each backend an edited next hop, and an agent that answers.
func (r *rig) reachAll(edit func(*bpf.Backend)) *rig {
	for n := range r.have.backends {
		b := r.loadBackend(n)
		b.Flags &= plannedBackendFlags
		b.ValidUntil, b.Ifindex, b.MTU, b.MACs, b.Source = monotonic()+1e12, fabric, 1600, macs, bpf.AddressOf(src4)
		if b.Address.Addr().Is6() {
			b.Source = bpf.AddressOf(src6)
		}
		edit(&b)
		r.storeBackend(n, b)
	}
	if err := r.writeSearches(r.have); err != nil {
		r.t.Fatal(err)
	}
	return r
}

func (r *rig) serve(all ...steering.SteeredService) *rig {
	r.t.Helper()
	return r.apply(services(all...)).reachAll(func(*bpf.Backend) {})
}

func to(vip steering.VIP, sport int, flags string) []byte {
	src, l3, ip := client4, eth(v4), layers.IPProtocolTCP
	if vip.Protocol == terms.UDP {
		ip = layers.IPProtocolUDP
	}
	if vip.Addr.Is6() {
		l3, src = eth(v6), client6
		if vip.Protocol == terms.UDP {
			return frame(l3, ip6(src, vip.Addr.String(), ip), udp(sport, int(vip.Port)), data(30))
		}
		return frame(l3, ip6(src, vip.Addr.String(), ip), tcp(sport, int(vip.Port), flags), data(30))
	}
	if vip.Protocol == terms.UDP {
		return frame(l3, ip4(src, vip.Addr.String(), ip), udp(sport, int(vip.Port)), data(30))
	}
	return frame(l3, ip4(src, vip.Addr.String(), ip), tcp(sport, int(vip.Port), flags), data(30))
}

// unwrap verifies every byte of the encapsulation, and returns the backend and the inner
// packet.
func unwrap(t *testing.T, forward string, f []byte) (to netip.Addr, inner []byte) {
	t.Helper()
	if !bytes.Equal(f[:12], macs2()) {
		t.Errorf("frame addresses % x", f[:12])
	}
	protocol := byte(0)
	if f[12] == 0x08 {
		ip := f[14:34]
		length := int(ip[2])<<8 | int(ip[3])
		if headerSum(ip) != 0 || ip[0] != 0x45 || ip[8] != 64 || ip[6] != 0x40 || length > len(f)-14 {
			t.Errorf("outer IPv4 header % x", ip)
		}
		from, _ := netip.AddrFromSlice(ip[12:16])
		to, _ = netip.AddrFromSlice(ip[16:20])
		if from != src4 {
			t.Errorf("from %s", from)
		}
		protocol, inner = ip[9], f[34:14+length]
	} else {
		ip := f[14:54]
		length := int(ip[4])<<8 | int(ip[5])
		if f[12] != 0x86 || ip[0] != 0x60 || ip[7] != 64 || length > len(f)-54 {
			t.Errorf("outer IPv6 header % x", ip)
		}
		from, _ := netip.AddrFromSlice(ip[8:24])
		to, _ = netip.AddrFromSlice(ip[24:40])
		if from != src6 {
			t.Errorf("from %s", from)
		}
		protocol, inner = ip[6], f[54:54+length]
	}
	if forward == "gue" {
		u := inner[:8]
		if protocol != 17 || u[0] < 0xc0 || int(u[2])<<8|int(u[3]) != bpf.TunnelPort ||
			int(u[4])<<8|int(u[5]) != len(inner) || u[6]|u[7] != 0 {
			t.Errorf("protocol %d, outer UDP header % x of %d bytes", protocol, u, len(inner))
		}
		g := inner[8:12]
		if g[0]|g[2]|g[3] != 0 {
			t.Errorf("GUE header % x", g)
		}
		protocol, inner = g[1], inner[12:]
	}
	if want := map[byte]byte{4: 4, 6: 41}[inner[0]>>4]; protocol != want {
		t.Errorf("the packet inside is announced as %d, want %d", protocol, want)
	}
	return to, inner
}

func TestAServiceSendsToItsBackend(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	for _, forward := range []string{"ipip", "gue", "l2"} {
		for _, vip := range []steering.VIP{web4, web6, log4, log6} {
			for _, b := range []string{b1, s1} {
				name := fmt.Sprintf("%s %s to %s", vip, forward, b)
				r.serve(service(vip, forward, b))
				f := to(vip, 40000, "S")
				verdict, reason, out := r.run(f)
				if verdict != redirect || reason != terms.XDPServed {
					t.Errorf("%s: verdict %d for %s", name, verdict, reason)
					continue
				}
				if forward == "l2" {
					if !bytes.Equal(out[:12], macs2()) || !bytes.Equal(out[12:], append(bytes.Clone(f[12:14]), aged(f[14:])...)) {
						t.Errorf("%s: sent % x", name, out)
					}
					continue
				}
				at, inner := unwrap(t, forward, out)
				if at.String() != b || !bytes.Equal(inner, aged(f[14:])) {
					t.Errorf("%s: sent to %s:\n% x, want\n% x", name, at, inner, aged(f[14:]))
				}
			}
		}
	}
}

func TestAServiceTakesTagsAway(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	for _, forward := range []string{"ipip", "gue", "l2"} {
		r.serve(service(web4, forward, b1))
		plain := to(web4, 40000, "S")
		tagged := frame(eth(layers.EthernetTypeQinQ), vlan(5, layers.EthernetTypeDot1Q), vlan(6, v4), data(0))
		tagged = append(tagged[:22], plain[14:]...)
		_, _, want := r.run(plain)
		verdict, reason, out := r.run(tagged)
		if verdict != redirect || reason != terms.XDPServed || !bytes.Equal(out, want) {
			t.Errorf("%s: verdict %d for %s:\n% x, want\n% x", forward, verdict, reason, out, want)
		}
	}
}

// backendOf runs a frame, and returns the backend that gets it.
func (r *rig) backendOf(f []byte) string {
	r.t.Helper()
	verdict, reason, out := r.run(f)
	if verdict != redirect || reason != terms.XDPServed {
		r.t.Fatalf("verdict %d for %s", verdict, reason)
	}
	at, _ := netip.AddrFromSlice(out[30:34])
	return at.String()
}

func TestTheRingIsTheSameInGoAndC(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	for _, byClient := range []bool{false, true} {
		s := service(web4, "ipip", b1, b2, b3)
		s.ByClient = byClient
		r.serve(s)
		places := ring(backendShares(s))
		seen := map[string]int{}
		for port := range 300 {
			got := r.backendOf(to(web4, 1000+port, "A"))
			hash := flowHash(seed, tuple(terms.TCP, client4, uint16(1000+port), "192.0.2.10", 8443))
			if byClient {
				hash = clientHash(seed, netip.MustParseAddr(client4))
			}
			if want := s.Backends[places[rowOf(hash)]].Address.String(); got != want {
				t.Fatalf("by client %v, port %d: sent to %s, in Go it is %s", byClient, 1000+port, got, want)
			}
			seen[got]++
		}
		if byClient && len(seen) != 1 || !byClient && len(seen) != 3 {
			t.Errorf("by client %v: %v", byClient, seen)
		}
	}
}

// age lets time pass for the flow table.
func (r *rig) age(d time.Duration) {
	w, err := mapWords(r.Flows)
	if err != nil {
		r.t.Fatal(err)
	}
	defer w.unmap()
	for i, entry := range w.word {
		if entry != 0 {
			const usedAt, timeBits = 15, 0xffffff
			w.word[i] = entry&^(timeBits<<usedAt) | (entry>>usedAt-uint64(d/bpf.FlowTick))&timeBits<<usedAt
		}
	}
}

func TestAUDPSessionKeepsItsBackendUntilItIsIdle(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).serve(service(log4, "ipip", b1))
	want := func(when string, firstPort int, backend string) {
		t.Helper()
		for port := range 20 {
			if at := r.backendOf(to(log4, firstPort+port, "")); at != backend {
				t.Fatalf("%s: a datagram went to %s, want %s", when, at, backend)
			}
		}
	}
	want("at first", 1000, b1)
	want("at first", 2000, b1)
	drained := service(log4, "ipip", b1, b2)
	drained.Backends[0].TakesNew = false
	r.serve(drained)
	want("a new session", 3000, b2)
	for range 3 {
		r.age(50 * time.Second)
		want("an active session", 1000, b1)
	}
	want("an idle session", 2000, b2)
	drained.Backends[0].KeepsFlows = false
	r.serve(drained)
	want("after the drain", 1000, b2)
}

func TestAFloodOfDatagramsEvictsNoSession(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).serve(service(log4, "ipip", b1))
	r.backendOf(to(log4, 1000, ""))
	r.backendOf(to(log4, 1000, ""))
	drained := service(log4, "ipip", b1, b2)
	drained.Backends[0].TakesNew = false
	r.serve(drained).age(30 * time.Second)
	bucket := flowHash(seed, tuple(terms.UDP, client4, 1000, log4.Addr.String(), log4.Port)) % bpf.FlowBuckets
	flood := steering.Tuple{Protocol: terms.UDP, Dst: netip.AddrPortFrom(log4.Addr, log4.Port)}
	for n, sent := 0, 0; sent < 2*bpf.FlowWays; n++ {
		flood.Src = netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, byte(n >> 24), byte(n >> 16)}), uint16(n))
		if flowHash(seed, flood)%bpf.FlowBuckets == bucket {
			r.backendOf(frame(eth(v4), ip4(flood.Src.Addr().String(), log4.Addr.String(), layers.IPProtocolUDP),
				udp(int(flood.Src.Port()), 514), data(30)))
			sent++
		}
	}
	if at := r.backendOf(to(log4, 1000, "")); at != b1 {
		t.Errorf("the session moved to %s", at)
	}
}

func TestAClientWithAffinityKeepsItsHost(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	ports := []steering.VIP{web4, {Addr: web4.Addr, Port: 8080, Protocol: terms.TCP}}
	serve := func(drained int, backends ...string) {
		var all []steering.SteeredService
		for _, vip := range ports {
			s := service(vip, "ipip", backends...)
			s.ByClient = true
			if drained >= 0 {
				s.Backends[drained].TakesNew = false
			}
			all = append(all, s)
		}
		r.serve(all...)
	}
	hosts := func(vip steering.VIP) (all []string) {
		for client := range 30 {
			from := fmt.Sprint("198.51.100.", client)
			all = append(all, r.backendOf(frame(eth(v4), ip4(from, vip.Addr.String(), layers.IPProtocolTCP), tcp(1, int(vip.Port), "S"))))
		}
		return all
	}
	serve(-1, b1, b2)
	before := hosts(ports[0])
	serve(-1, b1, b2, b3)
	for _, vip := range slices.Backward(ports) {
		if now := hosts(vip); !slices.Equal(now, before) {
			t.Errorf("with a third backend, port %d has %v, want %v", vip.Port, now, before)
		}
	}
	r.age(2 * time.Hour)
	if now := hosts(ports[0]); !slices.Contains(now, b3) {
		t.Errorf("after the timeout, no client has the third backend: %v", now)
	}
	serve(0, b1, b2, b3)
	if now := hosts(ports[0]); slices.Contains(now, b1) || !slices.Equal(now, hosts(ports[1])) {
		t.Errorf("after a drain of %s: %v and %v", b1, now, hosts(ports[1]))
	}
	serve(1, b1, b2, b3)
	moved := hosts(ports[0])
	serve(-1, b1, b2, b3)
	for _, vip := range slices.Backward(ports) {
		if now := hosts(vip); !slices.Equal(now, moved) {
			t.Errorf("after a drain that only port %d has seen, port %d has %v, want %v", ports[0].Port, vip.Port, now, moved)
		}
	}
}

func TestABackendOfWeight0KeepsItsClientsAndGetsNoOthers(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	hosts := func(network string) (all []string) {
		for client := range 30 {
			all = append(all,
				r.backendOf(frame(eth(v4), ip4(fmt.Sprint(network, client), web4.Addr.String(), layers.IPProtocolTCP),
					tcp(1, int(web4.Port), "S"))))
		}
		return all
	}
	s := service(web4, "ipip", b1, b2)
	s.ByClient = true
	r.serve(s)
	before := hosts("198.51.100.")
	s.Backends = slices.Clone(s.Backends)
	s.Backends[0].Weight, s.Backends[0].TakesNew, s.Backends[0].KeepsClients = 0, false, true
	r.serve(s)
	if now := hosts("198.51.100."); !slices.Equal(now, before) {
		t.Errorf("the clients have %v, want %v", now, before)
	}
	if others := hosts("203.0.113."); slices.Contains(others, b1) {
		t.Errorf("new clients have %v", others)
	}
}

func TestAffinityAtOnePortOutlastsVisitsToOthers(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	other := steering.VIP{Addr: web4.Addr, Port: 8080, Protocol: terms.TCP}
	serve := func(web []string, others ...string) {
		long, short := service(web4, "ipip", web...), service(other, "ipip", others...)
		long.ByClient, long.AffinityTimeout, short.ByClient, short.AffinityTimeout = true, 8*time.Hour, true, time.Minute
		r.serve(long, short)
	}
	hosts := func(vip steering.VIP) (all []string) {
		for client := range 30 {
			from := fmt.Sprint("198.51.100.", client)
			all = append(all, r.backendOf(frame(eth(v4), ip4(from, vip.Addr.String(), layers.IPProtocolTCP), tcp(1, int(vip.Port), "S"))))
		}
		return all
	}
	serve([]string{b1, b2}, b2, b3)
	before := hosts(web4)
	hosts(other)
	if now := hosts(web4); !slices.Equal(now, before) {
		t.Errorf("after a pool with other hosts: %v, want %v", now, before)
	}
	serve([]string{b1, b2, b3}, b1, b2, b3)
	hosts(other)
	hosts(other)
	r.age(2 * time.Hour)
	hosts(other)
	if now := hosts(web4); !slices.Equal(now, before) {
		t.Errorf("after the shorter timeout of the other port: %v, want %v", now, before)
	}
}

func TestNATServicesWithAffinityIgnoreThePortsOfBackends(t *testing.T) {
	var rings [2][]int16
	for i, port := range []uint16{80, 443} {
		s := service(web4, "nat", b1, b2, b3)
		s.ByClient = true
		for j := range s.Backends {
			s.Backends[j].Port = port
		}
		rings[i] = ring(backendShares(s))
	}
	if !slices.Equal(rings[0], rings[1]) {
		t.Error("the rings differ")
	}
}

func TestPacketsThatAServiceCannotSend(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1)
	down := service(web4, "ipip", b1)
	down.Backends[0].TakesNew, down.Backends[0].KeepsFlows = false, false
	expired := edit(to(web4, 1, "S"), 14+8, 1)
	for _, c := range []struct {
		sentence string
		service  steering.SteeredService
		edit     func(*bpf.Backend)
		frame    []byte
		verdict  uint32
		reason   lb.Reason
	}{
		{"no backend takes it", down, nil, to(web4, 1, "S"), drop, terms.XDPNoBackend},
		{"no backend at all", service(web4, "ipip"), nil, to(web4, 1, "A"), drop, terms.XDPNoBackend},
		{"its TTL is used up", service(web4, "gue", b1), nil, expired, drop, terms.XDPHopLimit},
		{"the frame is not whole", service(web4, "ipip", b1), nil, cut(to(web4, 1, "S"), 14+20+20+5), drop, terms.XDPShort},
		{"the backend is this node", service(web4, "ipip", b1), func(b *bpf.Backend) { b.Flags |= bpf.BackendHere },
			to(web4, 1, "S"), pass, terms.XDPServedHere},
		{"no route", service(web4, "ipip", b1), func(b *bpf.Backend) { b.ValidUntil = 0 }, to(web4, 1, "S"), pass, terms.XDPUnresolved},
		{"a bridge, encapsulated: the kernel sends", service(web4, "gue", b1), func(b *bpf.Backend) {
			b.ValidUntil, b.Flags = 0, b.Flags|bpf.BackendByKernel
		}, to(web4, 1, "S"), pass, terms.XDPUnresolved},
		{"a bridge, by MAC address", service(web4, "l2", b1), func(b *bpf.Backend) {
			b.ValidUntil, b.Flags = 0, b.Flags|bpf.BackendByKernel
		}, to(web4, 1, "S"), pass, terms.XDPUnresolved},
		{"back where it came from, with XDP_TX", service(web4, "l2", b1), func(b *bpf.Backend) {
			b.Flags, b.Ifindex = b.Flags|bpf.BackendBounce, 1
		}, to(web4, 1, "S"), bounce, terms.XDPServed},
	} {
		r.serve(c.service)
		if c.edit != nil {
			r.reachAll(c.edit)
		}
		if verdict, reason, _ := r.run(c.frame); verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
		}
	}
}

func TestTheTrafficOfBackendsIsCounted(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).serve(service(web4, "ipip", b1))
	r.run(to(web4, 1, "S"))
	r.run(to(web4, 1, "A"))
	for n := range r.have.backends {
		got, err := r.kernel.traffic(n)
		if want := (bpf.Traffic{Packets: 2, Bytes: 140, Connections: 1}); err != nil || got != want {
			t.Errorf("%+v, %v, want %+v", got, err, want)
		}
	}
}

func TestTheNextDaemonAdoptsServices(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).serve(service(web4, "gue", b1, b2), service(log6, "l2", s1))
	drained := service(web4, "gue", b1, b2)
	drained.Backends[0].TakesNew = false
	r.serve(drained, service(log6, "l2", s1))
	found, err := (&kernel{
		Objects: r.Objects, rows: r.rows, node: r.node, peers: r.peers, vipTable: r.vipTable, backends: r.backends,
	}).read()
	if err != nil {
		t.Fatal(err)
	}
	want, err := (&planner{address: edge1.Address, owners: map[uint64][]int16{}, cookie: cookieOf}).plan(services(drained,
		service(log6, "l2", s1)), found)
	if err != nil {
		t.Fatal(err)
	}
	found.routes = want.routes // routes are no map
	if w := diff(found, want); len(w) != 0 {
		t.Errorf("a restart would write %d times, first %s", len(w), w[0])
	}
}

func TestICMPErrorsGoToTheBackendOfTheirFlow(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).serve(service(web4, "ipip", b1, b2, b3), service(log4, "ipip", b1, b2, b3))
	icmp := func(kind uint8, quoted []byte) []byte {
		dst := netip.AddrFrom4([4]byte(quoted[12:])).String()
		return frame(eth(v4), ip4("203.0.113.1", dst, layers.IPProtocolICMPv4),
			&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(kind, 4)}, gopacket.Payload(quoted))
	}
	seen := map[string]bool{}
	for port := range 60 {
		sport := 1000 + port
		for _, vip := range []steering.VIP{web4, log4} {
			// The packet of the backend, with the VIP as its source, as a router quotes it.
			quoted := frame(ip4(vip.Addr.String(), client4, layers.IPProtocolTCP), tcp(int(vip.Port), sport, "A"))
			if vip.Protocol == terms.UDP {
				quoted = frame(ip4(vip.Addr.String(), client4, layers.IPProtocolUDP), udp(int(vip.Port), sport), data(8))
			}
			want := r.backendOf(to(vip, sport, "A"))
			seen[want] = true
			for sentence, f := range map[string][]byte{
				"frag-needed": icmp(3, quoted[:28]), "time exceeded": icmp(11, quoted[:28]),
				"frag-needed with options quoted": icmp(3, withOptions(quoted[:28])),
			} {
				if got := r.backendOf(f); got != want {
					t.Fatalf("%s about a flow of %s from port %d went to %s, the flow to %s", sentence, vip, sport, got, want)
				}
			}
			if _, reason, _ := r.run(icmp(3, quoted[:22])); reason != terms.XDPICMP {
				t.Fatalf("a quote without whole ports left by %s", reason)
			}
		}
	}
	if len(seen) != 3 {
		t.Errorf("only %v were asked", seen)
	}
}

// withOptions adds a word of options to an IPv4 header.
func withOptions(packet []byte) []byte {
	p := append(bytes.Clone(packet[:20]), append([]byte{1, 1, 1, 1}, packet[20:]...)...)
	p[0] = 0x46
	return p
}

func TestARangeServesItsPortsAndPortZeroTheOthers(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, vip := range []steering.VIP{log4, log6, web4, web6} {
		at := func(port uint16) steering.VIP {
			return steering.VIP{Addr: vip.Addr, Port: port, Protocol: vip.Protocol}
		}
		ranged := service(at(30200), "ipip", b1) // the low bytes of its ports wrap
		ranged.LastPort = 30300
		steered := services(ranged, service(at(30301), "ipip", b2), service(at(0), "ipip", b3))
		r := newRig(t, edge1).serve(steered.Services...)
		for port, want := range map[uint16]string{1: b3, 30199: b3, 30200: b1, 30208: b1, 30300: b1, 30301: b2, 30302: b3, 65535: b3} {
			_, reason, sent := r.run(to(at(port), 40000, "S"))
			if reason != terms.XDPServed {
				t.Fatalf("%s: %s", at(port), reason)
			}
			got, _ := unwrap(t, "ipip", sent)
			if got.String() != want {
				t.Errorf("%s goes to %s, want %s", at(port), got, want)
			}
		}
	}
}

// clientHash selects the backend if all flows of a client go to one; place_hash in
// bpf/selection.h uses the same function.
func clientHash(seed [16]byte, client netip.Addr) uint64 {
	var b [37]byte
	a := client.As16()
	copy(b[:], a[:])
	return siphash.NewKey(seed).Sum(b[:])
}

package l4

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A natRig runs the programs of NAT services with one backend, b1:8080, and one source port, 2000.
type natRig struct {
	*rig
	d *Datapath
	*hooks
}

func newNATRig(t *testing.T, vip steering.VIP) natRig { return newNATRigWith(t, vip, time.Hour) }

func newNATRigWith(t *testing.T, vip steering.VIP, idleTimeout time.Duration) natRig {
	s := service(vip, "nat", b1)
	s.Backends[0].Port, s.IdleTimeout = 8080, idleTimeout
	return newNATRigOf(t, s)
}

func newNATRigOf(t *testing.T, s steering.SteeredService) natRig {
	r := natRig{hooks: newHooks(t)}
	r.rig = newRig(t, edge1).serve(s).reachAll(func(b *bpf.Backend) { b.Ifindex = r.card })
	r.d = &Datapath{kernel: r.kernel, options: Options{NATFlows: 16}}
	if err := r.d.prepareNAT(services(s), r.have); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.d.flows.close(); r.d.nat.close() })
	r.offerLinks(r.d.nat)
	if err := r.d.nat.Ports.Put(uint32(0), unusedPorts("1024 65535", "2000")); err != nil {
		t.Fatal(err)
	}
	return r
}

func flowTo(vip steering.VIP, port uint16) steering.Tuple {
	return steering.Tuple{
		Protocol: vip.Protocol, Src: netip.AddrPortFrom(netip.MustParseAddr(client4), port), Dst: netip.AddrPortFrom(vip.Addr, vip.Port),
	}
}

func TestTheTimeOutOfANATFlowFollowsItsTCPState(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	const client, backend, short, far = false, true, 10 * time.Second, 1 << 20
	for _, step := range []struct {
		sentence string
		reply    bool
		flags    string
		seq, ack uint32
		state    string
		timeout  time.Duration
	}{
		{"a SYN", client, "S", 100, 0, "unanswered", short},
		{"its reply", backend, "SA", 500, 101, "half-open", short},
		{"an ACK with another number", client, "A", 101, far, "half-open", short},
		{"the ACK", client, "A", 101, 501, "established", time.Hour},
		{"an RST with another number", client, "R", far, 0, "established", time.Hour},
		{"another SYN", client, "S", far, 0, "established", time.Hour},
		{"an RST", client, "R", 102, 0, "closed", short},
		{"the client continues", client, "A", 101, 501, "established", time.Hour},
		{"the backend closes", backend, "FA", 501, 101, "half-closed", 4 * time.Minute},
		{"the client closes", client, "FA", 101, 502, "closed", short},
		{"the client reuses its port", client, "S", 900, 0, "unanswered", short},
	} {
		ip, segment := ip4(client4, "192.0.2.10", layers.IPProtocolTCP), tcp(40000, 8443, step.flags)
		if step.reply {
			ip, segment = ip4(b1, src4.String(), layers.IPProtocolTCP), tcp(8080, 2000, step.flags)
		}
		segment.Seq, segment.Ack = step.seq, step.ack
		before := monotonic()
		sent := r.translate(frame(eth(v4), ip, segment))
		e, _ := r.d.flows.find(flowTo(web4, 40000))
		if at := e.Expires - uint64(step.timeout); sent == nil || stateOf(&e) != step.state || at < before || at > monotonic() {
			t.Errorf("%s: %d bytes sent, %s for %s; want %s for %s",
				step.sentence, len(sent), stateOf(&e), time.Duration(e.Expires-before), step.state, step.timeout)
		}
		if err := r.d.nat.Ports.Put(uint32(0), unusedPorts("1024 65535", "2001")); err != nil { // for the second connection
			t.Fatal(err)
		}
	}
}

// segment translates a segment between a port of the client and a source port, and returns the source port
// of the result.
func (r natRig) segment(client, source uint16, flags string, seq, ack uint32) uint16 {
	ip, segment := ip4(client4, "192.0.2.10", layers.IPProtocolTCP), tcp(int(client), 8443, flags)
	if source != 0 {
		ip, segment = ip4(b1, src4.String(), layers.IPProtocolTCP), tcp(8080, int(source), flags)
	}
	segment.Seq, segment.Ack = seq, ack
	sent := r.translate(frame(eth(v4), ip, segment))
	if sent == nil {
		r.t.Fatalf("the segment %s is dropped", flags)
	}
	return binary.BigEndian.Uint16(sent[20:])
}

func (r natRig) usePorts(list string) {
	if err := r.d.nat.Ports.Put(uint32(0), unusedPorts("1024 65535", list)); err != nil {
		r.t.Fatal(err)
	}
}

// forget removes the flow of a client's port, as its timeout does.
func (r natRig) forget(client uint16) {
	key := keyOfTuple(flowTo(web4, client))
	e, _ := r.d.flows.find(flowTo(web4, client))
	if err := errors.Join(r.d.flows.table.Delete(key), r.d.flows.table.Delete(&e.Other)); err != nil {
		r.t.Fatal(err)
	}
}

func TestNATAvoidsPortsThatABackendHasInTIMEWAIT(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	r.segment(40000, 0, "S", 100, 0)
	r.segment(0, 2000, "SA", 500, 101)
	r.segment(40000, 0, "A", 101, 501)
	r.segment(0, 2000, "FA", 501, 101)
	r.segment(40000, 0, "FA", 101, 502)
	r.forget(40000)
	r.usePorts("2000-2001")
	for range 30 {
		if port := r.segment(40001, 0, "S", 100, 0); port != 2001 {
			t.Fatalf("a new flow has the port %d", port)
		}
		r.forget(40001)
	}
	r.usePorts("2000")
	r.segment(40001, 0, "S", 100, 0) // no other port is left
}

func TestASYNAfterTheResetOfATIMEWAITKeepsItsPortOnce(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	r.segment(40000, 0, "S", 100, 0)
	r.usePorts("2001")
	for _, want := range []uint16{2000, 2001} {
		r.segment(0, 2000, "A", 7<<20, 9<<20)
		r.segment(40000, 0, "R", 9<<20, 0)
		if port := r.segment(40000, 0, "S", 100, 0); port != want {
			t.Errorf("the repeated SYN has the port %d, want %d", port, want)
		}
	}
}

func TestAHalfOpenOrClosedNATFlowKeepsItsOwnSegmentsOnly(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	r.convergingNow() // so that the program looks for the flow
	const first, newer = 1<<32 - 1, 200 << 20
	expect := func(state string, seq uint32, want lb.Reason) {
		t.Helper()
		segment := tcp(40000, 8443, "A")
		segment.Seq = seq
		if _, reason, _ := r.run(frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolTCP), segment)); reason != want {
			t.Errorf("%s, sequence number %d: %s, want %s", state, seq, reason, want)
		}
	}
	r.segment(40000, 0, "S", newer, 0)
	expect("unanswered", newer+1, terms.XDPFound)
	expect("unanswered", 0, terms.XDPConverging)
	r.usePorts("2001") // another SYN begins a new flow
	r.segment(40000, 0, "S", first, 0)
	expect("unanswered, after another SYN", newer, terms.XDPConverging)
	r.segment(0, 2001, "SA", 500, 0)
	expect("half-open", 0, terms.XDPFound)
	expect("half-open", newer, terms.XDPConverging)
	r.segment(40000, 0, "A", 0, 501)
	expect("established, within a large window", newer, terms.XDPFound)
	r.segment(40000, 0, "R", 0, 0)
	expect("closed", first, terms.XDPFound)
	expect("closed", newer, terms.XDPConverging)

	r.forget(40000)
	source := r.segment(40000, 0, "S", newer, 0)
	r.segment(0, source, "RA", 0, newer+1)
	expect("refused", newer+1, terms.XDPFound)
	expect("refused", 0, terms.XDPConverging)
}

func TestThePortOfAnExpiredNATFlowIsReusedWithoutASweep(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, log4)
	expire := func(reply bool) {
		eachEntry(r.d.flows.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
			e.Expires = 0
			if key.Reply == reply {
				r.d.flows.table.Put(key, e)
			}
		})
	}
	r.translate(to(log4, 1, ""))
	expire(true)
	if r.translate(to(log4, 2, "")) != nil {
		t.Error("a second flow got the port of a live one")
	}
	expire(false)
	unchecked := to(log4, 2, "")
	clear(unchecked[40:42])
	if sent := r.translate(unchecked); sent == nil || sent[26]|sent[27] != 0 {
		t.Errorf("a datagram without a checksum became % x", sent)
	}
	r.d.flows.sweep()
	ip := ip4(log4.Addr.String(), client4, layers.IPProtocolUDP)
	ip.TTL--
	got := r.translate(frame(eth(v4), ip4(b1, src4.String(), layers.IPProtocolUDP), udp(8080, 2000), data(30)))
	if want := frame(eth(v4), ip, udp(514, 2), data(30))[14:]; !bytes.Equal(got, want) || NATEntries(r.d) != 2 {
		t.Errorf("with %d entries the reply is\n% x, want\n% x", NATEntries(r.d), got, want)
	}
}

func TestNATUsesOnlyPortsThatSocketsDoNotGet(t *testing.T) {
	p := unusedPorts("1026\t65534\n", "80,6079-6081,7000\n")
	if got := p.Port[:p.Count]; !slices.Equal(got, []uint16{1024, 1025, 6079, 6081, 7000, 65535}) {
		t.Error(got)
	}
}

// The client sees the VIP as the source of all replies, so only the ID tells it which fragments belong together.
func TestFragmentsOfTwoNATBackendsWithEqualIDsGetDifferentOnes(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for vip, hosts := range map[steering.VIP][]string{log4: {b1, b2}, log6: {s1, s2}} {
		s := service(vip, "nat", hosts...)
		s.IdleTimeout = time.Hour
		r, replies := newNATRigOf(t, s), map[string][]byte{}
		r.usePorts("2000-2099")
		for port := 1; port <= 16 && len(replies) < len(hosts); port++ {
			sent := r.translate(to(vip, port, ""))
			if vip.Addr.Is4() {
				from := netip.AddrFrom4([4]byte(sent[16:])).String()
				replies[from] = frame(eth(v4), ip4(from, src4.String(), layers.IPProtocolUDP),
					udp(int(vip.Port), int(portAt(20, sent))), data(100))
			} else {
				from := netip.AddrFrom16([16]byte(sent[24:])).String()
				replies[from] = frame(eth(v6), ip6(from, src6.String(), layers.IPProtocolUDP),
					udp(int(vip.Port), int(portAt(40, sent))), data(100))
			}
		}
		fragments := map[string]int{} // by ID
		for _, host := range hosts {
			for _, id := range []uint32{7, 8} {
				for _, part := range split(replies[host], 40, id) {
					sent := r.translate(part)
					if sent == nil {
						t.Fatalf("a fragment of %s is dropped", host)
					}
					if vip.Addr.Is6() {
						fragments[string(sent[44:48])]++
						continue
					}
					fragments[string(sent[4:6])]++
					if gopacket.FoldChecksum(gopacket.ComputeChecksum(sent[:20], 0)) != 0 {
						t.Errorf("the header % x has a wrong checksum", sent[:20])
					}
				}
			}
		}
		if got := slices.Collect(maps.Values(fragments)); !slices.Equal(got, []int{3, 3, 3, 3}) {
			t.Errorf("%s: the fragments of four replies form groups of %v", vip, got)
		}
	}
}

func TestALaterFragmentToTheNodeIsNoTunnelPacket(t *testing.T) {
	t.Parallel()
	ip := ip4(b1, src4.String(), layers.IPProtocolUDP)
	ip.FragOffset = 185
	if _, reason, _ := newRig(t, edge1).apply(steeringOf(edge1)).run(frame(eth(v4), ip, udp(1, bpf.TunnelPort),
		data(30))); reason != terms.XDPNotVIP {
		t.Errorf("a fragment whose data resembles the tunnel port: %s", reason)
	}
}

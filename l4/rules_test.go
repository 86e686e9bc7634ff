package l4

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// words edits the fields of bpf.Node that change without an Apply.
func (r *rig) words(edit func(n *bpf.Node, now uint64)) *rig {
	n := r.have.node
	edit(&n, monotonic())
	r.storeNode(n)
	r.have.node = n
	return r
}

func (r *rig) convergingNow() *rig {
	return r.words(func(n *bpf.Node, now uint64) { n.ConvergingUntil = now + uint64(time.Minute) })
}

func (r *rig) settled() *rig {
	return r.words(func(n *bpf.Node, _ uint64) { n.ConvergingUntil, n.TransitionUntil = 0, 0 })
}

func TestARowInTransitionSendsSYNsToThePreviousOwner(t *testing.T) {
	t.Parallel()
	set := func(m steering.Member) []steering.Member { return only(idleBut(m)...) }
	one, two, three := set(edge1), set(edge2), set(edge3)
	r := newRig(t, edge1)
	inTransition := func(n *bpf.Node, now uint64) { n.TransitionUntil = now + uint64(time.Minute) }
	over := func(n *bpf.Node, now uint64) { n.TransitionUntil = now - uint64(time.Second) }
	for _, c := range []struct {
		sentence string
		epochs   [][]steering.Member
		age      func(*bpf.Node, uint64)
		down     bool
		verdict  uint32
		reason   lb.Reason
		to       steering.Member
		flags    byte
		extra    []netip.Addr
	}{
		{"current owner: the previous one gets the SYN first, then this node", [][]steering.Member{one, two},
			inTransition, false, redirect, terms.XDPSent, edge2, 1, []netip.Addr{edge1.Address}},
		{"previous owner without the half-open connection: on to the current owner", [][]steering.Member{two, one},
			inTransition, false, redirect, terms.XDPForwarded, edge2, 0, nil},
		{"neither owner is this node", [][]steering.Member{three, two}, inTransition, false, redirect,
			terms.XDPSent, edge2, 1, []netip.Addr{edge3.Address}},
		{"a previous owner that is down gets no SYN", [][]steering.Member{one, two}, inTransition,
			true, pass, terms.XDPLocal, steering.Member{}, 0, nil},
		{"the transition is over", [][]steering.Member{one, two}, over, false, pass, terms.XDPLocal, steering.Member{}, 0, nil},
		{"there is no previous owner", [][]steering.Member{one}, inTransition, false, pass, terms.XDPLocal, steering.Member{}, 0, nil},
	} {
		r.apply(steeringOf(edge1, c.epochs...)).words(c.age)
		if c.down {
			r.ways(func(p *bpf.Peer) { p.Flags |= bpf.PeerDown })
		}
		verdict, reason, out := r.run(segment("S"))
		if verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
			continue
		}
		if verdict != redirect {
			continue
		}
		if o := readOuter(t, out); o.to != c.to.Address || o.flags != c.flags || len(o.extra) != len(c.extra) ||
			len(o.extra) > 0 && o.extra[0] != c.extra[0] {
			t.Errorf("%s: sent to %s, flags %#x, then %v", c.sentence, o.to, o.flags, o.extra)
		}
	}
}

func TestTheLastHopAcceptsAForwardedSYN(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge2).apply(steeringOf(edge2, idleBut(edge1)))
	asks := func(place byte, hops ...steering.Member) []byte {
		return edit(r.agreeing(tunnelled(segment("S"), place, hops...)), 42+4, 0x11)
	}
	if verdict, reason, out := r.run(asks(0x20, edge3)); verdict != redirect || reason != terms.XDPForwarded {
		t.Errorf("no half-open connection: verdict %d for %s", verdict, reason)
	} else if o := readOuter(t, out); o.to != edge3.Address || o.flags != 1 {
		t.Errorf("no half-open connection: sent to %s, flags %d", o.to, o.flags)
	}
	if verdict, reason, _ := r.run(asks(0x21, edge2)); verdict != pass || reason != terms.XDPReceived {
		t.Errorf("the last hop: verdict %d for %s", verdict, reason)
	}
}

func TestUnknownSegmentsAreDroppedWhileRowsConverge(t *testing.T) {
	t.Parallel()
	known, unknown := established(t), segment("A")
	set := func(m steering.Member) []steering.Member { return only(idleBut(m)...) }
	r := newRig(t, edge2)
	for _, c := range []struct {
		sentence string
		epochs   [][]steering.Member
		frame    []byte
		verdict  uint32
		reason   lb.Reason
		settled  lb.Reason // the reason without convergence
	}{
		{"our row, no socket", [][]steering.Member{set(edge2)}, unknown, drop, terms.XDPConverging, terms.XDPLocal},
		{"our row, an RST", [][]steering.Member{set(edge2)}, segment("R"), drop, terms.XDPConverging, terms.XDPLocal},
		{"our row, and the socket is here", [][]steering.Member{set(edge2)}, known, pass, terms.XDPFound, terms.XDPLocal},
		{"our row, a SYN", [][]steering.Member{set(edge2)}, segment("S"), pass, terms.XDPLocal, terms.XDPLocal},
		{"from a peer as the one owner, no socket", [][]steering.Member{set(edge2)}, tunnelled(unknown, 0x10),
			drop, terms.XDPConverging, terms.XDPReceived},
		{"from a peer as the one owner, and the socket is here", [][]steering.Member{set(edge2)},
			tunnelled(known, 0x10), pass, terms.XDPReceived, terms.XDPReceived},
		{"from a peer as the last, no socket", [][]steering.Member{set(edge2)}, tunnelled(unknown, 0x21, edge2),
			drop, terms.XDPConverging, terms.XDPNoSocket},
		{"from a peer, a SYN", [][]steering.Member{set(edge2)}, tunnelled(segment("S"), 0x10), pass, terms.XDPReceived, terms.XDPReceived},
		{"a previous owner still gets the segment", [][]steering.Member{set(edge2), set(edge3)},
			unknown, redirect, terms.XDPForwarded, terms.XDPForwarded},
		{"a hop before the last still forwards", [][]steering.Member{set(edge2)}, tunnelled(unknown, 0x20, edge3),
			redirect, terms.XDPForwarded, terms.XDPForwarded},
	} {
		r.apply(steeringOf(edge2, c.epochs...)).convergingNow()
		f := bytes.Clone(c.frame)
		if bytes.Equal(f[30:34], edge2.Address.AsSlice()) {
			f = r.agreeing(f)
		}
		if verdict, reason, _ := r.run(bytes.Clone(f)); verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
		}
		r.words(func(n *bpf.Node, now uint64) { n.ConvergingUntil = now - uint64(time.Second) }) // the time has passed, but is not cleared
		if _, reason, _ := r.run(bytes.Clone(f)); reason != c.settled {
			t.Errorf("%s, settled: %s, want %s", c.sentence, reason, c.settled)
		}
		r.settled()
		if _, reason, _ := r.run(bytes.Clone(f)); reason != c.settled {
			t.Errorf("%s, settled: %s, want %s", c.sentence, reason, c.settled)
		}
	}
}

func TestAViewMismatchDropsUnknownSegmentsBriefly(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge2).apply(steeringOf(edge2, idleBut(edge1)))
	f := tunnelled(segment("A"), 0x10) // its view is 0
	if verdict, reason, _ := r.run(f); verdict != drop || reason != terms.XDPConverging {
		t.Errorf("the first packet of another view: verdict %d for %s", verdict, reason)
	}
	mismatch := func() (d bpf.ViewMismatch) {
		if err := r.ViewMismatch.Lookup(uint32(0), &d); err != nil {
			t.Fatal(err)
		}
		return d
	}
	d := mismatch()
	if d.View != r.have.node.View || d.Since == 0 {
		t.Errorf("noted as %+v", d)
	}
	d.Since -= uint64(3 * time.Second)
	if err := r.ViewMismatch.Put(uint32(0), d); err != nil {
		t.Fatal(err)
	}
	if verdict, reason, _ := r.run(f); verdict != pass || reason != terms.XDPReceived {
		t.Errorf("3 s later without another sign: verdict %d for %s", verdict, reason)
	}
	r.apply(steeringOf(edge2, idleBut(edge1), idleBut(edge2)))
	if verdict, reason, _ := r.run(f); verdict != drop || reason != terms.XDPConverging {
		t.Errorf("this node's view changed meanwhile: verdict %d for %s", verdict, reason)
	}
	d = mismatch()
	d.Since, d.Last = d.Since-uint64(30*time.Second), d.Last-uint64(11*time.Second)
	if err := r.ViewMismatch.Put(uint32(0), d); err != nil {
		t.Fatal(err)
	}
	if verdict, reason, _ := r.run(f); verdict != drop || reason != terms.XDPConverging {
		t.Errorf("after 11 s without a mismatch: verdict %d for %s", verdict, reason)
	}
}

func TestAnACKScanIsForwardedUpToALimit(t *testing.T) {
	t.Parallel()
	set := func(m steering.Member) []steering.Member { return only(idleBut(m)...) }
	r := newRig(t, edge2)
	for _, c := range []struct {
		sentence string
		epochs   [][]steering.Member
		frame    func() []byte
	}{
		{"current owner with a previous one", [][]steering.Member{set(edge2), set(edge3)}, func() []byte { return segment("A") }},
		{"from a peer", [][]steering.Member{set(edge2)}, func() []byte { return r.agreeing(tunnelled(segment("A"), 0x20, edge3)) }},
	} {
		r.apply(steeringOf(edge2, c.epochs...)).words(func(n *bpf.Node, _ uint64) { n.ForwardLimit, n.ConvergingUntil = 3, 0 })
		if err := r.Allowance.Put(uint32(0), make([]bpf.Allowance, ebpf.MustPossibleCPU())); err != nil {
			t.Fatal(err)
		}
		sent, ended := 0, 0
		for range 40 { // the clock may tick meanwhile
			switch verdict, reason, _ := r.run(c.frame()); {
			case verdict == redirect && reason == terms.XDPForwarded:
				sent++
			case verdict == pass && reason == terms.XDPForwardLimit:
				ended++
			default:
				t.Errorf("%s: verdict %d for %s", c.sentence, verdict, reason)
			}
		}
		if sent == 0 || ended == 0 {
			t.Errorf("%s: %d packets were sent on, %d ended here", c.sentence, sent, ended)
		}
		r.words(func(n *bpf.Node, now uint64) { n.ConvergingUntil = now + uint64(time.Minute) })
		r.words(func(n *bpf.Node, _ uint64) { n.ForwardLimit = 0 })
		if verdict, _, _ := r.run(c.frame()); verdict != redirect {
			t.Errorf("%s, without a limit: verdict %d", c.sentence, verdict)
		}
	}
}

func TestAPartiallyDeployedVIPIsServedByTheReceivingNode(t *testing.T) {
	t.Parallel()
	known, unknown := established(t), segment("A")
	set := func(m steering.Member) []steering.Member { return only(idleBut(m)...) }
	r := newRig(t, edge1)
	here := func(s steering.Steering) steering.Steering { s.LocalOnly = s.VIPs; return s }
	before := func(s steering.Steering) steering.Steering { s.RecentlyLocalOnly = s.VIPs; return s }
	for _, c := range []struct {
		sentence string
		steering steering.Steering
		frame    []byte
		verdict  uint32
		reason   lb.Reason
		to       steering.Member
		extra    []netip.Addr
	}{
		{"a SYN of another's row", here(steeringOf(edge1, set(edge2))), segment("S"), pass, terms.XDPLocalOnly, steering.Member{}, nil},
		{"a datagram of another's row", here(steeringOf(edge1, set(edge2))),
			frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(9, 53), data(30)),
			pass, terms.XDPLocalOnly, steering.Member{}, nil},
		{"a segment whose socket is here", here(steeringOf(edge1, set(edge2))), known, pass, terms.XDPFound, steering.Member{}, nil},
		{"a segment of an older connection goes to the row's owner", here(steeringOf(edge1, set(edge2))),
			unknown, redirect, terms.XDPForwarded, edge2, nil},
		{"also with a previous owner", here(steeringOf(edge1, set(edge2), set(edge3))), unknown, redirect, terms.XDPForwarded, edge2, nil},
		{"all members serve it again: a SYN goes to the owner", before(steeringOf(edge1, set(edge2))),
			segment("S"), redirect, terms.XDPSent, edge2, nil},
		{"connections from before are found on this node", before(steeringOf(edge1, set(edge2))),
			known, pass, terms.XDPFound, steering.Member{}, nil},
	} {
		verdict, reason, out := r.apply(c.steering).run(c.frame)
		if verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
			continue
		}
		if verdict == redirect {
			if o := readOuter(t, out); o.to != c.to.Address {
				t.Errorf("%s: sent to %s", c.sentence, o.to)
			}
		}
	}
}

func TestAWithdrawnVIPIsServedByTheFailoverOwner(t *testing.T) {
	t.Parallel()
	known, unknown := established(t), segment("A")
	most := func(m steering.Member) (set []steering.Member) { // gives m nearly all rows, including that of the segment
		for _, n := range only(edge1, edge2, edge3) {
			n.Weight = 1
			if n.Name == m.Name {
				n.Weight = 100_000
			}
			set = append(set, n)
		}
		return set
	}
	r := newRig(t, edge1)
	away := func(s steering.Steering, to ...string) steering.Steering {
		s.Withdrawn, s.FailoverTo = s.VIPs, to
		return s
	}
	before := func(s steering.Steering) steering.Steering {
		s.RecentlyWithdrawn, s.FailoverTo = s.VIPs, []string{edge2.Name}
		return s
	}
	for _, c := range []struct {
		sentence string
		steering steering.Steering
		frame    []byte
		verdict  uint32
		reason   lb.Reason
		to       []steering.Member
	}{
		{"a SYN of our row", away(steeringOf(edge1, most(edge1)), edge2.Name), segment("S"), redirect,
			terms.XDPSent, []steering.Member{edge2}},
		{"a SYN of a row whose owner also lacks the VIP", away(steeringOf(edge1, most(edge3)), edge2.Name),
			segment("S"), redirect, terms.XDPSent, []steering.Member{edge2}},
		{"a SYN of a row whose owner serves it", away(steeringOf(edge1, most(edge3)), edge2.Name, edge3.Name),
			segment("S"), redirect, terms.XDPSent, []steering.Member{edge3}},
		{"a SYN, and no member serves the VIP", away(steeringOf(edge1, most(edge1))), segment("S"), pass, terms.XDPLocal, nil},
		{"a segment whose socket is here", away(steeringOf(edge1, most(edge1)), edge2.Name), known, pass, terms.XDPFound, nil},
		{"a segment of a connection on the failover owner", away(steeringOf(edge1, most(edge1)), edge2.Name),
			unknown, redirect, terms.XDPForwarded, []steering.Member{edge2}},
		{"or on the owner of the row", away(steeringOf(edge1, most(edge3)), edge2.Name), unknown,
			redirect, terms.XDPForwarded, []steering.Member{edge2, edge3}},
		{"or on the previous owner", away(steeringOf(edge1, most(edge1), most(edge3)), edge2.Name),
			unknown, redirect, terms.XDPForwarded, []steering.Member{edge2, edge3}},
		{"the VIP is back: a SYN of this node's row", before(steeringOf(edge1, most(edge1))), segment("S"), pass, terms.XDPLocal, nil},
		{"connections of the failover owner are found there", before(steeringOf(edge1, most(edge1))),
			unknown, redirect, terms.XDPForwarded, []steering.Member{edge2}},
		{"and those of this node are found here", before(steeringOf(edge1, most(edge1))), known, pass, terms.XDPFound, nil},
	} {
		verdict, reason, out := r.apply(c.steering).run(bytes.Clone(c.frame))
		if verdict != c.verdict || reason != c.reason {
			t.Errorf("%s: verdict %d for %s, want %d for %s", c.sentence, verdict, reason, c.verdict, c.reason)
			continue
		}
		if verdict != redirect {
			continue
		}
		o := readOuter(t, out)
		sent := append([]netip.Addr{o.to}, o.extra...)
		var want []netip.Addr
		for _, m := range c.to {
			want = append(want, m.Address)
		}
		if !slices.Equal(sent, want) {
			t.Errorf("%s: sent to %v, want %v", c.sentence, sent, want)
		}
	}
}

// question returns a heartbeat request to edge-2.
func question(from netip.Addr, n uint32) []byte {
	p := &prober{tags: []uint32{0xfeedface}, view: 77}
	return frame(eth(v4),
		&layers.IPv4{Version: 4, TTL: 64, Protocol: layers.IPProtocolUDP, SrcIP: from.AsSlice(), DstIP: edge2.Address.AsSlice()},
		udp(45678, bpf.TunnelPort), gopacket.Payload(p.request(n)))
}

func TestANodeWithoutASupervisorResetsNothingWhilePeersHaveOtherRows(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge2).apply(steeringOf(edge2, idleBut(edge2))).settled()
	after := func(heartbeat []byte, want lb.Reason) {
		t.Helper()
		if _, reason, _ := r.run(heartbeat); reason != terms.XDPHeartbeat {
			t.Fatalf("the heartbeat: %s", reason)
		}
		if _, reason, _ := r.run(segment("A")); reason != want {
			t.Errorf("a segment without a socket: %s, want %s", reason, want)
		}
	}
	differedFor := func(age time.Duration) {
		var d bpf.ViewMismatch
		err := r.ViewMismatch.Lookup(uint32(0), &d)
		d.Since = d.Last - uint64(age)
		if err := errors.Join(err, r.ViewMismatch.Put(uint32(0), d)); err != nil {
			t.Fatal(err)
		}
		r.settled()
	}
	after(r.agreeing(question(edge1.Address, 7)), terms.XDPLocal)
	after(edit(question(edge1.Address, 7), 42+1, heartbeatCompatible), terms.XDPLocal)
	after(question(edge1.Address, 8), terms.XDPConverging)
	if until := r.convergingUntil(); until == 0 || until > monotonic()+uint64(convergingFor) {
		t.Errorf("the rows converge until %d, and now is %d", until, monotonic())
	}
	differedFor(maxHeld*heartbeatEvery - time.Minute)
	after(question(edge1.Address, 9), terms.XDPConverging)
	differedFor(maxHeld * heartbeatEvery)
	after(question(edge1.Address, 10), terms.XDPLocal)
}

func TestHeartbeatsAreAnsweredInXDP(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge2).apply(steeringOf(edge2, only(edge1, edge2)))
	answer := func() *liveness {
		verdict, reason, out := r.run(question(edge1.Address, 7))
		if verdict != redirect || reason != terms.XDPHeartbeat {
			t.Fatalf("verdict %d for %s", verdict, reason)
		}
		p := gopacket.NewPacket(out, layers.LayerTypeEthernet, gopacket.Default)
		ip, u := p.Layer(layers.LayerTypeIPv4).(*layers.IPv4), p.Layer(layers.LayerTypeUDP).(*layers.UDP)
		if ip == nil || u == nil || headerSum(out[14:34]) != 0 || !ip.SrcIP.Equal(edge2.Address.AsSlice()) ||
			!ip.DstIP.Equal(edge1.Address.AsSlice()) ||
			ip.TOS != 0xc0 || u.SrcPort != bpf.TunnelPort || u.DstPort != 45678 || u.Checksum != 0 {
			t.Fatalf("answered by % x", out)
		}
		if q := question(edge1.Address, 7); !bytes.Equal(out[:6], q[6:12]) || !bytes.Equal(out[6:12], q[:6]) {
			t.Errorf("the frame's addresses are % x", out[:12])
		}
		p1 := &prober{tags: []uint32{0xfeedface}, peers: map[netip.Addr]*liveness{edge2.Address: {requests: 7, missed: 1}}}
		p1.receive(edge2.Address, out[42:62])
		return p1.peers[edge2.Address]
	}
	if l := answer(); !l.replied || l.missed != 0 || l.view != binary.BigEndian.Uint16(r.have.node.View[:]) ||
		l.heartbeat != (steering.Heartbeat{View: l.view}) {
		t.Errorf("there was no heartbeat yet: %+v", l)
	}
	r.loopsRan(uint64(3 * time.Second))
	if err := r.SupervisedAt.Put(uint32(0), r.now()+uint64(time.Hour)); err != nil { // a time that stays recent
		t.Fatal(err)
	}
	if l := answer(); l.heartbeat != (steering.Heartbeat{View: l.view, Supervised: true}) {
		t.Errorf("the supervisor runs and the event loops ran 3 s ago, but the reply has %+v", l.heartbeat)
	}
	if err := r.LoopHeartbeat.Put(uint32(0), r.now()+uint64(time.Hour)); err != nil || !answer().heartbeat.Serving {
		t.Errorf("the reply does not show that the event loops run (%v)", err)
	}
	for sentence, f := range map[string][]byte{
		"an answer": edit(question(edge1.Address, 7), 42+1, 2), "another kind": edit(question(edge1.Address, 7), 42+1, 9),
		"another length": edit(question(edge1.Address, 7), 42, 0x25), "half of it": cut(question(edge1.Address, 7), 42+17),
	} {
		if verdict, reason, _ := r.run(f); verdict != drop || reason != terms.XDPBadTunnel {
			t.Errorf("%s: verdict %d for %s", sentence, verdict, reason)
		}
	}
	if verdict, reason, _ := r.run(edit(question(edge1.Address, 7), 42+8, 0)); verdict != drop || reason != terms.XDPBadTag {
		t.Errorf("another tag: verdict %d for %s", verdict, reason)
	}
	if verdict, reason, _ := r.run(question(edge4.Address, 7)); verdict != drop || reason != terms.XDPUnknownSender {
		t.Errorf("a stranger: verdict %d for %s", verdict, reason)
	}
}

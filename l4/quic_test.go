package l4

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

var (
	quic4      = steering.VIP{Addr: vip4.Addr, Port: 443, Protocol: terms.UDP}
	quic6      = steering.VIP{Addr: vip6.Addr, Port: 443, Protocol: terms.UDP}
	quicSecret = []byte("the secret of the tests")
)

func withQUIC(s steering.Steering) steering.Steering {
	s.QUIC, s.QUICSecret = []steering.VIP{quic4, quic6}, quicSecret
	s.VIPs = slices.Concat(s.VIPs, s.QUIC)
	return s
}

// idOf returns a new connection ID of a member.
func idOf(m steering.Member) []byte {
	id := quicid.NewKey(quicSecret).New(quicid.Target{Node: quicid.Node(quicSecret, m.Name), Socket: 0xffff})
	return id[:]
}

func shortHeader(id []byte) gopacket.Payload { return slices.Concat([]byte{0x41}, id, data(30)) }

func longHeader(id []byte) gopacket.Payload {
	return slices.Concat([]byte{0xc1, 0, 0, 0, 1, byte(len(id))}, id, data(30))
}

func quicFrame(port int, packet gopacket.Payload) []byte {
	return frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(port, 443), packet)
}

// receiver returns the address of the node that gets a frame, and the reason; invalid: dropped.
func (r *rig) receiver(t *testing.T, f []byte) (netip.Addr, lb.Reason) {
	t.Helper()
	switch verdict, reason, out := r.run(f); verdict {
	case pass:
		return r.planner.address, reason
	case redirect:
		return readOuter(t, out).to, reason
	default:
		return netip.Addr{}, reason
	}
}

// converge starts or ends the convergence of rows, as heartbeats do.
func (r *rig) converge(on bool) {
	n := r.have.node
	if on {
		n.ConvergingUntil = monotonic() + 1e12
	}
	r.storeNode(n)
}

func TestQUICPacketsGoToTheNodeInTheirID(t *testing.T) {
	t.Parallel()
	r := newRig(t, edge1).apply(withQUIC(steeringOf(edge1, only(idle(edge1), edge2, idle(edge3)))))
	stranger := steering.Member{Name: "edge-9"}
	options := ip4(client4, "192.0.2.10", layers.IPProtocolUDP)
	options.Options = []layers.IPv4Option{{OptionType: 148, OptionLength: 4, OptionData: []byte{0, 0}}}
	for _, c := range []struct {
		sentence string
		packet   gopacket.Payload
		to       steering.Member
		reason   lb.Reason
	}{
		{"a short header of this node", shortHeader(idOf(edge1)), edge1, terms.XDPQUICLocal},
		{"a long header of this node", longHeader(idOf(edge1)), edge1, terms.XDPQUICLocal},
		{"a short header of a node that drains", shortHeader(idOf(edge3)), edge3, terms.XDPQUICSent},
		{"a long header of that node", longHeader(idOf(edge3)), edge3, terms.XDPQUICSent},
		{"an ID of the client", longHeader(data(8)), edge2, terms.XDPSent},
		{"an ID of the client with our length", longHeader(data(quicid.Len)), edge2, terms.XDPSent},
		{"a longer ID that begins like ours", longHeader(append(idOf(edge3), 0)), edge2, terms.XDPSent},
		{"a short header of no member", shortHeader(idOf(stranger)), edge1, terms.XDPQUICUnknown},
	} {
		for name, f := range map[string][]byte{
			"IPv4":             quicFrame(9, c.packet),
			"IPv6":             frame(eth(v6), ip6(client6, "2001:db8::10", layers.IPProtocolUDP), udp(9, 443), c.packet),
			"VLAN and options": frame(eth(layers.EthernetTypeDot1Q), vlan(5, v4), options, udp(9, 443), c.packet),
		} {
			if to, reason := r.receiver(t, f); to != c.to.Address || reason != c.reason {
				t.Errorf("%s, %s: to %s for %s, want %s for %s", c.sentence, name, to, reason, c.to.Address, c.reason)
			}
		}
	}
	other := frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(9, 53), shortHeader(idOf(edge3)))
	if to, reason := r.receiver(t, other); to != edge2.Address {
		t.Errorf("a port without QUIC: to %s for %s, want the owner of the row", to, reason)
	}
}

func TestQUICConnectionsOfADeadNodeAreResetAfterRowsConverge(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1, edge2), only(edge1, edge2, edge3)))
	r := newRig(t, edge1)
	for _, c := range []struct {
		sentence   string
		gone       []string
		converging bool
		reason     lb.Reason
	}{
		{"only gossip has lost the node", nil, true, terms.XDPQUICSent},
		{"it may be cut off", []string{edge3.Name}, true, terms.XDPConverging},
		{"it is dead", []string{edge3.Name}, false, terms.XDPQUICUnknown},
	} {
		s.Gone = c.gone
		r.apply(s).converge(c.converging)
		if _, reason := r.receiver(t, quicFrame(9, shortHeader(idOf(edge3)))); reason != c.reason {
			t.Errorf("%s: %s, want %s", c.sentence, reason, c.reason)
		}
	}
}

func TestAWithdrawnVIPKeepsOnlyItsOpenQUICConnections(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1, edge2)))
	s.Withdrawn, s.FailoverTo = s.QUIC, []string{edge2.Name}
	r := newRig(t, edge1).apply(s)
	for port := range 8 {
		if to, reason := r.receiver(t, quicFrame(port, longHeader(data(8)))); to != edge2.Address {
			t.Errorf("a new connection goes to %s for %s", to, reason)
		}
		if to, reason := r.receiver(t, quicFrame(port, shortHeader(idOf(edge1)))); to != edge1.Address {
			t.Errorf("an open connection goes to %s for %s", to, reason)
		}
	}
}

func TestIncompleteQUICPacketsAreDropped(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1)))
	s.Fragments = []netip.Addr{quic4.Addr}
	r := newRig(t, edge1).apply(s)
	f := quicFrame(9, shortHeader(idOf(edge1)))
	if _, reason := r.receiver(t, cut(f, 14+20+8+17)); reason != terms.XDPShort {
		t.Errorf("17 bytes: %s", reason)
	}
	parts := split(f, 32, 1)
	if _, reason := r.receiver(t, parts[0]); reason != terms.XDPFragment {
		t.Errorf("the first fragment: %s", reason)
	}
	if _, reason := r.receiver(t, parts[1]); reason != terms.XDPLocal {
		t.Errorf("a later fragment, which may be for the other UDP port: %s", reason)
	}
}

func TestQUICPacketsMustFitIntoATunnelAtEveryNode(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1, edge2)))
	r := newRig(t, edge1).apply(s)
	for mtu, longest := range map[int]int{1500: 1452, 1400: unprobedQUIC} {
		d := &Datapath{kernel: r.kernel, planner: r.planner, applied: r.have, steering: s, notes: map[string]bool{}}
		d.limitQUIC(mtu)
		if noted := len(d.notes) > 0; noted != (mtu == 1400) {
			t.Errorf("MTU %d: notes %v", mtu, d.notes)
		}
		packet := append(shortHeader(idOf(edge1)), data(1500)...)
		if _, reason, _ := r.run(quicFrame(9, packet[:longest-28])); reason != terms.XDPQUICLocal {
			t.Errorf("MTU %d, %d bytes: %s", mtu, longest, reason)
		}
		_, reason, out := r.run(quicFrame(9, packet[:longest-27]))
		if reported := int(binary.BigEndian.Uint16(out[14+20+6:])); reason != terms.XDPICMPTooBig || reported != longest {
			t.Errorf("MTU %d, one byte more: %s with the MTU %d", mtu, reason, reported)
		}
	}
}

func TestMembersWithTheSameNumberAreSteeredByRows(t *testing.T) {
	t.Parallel()
	a, b := idle(edge1), edge2
	for names, i := map[uint32]string{}, 0; ; i++ { // about 5000 names, at most 2^24
		b.Name = fmt.Sprint("node-", i)
		number := quicid.Node(quicSecret, b.Name)
		a.Name = names[number]
		if a.Name != "" {
			break
		}
		names[number] = b.Name
	}
	for _, self := range []steering.Member{a, edge3} {
		s := withQUIC(steeringOf(self, only(idle(edge3), a, b)))
		if to, reason := newRig(t, self).apply(s).receiver(t, quicFrame(9, shortHeader(idOf(b)))); to != b.Address || reason != terms.XDPSent {
			t.Errorf("%s sends the packet to %s for %s", self.Name, to, reason)
		}
		if p := quicProblems(s); len(p) != 1 || !strings.Contains(p[0], a.Name+" and "+b.Name) {
			t.Errorf("problems: %q", p)
		}
	}
}

func TestMembersThatShareThePlaceOfACopyGetTheirPackets(t *testing.T) {
	t.Parallel()
	a, b := edge2, edge3
	place := func(m steering.Member) uint32 {
		place, _ := bpf.QUICCopy(quicid.Node(quicSecret, m.Name), 0)
		return place
	}
	for i := 0; place(a) != place(b); i++ { // about 4000 names
		b.Name = fmt.Sprint("node-", i)
	}
	r := newRig(t, edge1).apply(withQUIC(steeringOf(edge1, only(edge1, a, b))))
	for _, when := range []string{"after the first writes", "after a restart"} {
		if r.copies.load(int(place(a))) == 0 {
			t.Errorf("%s: there is no copy", when)
		}
		for _, m := range []steering.Member{a, b} {
			if to, reason := r.receiver(t, quicFrame(9, shortHeader(idOf(m)))); to != m.Address || reason != terms.XDPQUICSent {
				t.Errorf("%s: a packet of %s goes to %s for %s", when, m.Name, to, reason)
			}
		}
		r.copies.store(int(place(a)), 0)
		r.restoreQUICCopies(r.have.quicNodes)
	}
}

func TestNewQUICConnectionsHaveTheRowsOfOtherDatagrams(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1, edge2, edge3)))
	plain := s
	plain.QUIC = nil
	r, other := newRig(t, edge1), newRig(t, edge1)
	for _, fragments := range [][]netip.Addr{nil, {quic4.Addr, quic6.Addr}} {
		s.Fragments, plain.Fragments = fragments, fragments
		r.apply(s)
		other.apply(plain)
		for port := range 20 {
			initial := longHeader(data(8))
			for _, f := range [][]byte{quicFrame(port, initial),
				frame(eth(v6), ip6(client6, "2001:db8::10", layers.IPProtocolUDP), udp(port, 443), initial)} {
				got, _ := r.receiver(t, f)
				if want, _ := other.receiver(t, f); got != want || !got.IsValid() {
					t.Errorf("port %d, fragments to %v: to %s, want %s", port, fragments, got, want)
				}
			}
		}
	}
}

func TestTheNextDaemonKeepsTheMapsOfQUIC(t *testing.T) {
	t.Parallel()
	s := withQUIC(steeringOf(edge1, only(edge1, edge2)))
	r := newRig(t, edge1).apply(s)
	have, err := r.read()
	if err != nil {
		t.Fatal(err)
	}
	want, err := r.planner.plan(s, have)
	if err != nil {
		t.Fatal(err)
	}
	want.routes = nil
	if w := diff(have, want); len(w) > 0 {
		t.Errorf("writes: %v", w)
	}
}

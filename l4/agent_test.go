package l4

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// newAgentRig returns a backend with the VIPs of the TCP services. It loads only the programs of a backend, which is fast.
func newAgentRig(t *testing.T) *rig {
	needRoot(t)
	spec, err := bpf.Spec()
	if err != nil {
		t.Fatal(err)
	}
	maps.DeleteFunc(spec.Programs, func(name string, _ *ebpf.ProgramSpec) bool {
		return name != bpf.AcceptPacket && name != bpf.WatchReply
	})
	k := new(kernel)
	k.Objects, err = bpf.Load(spec, ebpf.CollectionOptions{Cache: kernelTypes})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.close() })
	if err := errors.Join(k.mapMemory(), k.Agent.Put(uint32(0), bpf.Agent{Role: bpf.AgentAlone, MTU: 1468})); err != nil {
		t.Fatal(err)
	}
	return rigOf(t, k, edge2).apply(steering.Steering{
		VIPs: []steering.VIP{{Addr: web4.Addr, Protocol: terms.TCP}, {Addr: web6.Addr, Protocol: terms.TCP}},
		Sources: []steering.SteeredSource{
			{Prefix: netip.PrefixFrom(src4, 24), Trusted: true}, {Prefix: netip.PrefixFrom(src6, 64), Trusted: true},
			{Prefix: netip.MustParsePrefix("10.0.0.128/25")},
		},
	})
}

// filter runs a frame through a program in traffic control. A test run receives on lo, whose MAC address is 0.
func (r *rig) filter(program *ebpf.Program, frame []byte) (uint32, []byte) {
	r.t.Helper()
	run := ebpf.RunOptions{Data: slices.Concat(make([]byte, 6), frame[6:]), DataOut: make([]byte, len(frame)+256)}
	verdict, err := program.Run(&run)
	if err != nil {
		r.t.Fatal(err)
	}
	return verdict, run.DataOut
}

func TestABackendDecapsulatesPackets(t *testing.T) {
	t.Parallel()
	node, r := newRig(t, edge1), newAgentRig(t)
	for _, forward := range []string{"ipip", "gue"} {
		for _, vip := range []steering.VIP{web4, web6} {
			for _, b := range []string{b1, s1} {
				f := to(vip, 40000, "S")
				_, _, sent := node.serve(service(vip, forward, b)).run(f)
				if verdict, out := r.filter(r.AcceptPacket, sent); verdict != tcNext ||
					!bytes.Equal(out[12:], slices.Concat(f[12:14], aged(f[14:]))) {
					t.Errorf("%s by %s to %s: verdict %d:\n% x, want\n% x", vip, forward, b, verdict, out, aged(f[14:]))
				}
			}
		}
	}
	_, _, sent := node.serve(service(web4, "gue", b1)).run(to(web4, 1, "S"))
	_, _, inside := node.serve(service(web4, "ipip", b1)).run(to(web4, 1, "S"))
	stranger := edit(bytes.Clone(sent), 14+15, 200)
	for _, c := range []struct {
		sentence string
		frame    []byte
		verdict  uint32
	}{
		{"from a network that is not trusted", edit(bytes.Clone(sent), 14+12, 11), tcDrop},
		{"from a part of the network that is not trusted", stranger, tcDrop},
		{"not encapsulated", to(web4, 1, "S"), tcNext},
		{"for another VIP", edit(bytes.Clone(inside), 34+19, 99), tcNext},
		{"to another port", edit(bytes.Clone(sent), 14+20+3, 1), tcNext},
		{"a node's own encapsulation", edit(bytes.Clone(sent), 14+20+8, 2), tcNext},
		{"a fragment", edit(bytes.Clone(sent), 14+6, 0x20), tcNext},
		{"inside of another", frame(eth(v4), ip4("10.0.0.1", b1, layers.IPProtocolIPv4),
			ip4("10.0.0.1", b1, layers.IPProtocolIPv4), ip4(client4, "192.0.2.10", layers.IPProtocolTCP), tcp(1, 80, "S")), tcNext},
		{"cut short", cut(bytes.Clone(inside), 14+20+19), tcNext},
		{"GRE", edit(bytes.Clone(inside), 14+9, 47), tcNext},
	} {
		if verdict, out := r.filter(r.AcceptPacket, c.frame); verdict != c.verdict || !bytes.Equal(out[6:], c.frame[6:]) {
			t.Errorf("%s: verdict %d, want %d, unchanged", c.sentence, verdict, c.verdict)
		}
	}
}

func TestABackendLowersItsMSSToFitTheTunnel(t *testing.T) {
	t.Parallel()
	r := newAgentRig(t)
	synAck := func(from string, mss uint16) []byte {
		segment := tcp(8443, 40000, "SA")
		segment.Options = []layers.TCPOption{{OptionType: layers.TCPOptionKindMSS, OptionData: binary.BigEndian.AppendUint16(nil, mss)}}
		if netip.MustParseAddr(from).Is6() {
			return frame(eth(v6), ip6(from, client6, layers.IPProtocolTCP), segment)
		}
		return frame(eth(v4), ip4(from, client4, layers.IPProtocolTCP), segment)
	}
	for _, c := range []struct {
		from      string
		mss, want uint16
	}{{web4.Addr.String(), 1460, 1428}, {web6.Addr.String(), 1440, 1408}, {web4.Addr.String(), 1200, 1200}, {b1, 1460, 1460}} {
		if _, out := r.filter(r.WatchReply, synAck(c.from, c.mss)); !bytes.Equal(out[6:], synAck(c.from, c.want)[6:]) {
			t.Errorf("from %s with the MSS %d: % x, want the MSS %d", c.from, c.mss, out, c.want)
		}
	}
}

package l4

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// hooks is a host on which XDP finds a route to every address. Test frames arrive at lo, and leave through a card.
type hooks struct {
	card   uint32
	work   chan func() // runs in the host's namespace
	useXDP func() bool // whether XDP is offered the next packet; by default, at random
	inXDP  int         // packets that XDP has sent
}

var hookHosts atomic.Int64

func newHooks(t *testing.T) *hooks {
	testenv.Need(t, testenv.Network|testenv.BPF)
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	network := l4test.New(fmt.Sprintf("l4h%d-%d", os.Getpid(), hookHosts.Add(1)))
	t.Cleanup(func() { check(network.Close()) })
	ns, err := network.Namespace("node")
	check(err)
	own := []netip.Prefix{netip.MustParsePrefix("10.9.0.1/24"), netip.MustParsePrefix("fd00:9::1/64")}
	check(errors.Join(network.Connect(l4test.End{In: ns, Name: "card", Address: own}, l4test.End{In: ns, Name: "wire"}, 65535), ns.Router()))
	seed := testenv.Seed()
	t.Logf("the hooks take turns with the seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	h := &hooks{work: make(chan func()), useXDP: func() bool { return random.IntN(2) == 0 }}
	for _, p := range own {
		router := p.Addr().Next()
		check(ns.Route(netip.PrefixFrom(router, 0).Masked(), router))
		check(ns.Do(func() error {
			l, err := netlink.LinkByName("card")
			if err != nil {
				return err
			}
			h.card = uint32(l.Attrs().Index)
			return netlink.NeighSet(&netlink.Neigh{
				LinkIndex: int(h.card), IP: router.AsSlice(), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 9}, State: netlink.NUD_PERMANENT,
			})
		}))
	}
	var done sync.WaitGroup
	done.Go(func() {
		_ = ns.Do(func() error {
			for f := range h.work {
				f()
			}
			return nil
		})
	})
	t.Cleanup(func() { close(h.work); done.Wait() })
	return h
}

func (r natRig) offerLinks(t *translator) {
	for _, index := range []uint32{1, r.card} {
		if err := t.Links.Put(index, bpf.NATLink{Ifindex: index, Flags: bpf.NATLinkRedirects}); err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r natRig) runProgram(p *ebpf.Program, f []byte) (verdict uint32, out []byte) {
	clear(f[:6]) // the address of lo
	run, failed := ebpf.RunOptions{Data: f, DataOut: make([]byte, len(f)+256)}, make(chan error)
	r.work <- func() {
		var err error
		verdict, err = p.Run(&run)
		failed <- err
	}
	if err := <-failed; err != nil {
		r.t.Fatal(err)
	}
	return verdict, run.DataOut
}

// translate returns the IP packet that one of the hooks sends; nil: none.
func (r natRig) translate(f []byte) []byte {
	const xdpDrop, xdpRedirect, tcRedirect = 1, 4, 7
	if r.useXDP() {
		switch verdict, out := r.runProgram(r.d.nat.TranslateFrame, f); {
		case verdict == xdpDrop:
			return nil
		case verdict == xdpRedirect:
			r.inXDP++
			return out[14:]
		case !bytes.Equal(out, f):
			r.t.Errorf("XDP has changed a frame that it passes on:\n% x, was\n% x", out, f)
		}
	}
	if verdict, out := r.runProgram(r.d.nat.Translate, f); verdict == tcRedirect {
		return out[14:]
	}
	return nil
}

// state returns the flow table without its times, and the backend's counters.
func (r natRig) state() string {
	var all []string
	err := eachEntry(r.d.flows.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
		e.Expires, e.Opened = 0, 0
		if terms.Protocol(key.Protocol) == terms.UDP {
			e.SYNACK, e.Established = 0, false // they depend on the flow's age
		}
		all = append(all, fmt.Sprint(*key, *e))
	})
	slices.Sort(all)
	for n := range r.have.backends {
		traffic, failed := r.traffic(n)
		all, err = append(all, fmt.Sprint(traffic)), errors.Join(err, failed)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return fmt.Sprint(all)
}

// randomNATPacket returns a packet of the flow between a client and the source port. Some are not for XDP.
func randomNATPacket(random *rand.Rand, vip steering.VIP, source int) (f []byte, isPlain bool) {
	from, to, sport, dport := client4, vip.Addr.String(), 40000, int(vip.Port)
	if vip.Addr.Is6() {
		from = client6
	}
	if random.IntN(2) == 0 {
		from, to, sport, dport = b1, src4.String(), 8080, source
		if vip.Addr.Is6() {
			from, to = s1, src6.String()
		}
	}
	payload := make([]byte, random.IntN(2)*random.IntN(1400))
	for i := range payload {
		payload[i] = byte(random.Uint32())
	}
	var transport gopacket.SerializableLayer = udp(sport, dport)
	if vip.Protocol == terms.TCP {
		segment := tcp(sport, dport, []string{"S", "SA", "SA", "A", "A", "A", "A", "FA", "R", "RA"}[random.IntN(10)])
		segment.Seq, segment.Ack = 100+random.Uint32N(3), 100+random.Uint32N(3)
		if segment.SYN {
			mss := binary.BigEndian.AppendUint16(nil, uint16(1200+random.IntN(300)))
			segment.Options = []layers.TCPOption{{OptionType: layers.TCPOptionKindMSS, OptionData: mss}}
		}
		transport = segment
	}
	ttl := uint8(1 + random.IntN(30))
	if vip.Addr.Is6() {
		ip := ip6(from, to, layers.IPProtocol(vip.Protocol))
		ip.HopLimit = ttl
		return frame(eth(v6), ip, transport, gopacket.Payload(payload)), ttl > 1
	}
	ip := ip4(from, to, layers.IPProtocol(vip.Protocol))
	ip.TTL, ip.Id = ttl, uint16(random.Uint32())
	if random.IntN(20) == 0 {
		ip.Options = []layers.IPv4Option{{OptionType: 148, OptionLength: 4, OptionData: []byte{0, 0}}}
	}
	f = frame(eth(v4), ip, transport, gopacket.Payload(payload))
	if vip.Protocol == terms.UDP && ip.Options == nil && random.IntN(4) == 0 {
		clear(f[40:42]) // no checksum
	}
	return f, ttl > 1 && ip.Options == nil
}

func TestBothHooksSendTheSameBytesAndLeaveTheSameState(t *testing.T) {
	t.Parallel()
	for vip, backend := range map[steering.VIP]string{web4: b1, log4: b1, web6: s1, log6: s1} {
		t.Run(vip.String(), func(t *testing.T) {
			s := service(vip, "nat", backend)
			s.Backends[0].Port, s.IdleTimeout = 8080, time.Hour
			tc, both := newNATRigOf(t, s), newNATRigOf(t, s)
			tc.useXDP = func() bool { return false }
			for _, r := range []natRig{tc, both} {
				if err := r.d.nat.Services.Put(uint32(1), bpf.NATService{IdleTimeout: 3600, MSS: 1350}); err != nil {
					t.Fatal(err)
				}
			}
			for seed := range uint64(50) {
				random, source, offered := rand.New(rand.NewPCG(seed, 0)), 2000, false
				both.useXDP = func() bool { return offered }
				for step := range 40 {
					// A new flow gets an unused port, because the reuse of one depends on the time.
					tc.usePorts(fmt.Sprint(2001 + step))
					both.usePorts(fmt.Sprint(2001 + step))
					f, isPlain := randomNATPacket(random, vip, source)
					before := both.inXDP
					offered = random.IntN(2) == 0
					want, got := tc.translate(f), both.translate(f)
					if !bytes.Equal(got, want) || both.state() != tc.state() {
						t.Fatalf("seed %d, step %d: the packet\n% x becomes\n% x, want\n% x; state\n%s, want\n%s",
							seed, step, f, got, want, both.state(), tc.state())
					}
					if inXDP := both.inXDP > before; inXDP != (offered && isPlain && want != nil) {
						t.Fatalf("seed %d, step %d: sent by XDP: %t\n% x", seed, step, inXDP, f)
					}
					if e, live := tc.d.flows.find(tupleAt(vip, 40000)); live {
						source = int(binary.BigEndian.Uint16(e.Other.Dport[:]))
					}
				}
				if err := errors.Join(emptyMap(tc.d.flows.table), emptyMap(both.d.flows.table)); err != nil {
					t.Fatal(err)
				}
			}
			if both.inXDP < 200 {
				t.Errorf("XDP has sent only %d packets", both.inXDP)
			}
		})
	}
}

func tupleAt(vip steering.VIP, port uint16) steering.Tuple {
	flow := flowTo(vip, port)
	if vip.Addr.Is6() {
		flow.Src = netip.AddrPortFrom(netip.MustParseAddr(client6), port)
	}
	return flow
}

func TestXDPChangesNothingIfItHasNoPath(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	r.segment(40000, 0, "S", 100, 0)
	r.segment(0, 2000, "A", 7<<20, 9<<20)
	r.segment(40000, 0, "R", 9<<20, 0)
	r.usePorts("2001")
	r.reachAll(func(b *bpf.Backend) { b.Ifindex = 1 }) // the kernel's route has another interface
	before := r.state()
	for _, port := range []int{40000, 40001} { // the first keeps its port, and the second is new
		syn := tcp(port, 8443, "S")
		syn.Seq = 100
		f := frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolTCP), syn)
		if _, out := r.runProgram(r.d.nat.TranslateFrame, f); !bytes.Equal(out, f) || r.state() != before {
			t.Errorf("the SYN of port %d became % x, and the state\n%s, was\n%s", port, out, r.state(), before)
		}
	}
}

func TestXDPLeavesAPendingChecksumToTrafficControl(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, log4)
	r.useXDP = func() bool { return true }
	r.d.setNodeFlag(bpf.NodeVeth, true)
	f := to(log4, 1, "")
	pseudo := gopacket.ComputeChecksum(f[26:34], uint32(layers.IPProtocolUDP)+uint32(len(f)-34))
	binary.BigEndian.PutUint16(f[40:], ^gopacket.FoldChecksum(pseudo))
	if r.translate(f) == nil || r.inXDP != 0 || r.translate(to(log4, 1, "")) == nil || r.inXDP != 1 {
		t.Errorf("XDP has sent %d of a pending and a finished datagram", r.inXDP)
	}
}

package readiness

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	vip4, vip6 = netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::10")
	sites      atomic.Int32
)

// site is a node with the uplinks eth0 and eth1 to a router.
type site struct {
	t            *testing.T
	node, router *l4test.Namespace
	prober       *Prober
	now          time.Time
}

func newSite(t *testing.T) *site {
	testenv.Need(t, testenv.Network)
	testenv.NeedPrograms(t, "ip", "nsenter")
	t.Parallel()
	s, network := &site{t: t, now: time.Now()}, l4test.New(fmt.Sprint("uplink", os.Getpid(), "-", sites.Add(1)))
	t.Cleanup(func() { network.Close() })
	var err error
	s.node, err = network.Namespace("node")
	s.must(err)
	s.router, err = network.Namespace("router")
	s.must(err)
	for i := range 2 {
		end := func(in *l4test.Namespace, host int) l4test.End {
			return l4test.End{In: in, Name: fmt.Sprint("eth", i), Address: []netip.Prefix{
				netip.MustParsePrefix(fmt.Sprintf("10.%d.0.%d/24", i, host)), netip.MustParsePrefix(fmt.Sprintf("fd0%d::%d/64", i, host)),
			}}
		}
		s.must(network.Connect(end(s.node, 11), end(s.router, 1), 1500))
	}
	s.ip(s.node, "route add local 192.0.2.10 dev lo; route add local 2001:db8::10 dev lo")
	s.must(s.node.Do(func() (err error) { s.prober, err = OpenProber(); return err }))
	t.Cleanup(func() { s.prober.Close() })
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) ip(in *l4test.Namespace, commands string) {
	s.t.Helper()
	for line := range strings.SplitSeq(commands, ";") {
		if out, err := in.Command("ip", strings.Fields(line)...).CombinedOutput(); err != nil {
			s.t.Fatalf("ip %s: %v: %s", line, err, out)
		}
	}
}

// await measures until the fault is the wanted one; without a fault, until a new probe has passed. The clock of the prober runs
// fast.
func (s *site) await(t UplinkTargets, fault string) (last UplinkStatus) {
	s.t.Helper()
	began := s.now
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		s.now = s.now.Add(500 * time.Millisecond)
		s.must(s.node.Do(func() error { last = s.prober.Probe(t, s.now); return nil }))
		if last.fault == fault && (fault != "" || last.passed.After(began)) {
			return last
		}
	}
	s.t.Fatalf("the status is %+v, want the fault %q", last, fault)
	return last
}

func TestAGatewayThatFallsSilentIsAFault(t *testing.T) {
	for _, c := range []struct {
		vip              netip.Addr
		gateway, network string
	}{{vip4, "10.0.0.1", "/24"}, {vip6, "fd00::1", "/64 nodad"}, {vip4, "fe80::1", "/64 nodad"}} {
		t.Run(c.gateway, func(t *testing.T) {
			s, targets := newSite(t), UplinkTargets{vips: []netip.Addr{c.vip}}
			if routed, known := s.await(targets, "").routed[c.vip]; routed || !known {
				t.Errorf("without a default route: routed %t, known %t", routed, known)
			}
			route := "route add default via " + c.gateway + " dev eth0"
			if c.vip.Is4() && strings.Contains(c.gateway, ":") {
				route = "-4 route add default via inet6 " + c.gateway + " dev eth0" // RFC 8950
			}
			s.ip(s.router, "addr replace "+c.gateway+c.network+" dev eth0")
			s.ip(s.node, route)
			if !s.await(targets, "").routed[c.vip] {
				t.Error("the default route is not found")
			}
			s.ip(s.router, "addr flush dev eth0")
			s.await(targets, "the gateway "+c.gateway+" does not respond on eth0")
			s.ip(s.router, "addr add "+c.gateway+c.network+" dev eth0")
			s.await(targets, "")
			s.ip(s.router, "link set eth0 down")
			s.await(targets, "eth0 has no link")
		})
	}
}

func TestEachHopThatAMultipathRouteUsesNeedsALink(t *testing.T) {
	for _, name := range []string{"eth0", "eth1"} {
		t.Run(name, func(t *testing.T) {
			s, targets := newSite(t), UplinkTargets{vips: []netip.Addr{vip4}}
			s.ip(s.node, "route add default nexthop via 10.0.0.1 nexthop via 10.1.0.1")
			s.await(targets, "")
			s.ip(s.router, "link set "+name+" down")
			s.await(targets, name+" has no link")
			s.must(s.node.Do(func() error {
				return os.WriteFile("/proc/sys/net/ipv4/conf/all/ignore_routes_with_linkdown", []byte("1"), 0o600)
			}))
			s.ip(s.node, "route del default; route add default nexthop via 10.0.0.1 nexthop via 10.1.0.1")
			s.await(targets, "")
		})
	}
}

func TestAGatewayWithAStaticEntryGetsNoProbes(t *testing.T) {
	s := newSite(t)
	s.ip(s.node, "neigh add 10.0.0.2 lladdr 02:00:00:00:00:02 dev eth0 nud permanent; route add default via 10.0.0.2")
	for range 2 * silentProbes {
		s.await(UplinkTargets{vips: []netip.Addr{vip4}}, "")
	}
}

func TestOneOfTwoRoutersIsEnough(t *testing.T) {
	s := newSite(t)
	targets := UplinkTargets{routers: []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd01::1")}}
	s.ip(s.router, "link set eth0 down")
	s.await(targets, "")
	s.ip(s.router, "link set eth1 down")
	s.await(targets, "eth0 has no link")
}

func TestOneOfTwoUnnumberedRoutersIsEnough(t *testing.T) {
	s, both := newSite(t), []string{"eth0", "eth1"}
	s.ip(s.router, "link set eth0 down")
	s.await(UplinkTargets{routers: []netip.Addr{netip.MustParseAddr("10.0.0.1")}, uplinks: both[1:]}, "")
	s.await(UplinkTargets{uplinks: both, fastpath: both}, "")
	s.ip(s.router, "link set eth1 down")
	s.await(UplinkTargets{uplinks: both}, "eth0 has no link")
}

func TestADefaultRouteDoesNotHideThatTheInterfaceOfARouterIsDown(t *testing.T) {
	s, targets := newSite(t), UplinkTargets{routers: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}
	s.ip(s.node, "route add default via 10.1.0.1")
	s.await(targets, "")
	s.ip(s.node, "link set eth0 down")
	s.await(targets, "eth0 has no link")
	s.ip(s.node, "link set eth0 up")
	s.await(targets, "")
}

func TestALANWithoutAGatewayNeedsAProbeTarget(t *testing.T) {
	s, witness := newSite(t), netip.MustParseAddr("10.0.0.1")
	targets := UplinkTargets{announce: []string{"eth0"}, probeTargets: []netip.Addr{netip.MustParseAddr("10.0.0.2"), witness}}
	if got := fmt.Sprint(s.await(targets, "").probeTargets); got != "[10.0.0.11 fd00::11 10.0.0.1]" {
		t.Errorf("probe_targets %s", got)
	}
	s.ip(s.router, "addr flush dev eth0")
	s.ip(s.node, "neigh add 10.0.0.7 lladdr 02:00:00:00:00:07 dev eth0 nud stale")
	if got := s.await(targets, "no host responds on eth0").probeTargets; !slices.Contains(got, netip.MustParseAddr("10.0.0.7")) {
		t.Errorf("the probeTargets %s lack the known neighbour", got)
	}
	s.await(UplinkTargets{announce: []string{"eth9"}}, "eth9 does not exist")
}

func TestEachPathHasAResultOfItsOwn(t *testing.T) {
	s, targets := newSite(t), UplinkTargets{vips: []netip.Addr{vip4}, announce: []string{"eth0"}}
	s.ip(s.node, "route add default via 10.1.0.2")
	const dead = "the gateway 10.1.0.2 does not respond on eth1"
	if got := s.await(targets, dead).paths; got["gateway4"].fault != dead || got["lan0"].fault != "" || got["lan0"].passed.IsZero() {
		t.Errorf("%+v", got)
	}
}

func TestAnInterfaceForStaticRoutesNeedsALinkUnlessAnotherHasTheDefaultRoute(t *testing.T) {
	s, targets := newSite(t), UplinkTargets{vips: []netip.Addr{vip4}, fastpath: []string{"eth0", "eth1"}}
	s.ip(s.router, "link set eth0 down")
	s.await(targets, "eth0 has no link")
	s.must(s.node.Do(func() error {
		for address, want := range map[string]bool{"10.0.0.21": false, "10.1.0.21": true, "10.2.0.21": false, "127.0.0.1": true} {
			if got := s.prober.Routable(netip.MustParseAddr(address), netip.Addr{}); got != want {
				t.Errorf("%s is routable: %t", address, got)
			}
		}
		return nil
	}))
	s.ip(s.node, "route add default via 10.1.0.1")
	s.await(targets, "")
}

func TestRoutesAreLookedUpInTheirVRF(t *testing.T) {
	s, backend := newSite(t), netip.MustParseAddr("10.0.0.21")
	if s.node.Command("ip", "link", "add", "blue", "type", "vrf", "table", "10").Run() != nil {
		t.Skip("the kernel has no VRFs")
	}
	s.ip(s.node, "link set blue up; link set eth0 master blue; addr add fd00::11/64 dev eth0 nodad; "+
		"route add default via 10.0.0.1 vrf blue; route add ::/0 via fd00::1 vrf blue")
	targets := UplinkTargets{vips: []netip.Addr{vip4, vip6}, fastpath: []string{"eth0"}}
	if routed := s.await(targets, "").routed; !routed[vip4] || !routed[vip6] {
		t.Errorf("the default routes of the VRF: %v", routed)
	}
	if s.prober.Routable(backend, netip.Addr{}) {
		t.Error("a process outside the VRF has a route to a backend in it")
	}
	s.prober.vrf = s.prober.replyVRF(targets)
	if !s.prober.Routable(backend, netip.Addr{}) {
		t.Error("a process in the VRF has no route to a backend in it")
	}
	s.ip(s.router, "addr flush dev eth0")
	s.await(targets, "the gateway 10.0.0.1 does not respond on eth0")
}

func TestRepliesAfterAPauseDoNotPassAtOnce(t *testing.T) {
	g, now, gateway := group{}, time.Now(), netip.MustParseAddr("10.0.0.1")
	var got []byte
	for _, reply := range "+-+--+++" {
		g.sent([]netip.Addr{gateway}, now)
		replies := map[probedHost][6]byte{}
		if reply == '+' {
			replies[hostOn(1, gateway)] = [6]byte{}
		}
		now = now.Add(500 * time.Millisecond)
		g.evaluate(1, replies, now)
		got = append(got, '-')
		if g.passed.Equal(g.last) {
			got[len(got)-1] = '+'
		}
	}
	if want := "+-+----+"; string(got) != want {
		t.Errorf("the probes pass as %s, want %s", got, want)
	}
}

func TestLostProbesAreNoFaultWhileTheInterfaceCarriesTraffic(t *testing.T) {
	for perSecond, want := range map[uint64]bool{0: true, 20: true, 200: false} {
		g, now := group{}, time.Now()
		for i := range uint64(2 * silentProbes) {
			g.sent([]netip.Addr{netip.MustParseAddr("10.0.0.1")}, now)
			now = now.Add(time.Second / 4)
			g.count(i*perSecond/4, now)
			g.evaluate(1, nil, now)
		}
		if g.silent != want {
			t.Errorf("at %d packets per second, the gateway is silent: %t", perSecond, g.silent)
		}
		g.evaluate(1, nil, now.Add(slowAfter))
		if !g.silent {
			t.Errorf("%d packets per second excuse a silent gateway for ever", perSecond)
		}
	}
}

func TestALostProbeIsRepeatedSoon(t *testing.T) {
	gateway := netip.MustParseAddr("10.0.0.1")
	g := &group{probeTarget: gateway}
	p := probes{groups: map[groupKey]*group{{}: g}, now: time.Now()}
	reply := map[probedHost][6]byte{hostOn(1, gateway): {}}
	for i, step := range []struct {
		after   time.Duration
		replies map[probedHost][6]byte
		repeat  bool
	}{{0, nil, false}, {measureEvery, reply, false}, {measureEvery, nil, true}, {quickEvery, reply, false}} {
		p.now = p.now.Add(step.after)
		g.evaluate(1, step.replies, p.now)
		g.sent([]netip.Addr{gateway}, p.now)
		if repeat := p.isOverdue(); repeat != step.repeat {
			t.Errorf("step %d: repeat %t", i, repeat)
		}
	}
}

// Peers confirm a silent gateway as soon as the link is repaired, because only then do they receive the report.
func TestOnlyAProbeAfterTheConfirmationWithdrawsForASilentGateway(t *testing.T) {
	s, targets := newSite(t), UplinkTargets{vips: []netip.Addr{vip4}}
	s.ip(s.node, "route add default via 10.0.0.1")
	s.ip(s.router, "addr flush dev eth0")
	tr := newTracker("a", false, s.now)
	for i, want := range []bool{false, false, true} { // the second measurement sends the first probe that counts
		silent := s.await(targets, "the gateway 10.0.0.1 does not respond on eth0")
		in := input{results: map[Check]result{linkCheck: silent.result()}}
		if lasts, _ := tr.outlasts([]Check{linkCheck}, in, s.now); lasts != want {
			t.Errorf("measurement %d: the fault has outlasted its confirmation: %t, want %t", i, lasts, want)
		}
	}
}

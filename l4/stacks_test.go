package l4_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// A lanSite has two nodes and a backend with the agent in one LAN, whose switch is a bridge of the router.
// The first node has the interface up0, which does not exist yet. It forwards ports 81 to 84 of both
// VIPs by nat, ipip, gue and l2.
type lanSite struct {
	*site
	backend *l4test.Namespace
}

func newLANSite(t *testing.T) *lanSite {
	s := &lanSite{site: newSite(t, 2)}
	a, b := s.nodes[0], s.nodes[1]
	s.backend = s.namespace("backend")
	s.connect(s.router, "backend", s.backend, 9, 1600)
	s.ip(s.router, "link add lan address 02:00:00:00:07:01 type bridge mcast_snooping 0", "link set lan up", "link set edge-2 master lan",
		"link set backend master lan", "address add 10.0.7.1/24 dev lan", "address add fd00:7::1/64 dev lan nodad",
		"address add fe80::1/64 dev lan nodad", "route add 192.0.2.10 dev lan", "route add 2001:db8::10 dev lan",
		"address flush dev edge-1", "address flush dev edge-2", "address flush dev backend")
	s.join(b.ns, "eth0", 12)
	s.join(s.backend, "eth0", 21)
	s.ip(a.ns, "address flush dev eth0")
	for _, n := range s.nodes {
		n.member.Address = prefix("10.0.7.1%d/24", n.index).Addr()
	}
	b.reopen(func(o *l4.Options) { o.Address = b.member.Address })
	a.reopen(func(o *l4.Options) {
		o.Address, o.Mode, o.Required, o.Clustered = a.member.Address, terms.FastpathAuto, false, true
		o.Interfaces, o.Announce = []string{"up0"}, []string{"up0"}
	})
	s.startAgent(a.options.Pins + "-agent")
	for i, forward := range []string{"nat", "ipip", "gue", "l2"} {
		port := uint16(81 + i)
		stop, err := s.backend.ServeEcho(netip.AddrPortFrom(netip.IPv6Unspecified(), port))
		s.check(err)
		t.Cleanup(stop)
		for vip, host := range map[netip.Addr]string{vip4.Addr(): "10.0.7.21", vip6.Addr(): "fd00:7::21"} {
			backend := steering.SteeredBackend{
				ID: terms.BackendID{Address: host}, Address: netip.MustParseAddr(host), Weight: 1, TakesNew: true, KeepsFlows: true,
			}
			if forward == "nat" {
				backend.Port = port
			}
			for _, n := range s.nodes {
				n.steering.Services = append(n.steering.Services, steering.SteeredService{
					Name: forward, VIP: steering.VIP{Addr: vip, Port: port, Protocol: terms.TCP}, Forward: forward, IdleTimeout: time.Hour,
					Backends: []steering.SteeredBackend{backend},
				})
			}
		}
	}
	return s
}

// join gives an interface the addresses of a host of the LAN.
func (s *site) join(ns *l4test.Namespace, iface string, host int) {
	s.ip(ns, "address flush scope global dev "+iface, "link set "+iface+" up",
		fmt.Sprintf("address add 10.0.7.%d/24 dev %s", host, iface), fmt.Sprintf("address add fd00:7::%d/64 dev %s nodad", host, iface),
		fmt.Sprintf("address add fe80::%d/64 dev %s nodad", host, iface),
		"route replace default via 10.0.7.1", "route replace ::/0 via fd00:7::1")
}

func (s *lanSite) startAgent(pins string) {
	s.check(s.backend.Do(func() error {
		d, err := l4.Open(l4.Options{Required: true, Backend: true, Interfaces: []string{"eth0"}, Pins: pins})
		if err != nil {
			return err
		}
		defer d.Close()
		return d.Apply(steering.Steering{
			VIPs: []steering.VIP{{Addr: vip4.Addr(), Protocol: terms.TCP}, {Addr: vip6.Addr(), Protocol: terms.TCP}},
			Sources: []steering.SteeredSource{
				{Prefix: prefix("10.0.%d.0/24", 7), Trusted: true}, {Prefix: prefix("fd00:%d::/64", 7), Trusted: true},
			},
		})
	}))
}

// announce lets a node reply for both VIPs on an interface, as if its workers ran for a long time to come.
func (n *node) announce(iface string) {
	n.site.check(n.ns.Do(func() error {
		l, err := netlink.LinkByName(iface)
		if err != nil {
			return err
		}
		l4.LoopsRunForAnHour(n.datapath)
		return n.datapath.ReplyFor(map[int][]netip.Addr{l.Attrs().Index: {vip4.Addr(), vip6.Addr()}})
	}))
}

func (n *node) merges(iface string) (on bool) {
	n.site.check(n.ns.Do(func() (err error) {
		on, err = netdev.Feature(iface, "rx-gro")
		return err
	}))
	return on
}

func TestEveryModeWorksOnStackedInterfaces(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newLANSite(t)
	a, b := s.nodes[0], s.nodes[1]
	const bond, vlan = "type bond mode active-backup", "type vlan id 10"
	enslave := func(master string) string {
		return "link set eth0 down;link set eth0 master " + master + ";link set eth0 up"
	}
	low := enslave("low") + ";link set low mtu 1600 up"
	for _, c := range []struct {
		name, create, stack string // commands of ip
		mode                terms.FastpathMode
		filter              bool // in place of TCX, from this case on
	}{
		{"bridge", "up0 type bridge", enslave("up0"), terms.FastpathGeneric, false},
		{"bond", "up0 " + bond, enslave("up0"), terms.FastpathNative, false},
		{"VLAN", "link eth0 up0 " + vlan, "link set eth0 up", terms.FastpathNative, false},
		{"VLAN on a bond", "low " + bond, low + ";link add link low up0 " + vlan, terms.FastpathNative, false},
		{"bridge on a bond", "low " + bond, low + ";link add up0 type bridge;link set low master up0", terms.FastpathGeneric, false},
		{"macvlan", "link eth0 mv0 type macvlan mode bridge", "link property add dev mv0 altname up0", terms.FastpathGeneric, true},
	} {
		if a.ns.Command("ip", strings.Fields("link add "+c.create)...).Run() != nil {
			t.Logf("%s: the kernel lacks this type", c.name)
			continue
		}
		s.ip(a.ns, append(strings.Split(c.stack, ";"), "link set eth0 mtu 1600", "link set up0 mtu 1600")...)
		s.join(a.ns, "up0", 11)
		if strings.Contains(c.name, "VLAN") {
			s.ip(s.router, "link set edge-1 nomaster", "link add link edge-1 tagged "+vlan, "link set tagged master lan up")
		} else {
			s.ip(s.router, "link set edge-1 master lan")
		}
		if c.filter {
			s.check(l4.AvoidTCX(a.datapath))
		}
		a.reconcile()
		a.wantInterfaces("up0 " + string(c.mode))
		replies := a.count(terms.XDPNeighbourReply)
		a.announce("up0")
		s.ip(s.router, "neighbour flush all")
		s.ip(b.ns, "neighbour flush all")
		s.ip(s.backend, "neighbour flush all")
		s.steer(s.only(b))
		if a.merges("eth0") != (c.mode == terms.FastpathNative) {
			t.Errorf("%s: GRO of the card is %t", c.name, a.merges("eth0"))
		}
		s.wantEveryMode(c.name)
		if a.count(terms.XDPNeighbourReply) < replies+2 {
			t.Errorf("%s: the program has not replied to both lookups", c.name)
		}
		for _, l := range []struct {
			ns   *l4test.Namespace
			name string
		}{{a.ns, "up0"}, {a.ns, "low"}, {s.router, "tagged"}} {
			_ = l.ns.Command("ip", "link", "delete", l.name).Run() // some cases lack it
		}
		s.ip(a.ns, "link set eth0 up")
		a.reconcile()
		a.wantInterfaces("up0 off")
		if !a.merges("eth0") || attached(a) != 0 {
			t.Errorf("%s: afterwards, GRO of the card is %t and its program %d", c.name, a.merges("eth0"), attached(a))
		}
	}
}

// wantEveryMode sends data to the listener of the second node, and to each service.
func (s *lanSite) wantEveryMode(stack string) {
	s.t.Helper()
	for _, vip := range []netip.Addr{vip4.Addr(), vip6.Addr()} {
		for port := uint16(81); port <= 84; port++ {
			e, err := s.client.DialEcho("tcp", netip.AddrPortFrom(vip, port), echoTimeout)
			if err == nil {
				err = e.Exchange(20000, echoTimeout)
				e.Close()
			}
			if err != nil {
				s.t.Fatalf("%s: port %d of %s: %v", stack, port, vip, err)
			}
		}
		c := s.dial(netip.AddrPortFrom(vip, 80))
		c.echo()
		if c.node != "edge-2" {
			s.t.Errorf("%s: %s was answered by %s", stack, vip, c.node)
		}
	}
}

func TestNoOtherCardRepliesForAVIP(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	n := s.nodes[0]
	s.steer()
	s.check(s.net.Connect(l4test.End{In: n.ns, Name: "eth1", Address: []netip.Prefix{prefix("10.8.%d.2/24", 0)}},
		l4test.End{In: s.router, Name: "other", Address: []netip.Prefix{prefix("10.8.%d.1/24", 0)}}, 1500))
	s.check(s.router.Sysctl("net.ipv4.neigh.other.retrans_time_ms", "100"))
	s.ip(s.router, "neighbour add 192.0.2.10 dev other use")
	state := 0
	poll.Until(echoTimeout, 10*time.Millisecond, func() bool {
		s.check(s.router.Do(func() error {
			all, err := netlink.NeighList(0, netlink.FAMILY_V4)
			if i := slices.IndexFunc(all, func(n netlink.Neigh) bool { return n.IP.Equal(vip4.Addr().AsSlice()) }); i >= 0 {
				state = all[i].State
			}
			return ignoreInterruption(err)
		}))
		return state&^unix.NUD_INCOMPLETE != 0
	})
	if state != unix.NUD_FAILED {
		t.Errorf("the lookup at a card that appeared later ended in state %#x", state)
	}
}

func ignoreInterruption(err error) error {
	if err == netlink.ErrDumpInterrupted {
		return nil
	}
	return err
}

func TestTheAgentAssignsItsVIPsAndRemovesOnlyItsOwn(t *testing.T) {
	t.Parallel()
	s := newLANSite(t)
	options := l4.Options{Backend: true, Interfaces: []string{"eth0"}, Pins: s.nodes[0].options.Pins + "-agent"}
	want := func(when string, has4, has6 bool) {
		t.Helper()
		out, err := s.backend.Command("ip", "address", "show", "dev", "lo").Output()
		if err != nil || strings.Contains(string(out), vip4.Addr().String()) != has4 ||
			strings.Contains(string(out), vip6.Addr().String()) != has6 {
			t.Errorf("%s: %v\n%s", when, err, out)
		}
	}
	remove := func() { s.check(s.backend.Do(func() error { return l4.Detach(options) })) }
	want("with the agent", true, true)
	remove()
	want("without it", false, false)
	s.ip(s.backend, "address add "+vip4.Addr().String()+" dev lo")
	s.startAgent(options.Pins)
	remove()
	want("with an address of the operator", true, false)
}

func TestAnIPv6VIPIsAnnouncedAfterItsLinkWasDown(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newLANSite(t)
	b := s.nodes[1]
	b.announce("eth0")
	s.ip(b.ns, "link set eth0 down", "link set eth0 up")
	b.announce("eth0")
}

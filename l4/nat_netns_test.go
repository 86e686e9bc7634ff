package l4_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// A natSite has NAT services for TCP and UDP at port 7 of both VIPs. Each has two backends, at
// ports 7001 and 7002 of one host.
type natSite struct {
	*site
	host     *l4test.Namespace
	services []steering.SteeredService
}

const echoTimeout = 20 * time.Second

func newNATSite(t *testing.T, nodes, mtu int) *natSite {
	s := &natSite{site: newSiteOf(t, nodes, mtu)}
	s.host = s.namespace("backend")
	s.connect(s.router, "backend", s.host, 9, 1500)
	for vip, host := range map[netip.Addr]string{vip4.Addr(): "10.0.9.2", vip6.Addr(): "fd00:9::2"} {
		var backends []steering.SteeredBackend
		for _, port := range []uint16{7001, 7002} {
			at := netip.AddrPortFrom(netip.MustParseAddr(host), port)
			stop, err := s.host.ServeEcho(at)
			s.check(err)
			t.Cleanup(stop)
			backends = append(backends, steering.SteeredBackend{
				ID: terms.BackendID{Address: at.String()}, Address: at.Addr(), Port: port, Weight: 1, TakesNew: true, KeepsFlows: true,
			})
		}
		for _, protocol := range []terms.Protocol{terms.TCP, terms.UDP} {
			s.services = append(s.services, steering.SteeredService{
				Name: "echo", VIP: steering.VIP{Addr: vip, Port: 7, Protocol: protocol}, Forward: "nat",
				IdleTimeout: time.Hour, Backends: backends,
			})
		}
	}
	s.edit(func(*steering.SteeredService) {})
	s.arriveAt(s.nodes[0])
	s.steer(s.only(s.nodes[0]))
	return s
}

// edit changes every service on every node.
func (s *natSite) edit(change func(*steering.SteeredService)) {
	s.services = slices.Clone(s.services)
	for i := range s.services {
		s.services[i].Backends = slices.Clone(s.services[i].Backends)
		change(&s.services[i])
	}
	for _, n := range s.nodes {
		n.steering.Services = s.services
		n.apply()
	}
}

func (s *natSite) dialEcho(network string, vip netip.Addr) *l4test.Echo {
	s.t.Helper()
	e, err := s.client.DialEcho(network, netip.AddrPortFrom(vip, 7), echoTimeout)
	s.check(err)
	s.t.Cleanup(func() { e.Close() })
	return e
}

// flows opens a flow to each service.
func (s *natSite) flows() (all []*l4test.Echo) {
	s.t.Helper()
	for _, one := range s.services {
		all = append(all, s.dialEcho(one.VIP.Protocol.String(), one.VIP.Addr))
	}
	s.exchange(all, 100)
	return all
}

func (s *natSite) exchange(flows []*l4test.Echo, size int) {
	s.t.Helper()
	for _, e := range flows {
		s.check(e.Exchange(size, echoTimeout))
	}
}

// wantEnded verifies that TCP connections are reset, and that UDP flows begin again.
func (s *natSite) wantEnded(flows []*l4test.Echo) {
	s.t.Helper()
	for _, e := range flows {
		if err := e.Exchange(10, echoTimeout); !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, l4test.ErrMoved) {
			s.t.Errorf("%s to %s: %v", e.LocalAddr().Network(), e.RemoteAddr(), err)
		}
	}
}

func (s *natSite) until(sentence string, holds func() bool) {
	s.t.Helper()
	if !poll.Until(echoTimeout, 10*time.Millisecond, holds) {
		s.t.Fatalf("not within %s: %s", echoTimeout, sentence)
	}
}

func isTCP(e *l4test.Echo) bool { return e.LocalAddr().Network() == "tcp" }

func (n *node) restart() {
	n.site.check(n.datapath.Close())
	n.open()
	n.apply()
}

func TestNATFlowsOutliveChangesOfOwnerAndArrival(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 3, 1600)
	a, c := s.nodes[0], s.nodes[2]
	var flows []*l4test.Echo
	var sets [][]steering.Member
	for _, n := range s.nodes {
		n.steering.Fragments = []netip.Addr{vip4.Addr(), vip6.Addr()}
	}
	for _, owner := range s.nodes {
		sets = slices.Insert(sets, 0, s.only(owner))
		s.steer(sets...)
		for _, ingress := range s.nodes {
			s.arriveAt(ingress)
			for _, e := range s.flows() {
				if from := e.Source.Addr(); from != owner.member.Address && from != prefix("fd00:%d::2/64", owner.index).Addr() {
					t.Errorf("a new flow through %s came from %s, want %s", ingress.member.Name, from, owner.member.Name)
				}
				flows = append(flows, e)
			}
			s.exchange(flows, 100)
			s.exchange(flows, 4000) // datagrams in three fragments
			s.dial(vip4).Close()    // the listener at the same address
		}
	}
	s.publish()
	s.steer(s.only(c)) // the flows of one client and one VIP share a row, and have three holders
	for _, ingress := range s.nodes {
		s.arriveAt(ingress)
		s.exchange(flows, 100)
		s.exchange(flows, 4000)
		ingress.steering.Published = nil // a new supervisor has no records yet
		ingress.restart()
		ingress.awaitWays()
		s.exchange(flows, 100)
	}
	if n, err := a.datapath.EndNATFlows(); n != 12 || err != nil {
		t.Errorf("ended %d flows: %v", n, err)
	}
	s.wantEnded(flows[:12])
	s.exchange(flows[12:], 100)
}

func TestFullDatagramsAndFragmentsPassATunnelBetweenNodesWithTheSameMTU(t *testing.T) {
	t.Parallel()
	s := newNATSite(t, 2, 1500)
	s.check(s.client.Sysctl("net.ipv4.ip_no_pmtu_disc", "1")) // its datagrams permit fragmentation
	s.steer(s.only(s.nodes[1]))
	flows := []*l4test.Echo{s.dialEcho("udp", vip4.Addr())}
	for _, size := range []int{100, 1432, 1433, 1472, 1473, 4000, 20000} {
		s.exchange(flows, size)
	}
	if n := s.nodes[0].count(terms.XDPICMPTooBig); n != 0 {
		t.Errorf("the client got %d ICMP errors", n)
	}
}

func TestTheFlowsOfNATAreListedAndClosedLikeConnections(t *testing.T) {
	t.Parallel()
	s := newNATSite(t, 1, 1500)
	flows := s.flows()
	query := func(q stats.ConnectionQuery) stats.Connections {
		found, err := s.nodes[0].datapath.NATConnections(q)
		s.check(err)
		return found
	}
	all := query(stats.ConnectionQuery{Limit: 10})
	for _, e := range flows {
		if !slices.ContainsFunc(all.List, func(c stats.Connection) bool {
			return c.Client.String() == e.LocalAddr().String() && c.Protocol == e.LocalAddr().Network()+"/nat" && c.Listener == "echo" &&
				strings.HasSuffix(c.Backend, e.Server.String()) && c.State == "established" && c.Age < time.Hour
		}) {
			t.Errorf("%s to %s is not among %+v", e.LocalAddr(), e.Server, all.List)
		}
	}
	if first := query(stats.ConnectionQuery{Limit: 1}); first.Matched != len(flows) || len(first.List) != 1 {
		t.Errorf("with a limit of 1: %+v", first)
	}
	for _, none := range []stats.ConnectionSelector{{Route: "web"}, {RequestAge: 1}, {Age: time.Hour}, {Backend: "10.0.9.2:1"}} {
		if found := query(stats.ConnectionQuery{ConnectionSelector: none, Close: true}); found.Matched != 0 {
			t.Errorf("%+v selects %+v", none, found)
		}
	}
	ipv4 := stats.ConnectionSelector{Client: netip.MustParsePrefix("10.0.0.0/8")}
	if closed := query(stats.ConnectionQuery{ConnectionSelector: ipv4, Close: true}); closed.Matched != len(flows)/2 {
		t.Errorf("closed %+v", closed)
	}
	for _, e := range flows {
		if e.Server.Addr().Is4() {
			s.wantEnded([]*l4test.Echo{e})
		} else {
			s.exchange([]*l4test.Echo{e}, 10)
		}
	}
}

func TestNATKeepsThePortsOfARange(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 2, 1600)
	s.steer(s.only(s.nodes[1]))
	s.edit(func(one *steering.SteeredService) {
		one.VIP.Port, one.LastPort, one.Backends = 7000, 7002, one.Backends[:1]
		one.Backends[0].Port = 0
	})
	var flows []*l4test.Echo
	for _, one := range s.services {
		for _, port := range []uint16{7001, 7002} {
			e, err := s.client.DialEcho(one.VIP.Protocol.String(), netip.AddrPortFrom(one.VIP.Addr, port), echoTimeout)
			s.check(err)
			defer e.Close()
			s.check(e.Exchange(100, echoTimeout))
			if e.Server.Port() != port {
				t.Errorf("a flow to port %d has reached %s", port, e.Server)
			}
			flows = append(flows, e)
		}
	}
	s.edit(func(one *steering.SteeredService) { one.LastPort = 8000 })
	s.exchange(flows, 100)
}

func TestNATFlowsKeepTheirBackendUntilItIsDown(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 1, 1500)
	d := s.nodes[0].datapath
	s.edit(func(one *steering.SteeredService) { one.Backends[1].TakesNew = false })
	first := s.flows()
	s.edit(func(one *steering.SteeredService) { one.Backends[0].TakesNew, one.Backends[1].TakesNew = false, true })
	if open := d.NATFlows(); len(open) != 2 || open[terms.BackendID{Address: "10.0.9.2:7001"}] != 2 {
		t.Errorf("open flows: %v", open)
	}
	second := s.flows()
	s.exchange(first, 1000)
	for i, e := range first {
		why, err := d.Explain(steering.Tuple{
			Protocol: s.services[i].VIP.Protocol, Src: netip.MustParseAddrPort(e.LocalAddr().String()),
			Dst: netip.MustParseAddrPort(e.RemoteAddr().String()),
		})
		s.check(err)
		if e.Server.Port() != 7001 || second[i].Server.Port() != 7002 || why.BackendName() != e.Server.String() ||
			!strings.Contains(fmt.Sprint(why.Why), e.Source.String()) {
			t.Errorf("backends %s, then %s; explained as %q", e.Server, second[i].Server, why.Why)
		}
	}
	next := steering.Tuple{Protocol: s.services[0].VIP.Protocol, Dst: netip.MustParseAddrPort(first[0].RemoteAddr().String())}
	next.Src = netip.AddrPortFrom(netip.MustParseAddrPort(first[0].LocalAddr().String()).Addr(), 1)
	if why, err := d.Explain(next); err != nil || why.BackendName() != second[0].Server.String() || why.Reason != terms.XDPNAT {
		t.Errorf("a new flow is explained as %+v, %v", why, err)
	}
	s.edit(func(one *steering.SteeredService) { one.Backends[0].KeepsFlows = false })
	s.wantEnded(first)
	s.edit(func(one *steering.SteeredService) { one.IdleTimeout = time.Second })
	for _, e := range slices.Concat(first, second) {
		e.Write([]byte("applies the new timeout"))
	}
	s.until("the table is empty", func() bool { return l4.NATEntries(d) == 0 })
}

// Widen changes the layout for the whole process, so this test does not run in parallel.
func TestNATFlowsOutliveRestartsAndOtherLayouts(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newNATSite(t, 1, 1500)
	n := s.nodes[0]
	flows := s.flows()
	s.check(n.datapath.Close())
	flows = append(flows, s.flows()...)
	n.options.NATFlows = 100
	n.restart()
	s.exchange(flows, 1000)
	defer l4.Widen()()
	n.restart()
	n.restart()
	s.exchange(append(flows, s.flows()...), 1000)
	if got := n.natFilters(); got != 1 {
		t.Errorf("%d filters after three restarts", got)
	}
	n.steering.Services = nil
	n.apply()
	if got := n.natFilters(); got != 0 {
		t.Errorf("%d filters without a service", got)
	}
	s.edit(func(*steering.SteeredService) {})
	s.flows()
	s.check(n.datapath.Close())
	s.check(n.ns.Do(func() error { return l4.Detach(n.options) }))
	if got := n.natFilters(); got != 0 {
		t.Errorf("%d filters after Detach", got)
	}
}

func (n *node) natFilters() int {
	var all []netlink.Filter
	n.site.check(n.ns.Do(func() error {
		l, err := netlink.LinkByName("eth0")
		if err == nil {
			all, err = netlink.FilterList(l, netlink.HANDLE_MIN_INGRESS)
		}
		return err
	}))
	return len(all)
}

func TestNATDropsNewFlowsAtItsLimits(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 1, 1500)
	n := s.nodes[0]
	flows := s.flows()
	exceed := func(reason lb.Reason, fix string) {
		s.until(string(reason), func() bool {
			e := s.dialEcho("udp", vip4.Addr())
			defer e.Close()
			e.Write([]byte("new"))
			return n.count(reason) > 0 && strings.Contains(fmt.Sprint(n.datapath.Report().Problems), fix)
		})
		s.exchange(flows, 100)
	}
	s.check(n.ns.Sysctl("net.ipv4.ip_local_port_range", "1024 65533"))
	n.apply()
	exceed(terms.XDPNATNoPort, "of the 2 source ports")
	s.check(n.ns.Sysctl("net.ipv4.ip_local_reserved_ports", "20000-29999"))
	n.options.NATFlows = 16
	n.restart()
	exceed(terms.XDPNATFull, "fastpath.nat_flows")
}

// narrow lowers the MTU of a route, which the hosts at its ends learn only by ICMP.
func (s *natSite) narrow(network int, device string) {
	testenv.NeedPrograms(s.t, "ip", "nsenter")
	for _, host := range []string{"10.0.%d.2", "fd00:%d::2"} {
		s.check(s.router.Command("ip", "route", "add", fmt.Sprintf(host, network), "dev", device, "mtu", "lock", "1300").Run())
	}
}

func TestPathMTUDiscoveryWorksThroughNAT(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, narrow := range map[string]func(*natSite){
		"routers on both sides": func(s *natSite) { s.narrow(0, "client"); s.narrow(9, "backend") },
		"a second interface of the node": func(s *natSite) {
			n := s.nodes[1]
			near := []netip.Prefix{prefix("10.0.%d.1/24", 8), prefix("fd00:%d::1/64", 8)}
			far := []netip.Prefix{prefix("10.0.%d.2/24", 8), prefix("fd00:%d::2/64", 8)}
			s.check(s.net.Connect(l4test.End{In: s.router, Name: "inner", Address: near},
				l4test.End{In: n.ns, Name: "inner", Address: far}, 1300))
			s.check(errors.Join(n.ns.Route(prefix("10.0.%d.0/24", 9), near[0].Addr()),
				n.ns.Route(prefix("fd00:%d::/64", 9), near[1].Addr())))
			s.check(n.ns.Router()) // replies follow the routing table
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newNATSite(t, 2, 1500)
			narrow(s)
			s.steer(s.only(s.nodes[1]))
			s.exchange(slices.DeleteFunc(s.flows(), func(e *l4test.Echo) bool { return !isTCP(e) }), 50_000)
			if got := s.nodes[0].count(terms.XDPICMPTooBig); got != 0 {
				t.Errorf("%d segments exceeded the tunnel despite the limit of the MSS", got)
			}
		})
	}
}

func TestClientsOfNATNoticeAClosedPort(t *testing.T) {
	t.Parallel()
	s := newNATSite(t, 1, 1500)
	s.edit(func(one *steering.SteeredService) { one.Backends[0].Port, one.Backends[1].Port = 1, 2 })
	for _, vip := range []netip.Addr{vip4.Addr(), vip6.Addr()} {
		_, tcp := s.client.DialEcho("tcp", netip.AddrPortFrom(vip, 7), echoTimeout)
		if udp := s.dialEcho("udp", vip).Exchange(10, echoTimeout); !errors.Is(tcp, syscall.ECONNREFUSED) ||
			!errors.Is(udp, syscall.ECONNREFUSED) {
			t.Errorf("TCP: %v; UDP: %v", tcp, udp)
		}
	}
	if got := s.nodes[0].count(terms.XDPNATReply); got < 4 {
		t.Errorf("%d errors came from the backend, want 4", got)
	}
}

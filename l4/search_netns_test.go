package l4_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l4"
)

// The hosts are a backend with the agent and both nodes. Each of them takes the new connections in turn, and all connections
// then arrive at each node.
func TestConnectionsOfServicesOutliveChangesOfPoolAndNode(t *testing.T) {
	t.Parallel()
	s := newLANSite(t)
	a, b := s.nodes[0], s.nodes[1]
	s.ip(s.router, "link set edge-1 master lan")
	s.join(a.ns, "eth0", 11)
	a.reopen(func(o *l4.Options) { o.Interfaces, o.Announce = []string{"eth0"}, nil })
	s.check(s.backend.Sysctl("net.ipv4.tcp_syncookies", "2"))
	for _, n := range s.nodes {
		for port := uint16(82); port <= 84; port++ {
			stop, err := n.ns.ServeEcho(netip.AddrPortFrom(netip.IPv6Unspecified(), port))
			s.check(err)
			t.Cleanup(stop)
		}
	}
	var open []*l4test.Echo
	for _, host := range []int{21, 11, 12, 21} {
		s.sendNewConnectionsTo(host)
		for _, via := range []int{11, 12} {
			s.ip(s.router, fmt.Sprint("route replace 192.0.2.10 via 10.0.7.", via),
				fmt.Sprint("route replace 2001:db8::10 via fd00:7::", via))
			for _, one := range a.steering.Services {
				e, err := s.client.DialEcho("tcp", netip.AddrPortFrom(one.VIP.Addr, one.VIP.Port), echoTimeout)
				s.check(err)
				t.Cleanup(func() { e.Close() })
				open = append(open, e)
			}
			for i, e := range open {
				if err := e.Exchange(500, echoTimeout); err != nil {
					t.Fatalf("while host %d takes new connections, connection %d to %s through host %d: %v",
						host, i, e.RemoteAddr(), via, err)
				}
			}
		}
	}
	if a.count(terms.XDPQuery) == 0 || b.count(terms.XDPQuery) == 0 {
		t.Error("a node has not searched")
	}
}

// sendNewConnectionsTo drains the other hosts of all services without NAT, and waits until their agents answer.
func (s *lanSite) sendNewConnectionsTo(taker int) {
	var all []steering.SteeredService
	for _, one := range s.nodes[0].steering.Services {
		if one.IsNAT() {
			continue
		}
		one.Backends = nil
		for _, host := range []int{11, 12, 21} {
			address := prefix("10.0.7.%d/24", host).Addr()
			if one.VIP.Addr.Is6() {
				address = prefix("fd00:7::%d/64", host).Addr()
			}
			one.Backends = append(one.Backends,
				steering.SteeredBackend{Address: address, Weight: 1, TakesNew: host == taker, KeepsFlows: true})
		}
		all = append(all, one)
	}
	for _, n := range s.nodes {
		n.steering.Services = all
	}
	s.steer(s.only(s.nodes...))
	for _, n := range s.nodes {
		if !poll.Until(echoTimeout, 10*time.Millisecond, func() bool { return l4.SilentBackends(n.datapath) == 0 }) {
			s.t.Fatalf("%s: %+v", n.member.Name, n.datapath.Report())
		}
	}
}

package l4_test

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// narrow reduces the router's MTU towards a node.
func (s *site) narrow(n *node, mtu int) {
	s.check(s.router.Do(func() error {
		l, err := netlink.LinkByName(n.member.Name)
		if err != nil {
			return err
		}
		node := n.member.Address
		to := &net.IPNet{IP: node.AsSlice(), Mask: net.CIDRMask(node.BitLen(), node.BitLen())}
		return netlink.RouteAdd(&netlink.Route{LinkIndex: l.Attrs().Index, Dst: to, MTU: mtu, MTULock: true, Scope: unix.RT_SCOPE_LINK})
	}))
}

// A router between the nodes has a smaller MTU than their links. It reports that to the
// node, and the node to the client.
func TestASmallPathMTUIsReportedToClients(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	t.Run("over IPv4", func(t *testing.T) {
		s := newSite(t, 2)
		s.arriveAt(s.nodes[0])
		checkLearntAndReported(s)
	})
	t.Run("over IPv6", func(t *testing.T) {
		s := newSite(t, 2)
		s.arriveAt(s.nodes[0])
		s.overIPv6()
		checkLearntAndReported(s)
	})
}

func checkLearntAndReported(s *site) {
	ingress, owner := s.nodes[0], s.nodes[1]
	s.narrow(owner, 1450)
	s.steer(s.only(owner))
	for _, vip := range []netip.AddrPort{vip4, vip6} {
		c := s.dial(vip)
		if c.node != "edge-2" {
			s.t.Errorf("%s was answered by %s", vip, c.node)
		}
		c.echo()
	}
	if ingress.count(terms.XDPLearned) == 0 || ingress.count(terms.XDPICMPTooBig) == 0 {
		s.t.Errorf("edge-1 learnt it %d times, and notified clients %d times",
			ingress.count(terms.XDPLearned), ingress.count(terms.XDPICMPTooBig))
	}
	l4.RefreshWays(ingress.datapath)
	if notes := ingress.datapath.Report().Notes; len(notes) != 1 || !strings.Contains(notes[0], "packets of at most 1450 bytes") {
		s.t.Errorf("the report says %q", notes)
	}
	reported := ingress.count(terms.XDPICMPTooBig)
	s.dial(vip4).echo() // the client's host has stored the MTU
	if n := ingress.count(terms.XDPICMPTooBig); n != reported {
		s.t.Errorf("the client got %d more messages", n-reported)
	}
}

// Packets reach their owner through another node, and the path from there has a small MTU.
// The router reports it to the hop, the hop to the first node, and that one to the client.
func TestTheMTUBehindAHopReachesTheFirstNode(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3)
	ingress, hop, owner := s.nodes[0], s.nodes[1], s.nodes[2]
	s.arriveAt(ingress)
	s.steer(s.only(owner))
	old := s.dial(vip4)
	s.steer(s.only(hop), s.only(owner))
	old.echo()
	s.narrow(owner, 1450)
	old.echo()
	if hop.count(terms.XDPLearned) == 0 || hop.count(terms.XDPICMPTooBig) == 0 || ingress.count(terms.XDPLearned) == 0 ||
		ingress.count(terms.XDPICMPTooBig) == 0 {
		t.Errorf("the hop learnt it %d times and notified %d times, the ingress %d and %d",
			hop.count(terms.XDPLearned), hop.count(terms.XDPICMPTooBig), ingress.count(terms.XDPLearned), ingress.count(terms.XDPICMPTooBig))
	}
	reported := ingress.count(terms.XDPICMPTooBig)
	old.echo()
	if n := ingress.count(terms.XDPICMPTooBig); n != reported {
		t.Errorf("the client got %d more messages", n-reported)
	}
}

// The router's port to the ingress drops large frames as they arrive, so no ICMP message reaches that node.
func TestAPortThatDropsLargePacketsLowersTheMTUOfItsPath(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, prepare := range map[string]func(*site){"over IPv4": func(*site) {}, "over IPv6": (*site).overIPv6} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, 2)
			ingress, owner := s.nodes[0], s.nodes[1]
			s.arriveAt(ingress)
			prepare(s)
			s.steer(s.only(owner))
			s.check(s.router.Do(func() error {
				port, err := netlink.LinkByName(ingress.member.Name)
				if err != nil {
					return err
				}
				return netlink.LinkSetMTU(port, 1500)
			}))
			for _, n := range s.nodes {
				// The owner may get an ICMP message first, and then follows at its next reconciliation.
				if !poll.Until(time.Minute, 200*time.Millisecond, func() bool {
					n.reconcile()
					return n.datapath.Report().MSS <= 1500-48-60
				}) {
					t.Fatalf("%s: %+v", n.member.Name, n.datapath.Report())
				}
			}
			if r := ingress.datapath.Report(); len(r.Problems) != 1 || !strings.Contains(r.Problems[0], "limited to 1500 bytes") {
				t.Errorf("%+v", r)
			}
			s.dial(vip4).echo()
		})
	}
}

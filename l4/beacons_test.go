package l4_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// isolate makes the router drop the packets to the address of a node. It still forwards those to the VIPs.
func (s *site) isolate(n *node) {
	s.check(s.router.Do(func() error {
		to := netlink.NewIPNet(n.member.Address.AsSlice())
		return netlink.RouteAdd(&netlink.Route{Dst: to, Type: unix.RTN_BLACKHOLE})
	}))
}

func (n *node) awaitCutOff(peers ...netip.Addr) {
	n.site.t.Helper()
	if !poll.Until(time.Minute, 20*time.Millisecond, func() bool { return slices.Equal(n.datapath.CutOffPeers(), peers) }) {
		n.site.t.Fatalf("%s finds %v cut off, want %v", n.member.Name, n.datapath.CutOffPeers(), peers)
	}
}

func TestBeaconsTellAPartitionFromACrash(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, vip := range []netip.Addr{vip4.Addr(), vip6.Addr()} {
		t.Run(vip.String(), func(t *testing.T) {
			t.Parallel()
			s := newSite(t, 3)
			a, cutOff, dead := s.nodes[0], s.nodes[1], s.nodes[2]
			for _, n := range s.nodes {
				n.steering.Services = []steering.SteeredService{{ // as for TURN
					Name: "relay", VIP: steering.VIP{Addr: vip, Port: 1024, Protocol: terms.UDP}, LastPort: 65535, Forward: "gue",
				}}
			}
			s.steer(s.only(a, cutOff, dead))
			via := func(n *node) netip.Addr {
				if vip.Is4() {
					return n.member.Address
				}
				return prefix("fd00:%d::2/64", n.index).Addr()
			}
			s.check(s.router.Route(netip.PrefixFrom(vip, vip.BitLen()), via(a), via(cutOff)))
			s.check(dead.ns.Do(setLinksDown))
			s.isolate(cutOff)
			a.awaitCutOff(cutOff.member.Address)
			cutOff.awaitCutOff(a.member.Address)
			if down := a.datapath.DownPeers(); len(down) != 2 || a.count(terms.XDPBeacon) == 0 {
				t.Errorf("the peers %v are down, and %d beacons have arrived", down, a.count(terms.XDPBeacon))
			}
		})
	}
}

// When its link returns, the router sends it segments of their connections at once.
func TestANodeWithoutALinkDoesNotCountItsPeersAsDead(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.check(a.datapath.Close())
	a.options.Clustered = true
	a.open()
	s.steer(s.only(a, b))
	s.check(s.router.Do(setLinksDown))
	s.check(a.ns.Do(func() error { l4.AttachAgain(a.datapath); return nil }))
	a.awaitCutOff(b.member.Address)
}

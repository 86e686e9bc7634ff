package l4_test

import (
	"math/bits"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestTheOwnerCountsTheSYNsOfItsListeners(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	ingress, owner := s.nodes[0], s.nodes[1]
	s.steer(s.only(owner))
	for _, arrival := range s.nodes {
		s.arriveAt(arrival)
		for range 5 {
			s.dial(vip4).echo()
		}
		s.dial(vip6)
		counts, err := owner.datapath.TakeHandshakes()
		s.check(err)
		if c := counts[vip4]; len(counts) != 2 || c.SYNs < 5 || bits.OnesCount64(c.Flows) < 2 || counts[vip6].SYNs == 0 {
			t.Errorf("through %s, the owner has counted %+v", arrival.member.Name, counts)
		}
	}
	for _, n := range []*node{ingress, owner} {
		if counts, err := n.datapath.TakeHandshakes(); len(counts) != 0 || err != nil {
			t.Errorf("%s has the further counts %+v, %v", n.member.Name, counts, err)
		}
	}
}

func TestNATCountsTheHandshakesOfAVIP(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 1, 1600)
	s.exchange(s.flows(), 100)
	counts, err := s.nodes[0].datapath.TakeHandshakes()
	s.check(err)
	for _, vip := range []netip.Addr{vip4.Addr(), vip6.Addr()} {
		if c := counts[netip.AddrPortFrom(vip, 0)]; len(counts) != 2 || c.SYNs == 0 || c.Completed != 1 {
			t.Errorf("%s: %+v", vip, counts)
		}
	}
}

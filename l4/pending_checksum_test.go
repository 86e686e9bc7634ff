package l4_test

import (
	"testing"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

func TestPacketsWithPendingChecksumsReachAnotherNode(t *testing.T) {
	t.Parallel()
	s := newNATSite(t, 2, 1600)
	for ns, iface := range map[*l4test.Namespace]string{s.client: "eth0", s.router: "edge-1"} {
		s.check(ns.Do(func() error { return l4test.Ethtool(iface, l4test.SetTxChecksum, 1) })) // the default of a veth
	}
	s.steer(s.only(s.nodes[1]))
	s.dial(vip4).echo()
	s.dial(vip6).echo()
	flows := s.flows()
	for _, size := range []int{33, 511, 1025} {
		s.exchange(flows, size)
	}
}

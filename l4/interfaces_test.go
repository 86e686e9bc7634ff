package l4_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// ip runs commands of ip(8) in a namespace.
func (s *site) ip(ns *l4test.Namespace, commands ...string) {
	s.t.Helper()
	testenv.NeedPrograms(s.t, "ip", "nsenter")
	batch := ns.Command("ip", "-batch", "-")
	batch.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := batch.CombinedOutput(); err != nil {
		s.t.Fatalf("ip %q in %s: %v: %s", commands, ns.Name, err, out)
	}
}

// reopen replaces the datapath by one with other options, and removes the previous one from the kernel.
func (n *node) reopen(change func(*l4.Options)) {
	n.site.t.Helper()
	n.site.check(n.datapath.Close())
	n.site.check(n.ns.Do(func() error { return l4.Detach(n.options) }))
	change(&n.options)
	n.open()
}

// reconcile compares the kernel's state with the desired one now.
func (n *node) reconcile() {
	n.site.check(n.ns.Do(func() error { l4.AttachAgain(n.datapath); return nil }))
}

func (n *node) wantInterfaces(want ...string) {
	n.site.t.Helper()
	var got []string
	for _, i := range n.datapath.Report().Interfaces {
		got = append(got, i.Name+" "+string(i.Mode))
	}
	if !slices.Equal(got, want) {
		n.site.t.Errorf("%s reports %+v, want %q", n.member.Name, n.datapath.Report().Interfaces, want)
	}
}

func TestNodesWithAPrivateNetworkServeListenersAndNAT(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newNATSite(t, 2, 1600)
	a, b := s.nodes[0], s.nodes[1]
	for _, n := range s.nodes {
		n.member.Address = prefix("10.9.0.%d/24", n.index).Addr()
		n.reopen(func(o *l4.Options) { o.Address, o.Clustered = n.member.Address, true })
		n.wantInterfaces("eth0 native")
	}
	private := func(n *node) l4test.End {
		return l4test.End{In: n.ns, Name: "eth1", Address: []netip.Prefix{prefix("10.9.0.%d/24", n.index)}}
	}
	s.check(s.net.Connect(private(a), private(b), 1600)) // after the start of the nodes
	for _, n := range s.nodes {
		s.check(n.ns.Sysctl("net.ipv4.conf.all.rp_filter", "2"))
		n.reconcile()
		n.wantInterfaces("eth0 native", "eth1 native")
	}
	s.steer(s.only(b))
	for _, vip := range []netip.AddrPort{vip4, vip6} {
		if c := s.dial(vip); c.node != "edge-2" {
			t.Errorf("%s was answered by %s", vip, c.node)
		}
	}
	s.exchange(s.flows(), 1000)
	if b.count(terms.XDPReceived) == 0 {
		t.Error("no packet took the tunnel")
	}
	if !poll.Until(time.Minute, 50*time.Millisecond, func() bool { return b.count(terms.XDPHeartbeat) > 0 }) {
		t.Error("no heartbeat came from the address that appeared after the start")
	}
}

func TestAnAddressOnLoopbackSelectsEveryNextHopToThePeers(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a := s.nodes[0]
	a.member.Address = netip.MustParseAddr("10.255.0.1")
	s.ip(a.ns, "address add 10.255.0.1/32 dev lo")
	for i, name := range []string{"up1", "up2"} {
		s.check(s.net.Connect(l4test.End{In: a.ns, Name: name, Address: []netip.Prefix{prefix("10.8.%d.2/24", i)}},
			l4test.End{In: s.router, Name: name, Address: []netip.Prefix{prefix("10.8.%d.1/24", i)}}, 1600))
	}
	s.check(a.ns.Route(prefix("10.0.%d.0/24", 2), netip.MustParseAddr("10.8.0.1"), netip.MustParseAddr("10.8.1.1")))
	a.reopen(func(o *l4.Options) { o.Address, o.Clustered = a.member.Address, true })
	s.steer(s.only(a))
	a.reconcile()
	a.wantInterfaces("eth0 native", "up1 native", "up2 native")
	a.restart()
	a.wantInterfaces("eth0 native", "up1 native", "up2 native")
}

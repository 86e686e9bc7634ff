package l4_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// VIPs are local on the node, as the datapath makes them, and only some have another
// host in the network that answers for them.
func TestUnansweredVIPsAreFound(t *testing.T) {
	t.Parallel()
	testenv.Need(t, testenv.Network|testenv.BPF)
	testenv.NeedPrograms(t, "ip")
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	testenv.NeedPrograms(t, "ip", "nsenter")
	network := l4test.New(fmt.Sprintf("l4l%d", os.Getpid()))
	t.Cleanup(func() { check(network.Close()) })
	node, err := network.Namespace("node")
	check(err)
	router, err := network.Namespace("router")
	check(err)
	run := func(ns *l4test.Namespace, args ...string) {
		t.Helper()
		if out, err := ns.Command("ip", args...).CombinedOutput(); err != nil {
			t.Fatalf("ip %v: %v: %s", args, err, out)
		}
	}
	eth0 := func(in *l4test.Namespace, addresses ...string) l4test.End {
		end := l4test.End{In: in, Name: "eth0"}
		for _, a := range addresses {
			end.Address = append(end.Address, netip.MustParsePrefix(a))
		}
		return end
	}
	check(network.Connect(eth0(node, "10.9.0.1/24", "2001:db8:9::1/64"),
		eth0(router, "10.9.0.2/24", "2001:db8:9::2/64", "10.9.0.51/32", "2001:db8:9::51/128"), 1500))
	var vips []netip.Addr
	for _, a := range []string{"10.9.0.50", "10.9.0.51", "192.0.2.10", "2001:db8:9::50", "2001:db8:9::51", "2001:db8::10"} {
		vips = append(vips, netip.MustParseAddr(a))
		run(node, "route", "add", "local", a, "dev", "lo")
	}
	check(node.Sysctl("net.ipv4.conf.eth0.arp_ignore", "1"))
	check(node.Sysctl("net.ipv4.conf.eth0.arp_announce", "2"))

	var lookups *l4.NeighbourCheck
	check(node.Do(func() (err error) {
		lookups, err = l4.NewNeighbourCheck(func() []netip.Addr { return vips })
		return err
	}))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- lookups.Run(ctx) }()
	defer func() { cancel(); check(<-done) }()
	want := []l4.Unanswered{{VIP: vips[0], Interface: "eth0", Network: netip.MustParsePrefix("10.9.0.0/24")},
		{VIP: vips[3], Interface: "eth0", Network: netip.MustParsePrefix("2001:db8:9::/64")}}
	var got []l4.Unanswered
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end) && !slices.Equal(got, want); time.Sleep(100 * time.Millisecond) {
		got = lookups.Unanswered()
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

package main

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestTheTableOfVIPsNamesTheRoutersThatHaveTheRoute(t *testing.T) {
	vip, other := netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::10")
	first, second := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	routers := []api.BGPPeer{{Address: first, VIPs: []netip.Addr{vip}}, {Address: second, VIPs: []netip.Addr{vip}}}
	for _, x := range []struct {
		reach steering.Reach
		want  string
	}{
		{steering.Reach{VIP: vip, Routed: true}, "BGP to 10.0.0.1, 10.0.0.2"},
		{steering.Reach{VIP: other, Routed: true}, "no, because no router has its route"},
		{steering.Reach{VIP: other}, "no, this node has withdrawn its route"},
	} {
		rows := vipTable([]steering.Reach{x.reach}, routers).rows
		if got := rows[0][1]; got != x.want {
			t.Errorf("%+v: %q, want %q", x.reach, got, x.want)
		}
	}
}

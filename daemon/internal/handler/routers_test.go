package handler

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestAVIPThatNoRouterGetsIsAProblem(t *testing.T) {
	c := &config.BGPSettings{Peers: []config.BGPPeer{{VIPs: []string{"192.0.2.1"}}, {VIPs: []string{"2001:db8::/64"}}}}
	reach := func(vip string, nodes ...string) steering.Reach {
		return steering.Reach{VIP: netip.MustParseAddr(vip), Routed: true, Nodes: nodes}
	}
	got := unselectedVIPs(c, []steering.Reach{reach("192.0.2.1"), reach("2001:db8::1"), reach("192.0.2.2"), reach("192.0.2.3", "edge-1")})
	if len(got) != 1 || got[0].Subject != "VIP 192.0.2.2" {
		t.Errorf("got %+v", got)
	}
}

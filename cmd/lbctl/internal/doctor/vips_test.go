//go:build linux

package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestDoctorNamesVIPsThatHostsInTheirNetworkCannotReach(t *testing.T) {
	host := map[string][]netip.Prefix{
		"eth0": {netip.MustParsePrefix("10.0.0.5/24"), netip.MustParsePrefix("10.0.0.51/32")},
		"eth1": {netip.MustParsePrefix("2001:db8::5/64")},
	}
	for address, want := range map[string]string{
		"10.0.0.50": "eth0 10.0.0.0/24", "2001:db8::50": "eth1 2001:db8::/64", // VIPs
		"10.0.0.5": "", "10.0.0.51": "", // the host's own addresses
		"192.0.2.10": "", "0.0.0.0": "", "127.0.0.1": "",
	} {
		got := ""
		if name, network := networkOf(netip.MustParseAddr(address), host); name != "" {
			got = name + " " + network.String()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
	}
	p := checkedHost{
		daemon: &admin.Status{
			Problems: []api.Problem{{Subject: "pool app"}, {Subject: "VIP 10.0.0.50", Text: "no host answers", Do: "ip addr add"}},
		},
	}
	if found := p.vips(); len(found) != 1 || found[0].Result != "fail" ||
		!strings.Contains(found[0].Found, "no host answers") || found[0].Fix != "ip addr add" {
		t.Errorf("what the daemon found is shown as %v", found)
	}
}

func TestDoctorShowsHowEachVIPIsAnnounced(t *testing.T) {
	vip := netip.MustParseAddr("192.0.2.10")
	routed, router := []steering.Reach{{VIP: vip, Routed: true}}, netip.MustParseAddr("10.0.0.1")
	for want, status := range map[string]admin.Status{
		"ok announced: ARP by a": {VIPs: []steering.Reach{{VIP: vip, Nodes: []string{"a"}}}},
		"ok announced: BGP to 10.0.0.1": {
			VIPs: routed, Routers: []api.BGPPeer{{Address: router, VIPs: []netip.Addr{vip}}},
		},
		"warn announced: no, because no router has its route": {VIPs: routed, Routers: []api.BGPPeer{{Address: router}}},
		"warn announced: not yet, no node has claimed it":     {VIPs: []steering.Reach{{VIP: vip, Claim: steering.ClaimAbsent}}},
		"warn announced: not yet, checking whether another host has the address": {
			VIPs: []steering.Reach{{VIP: vip, Claim: steering.ClaimProbing}},
		},
		"ok announced: by b, which cannot gossip with this node and is fitter to serve": {
			VIPs: []steering.Reach{{VIP: vip, Claim: steering.ClaimProbing, Rival: steering.Rival{Node: "b", Reason: "is fitter to serve"}}},
		},
		"fail eth0 has no link": {
			Problems: []api.Problem{{Subject: "announce.l2", Text: "eth0 has no link"}},
		},
	} {
		if found := (&checkedHost{daemon: &status}).vips(); len(found) != 1 || found[0].Result+" "+found[0].Found != want {
			t.Errorf("got %v, want %s", found, want)
		}
	}
}

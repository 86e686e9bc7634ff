package main

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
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

func TestTheStatusShowsTheVotersAndTheQuorum(t *testing.T) {
	members := []api.StoreMember{{Node: "a", Leader: true, Alive: true}, {Node: "b"}, {Node: "c", Learner: true, Alive: true}}
	for want, store := range map[string]api.StoreStatus{
		"store has a quorum voters up 1 of 2 rebuilt 2 times by cluster recover": {Incarnation: 3, Quorum: true, Members: members},
		"a leader up b voter down c learner up":                                  {Members: members},
		"external store has no quorum":                                           {External: true},
	} {
		var out strings.Builder
		err := writeStatus(&out, admin.Status{Store: &store}, false)
		if err != nil || !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
			t.Errorf("the status lacks %q (%v):\n%s", want, err, &out)
		}
	}
}

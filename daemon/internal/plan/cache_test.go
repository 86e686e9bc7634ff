package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
)

// The members that serve, and publish an address, own responses. This node is one of them
// unless it drains.
func TestServingMembersOwnTheResponsesOfASharedCache(t *testing.T) {
	c, err := config.Parse([]byte(`
node: { name: edge-1, address: 127.0.0.1 }
cluster: { bind: "127.0.0.1:7946" }
cache: { share: true }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	address := netip.MustParseAddrPort("127.0.0.2:7947")
	peer := func(name string, state api.PeerState, listed bool, weight int) api.Peer {
		return api.Peer{Member: steering.Member{Name: name, Weight: weight}, State: state, Listed: listed}
	}
	f := Observed{Config: c, Clustered: true, CacheSecrets: [][]byte{{1}}, Peers: []api.Peer{
		peer("edge-1", api.PeerAlive, true, 2), peer("edge-2", api.PeerUnresponsive, true, 4), peer("drains", api.PeerAlive, true, 0),
		peer("dead", api.PeerDead, true, 2), peer("starts", api.PeerAlive, false, 2), peer("shares-nothing", api.PeerAlive, true, 2),
	}, CacheAddresses: map[string]netip.AddrPort{
		"edge-1": address, "edge-2": address, "drains": address, "dead": address, "starts": address,
	}}
	s := Derive(f).State.Cache
	want := []state.CacheNode{{Name: "edge-1", Address: address, Weight: 2}, {Name: "edge-2", Address: address, Weight: 4}}
	if s == nil || s.Self != "edge-1" || s.Bind != netip.MustParseAddrPort("127.0.0.1:7947") || !slices.Equal(s.Nodes, want) {
		t.Errorf("the plan is %+v", s)
	}
	if want := []state.CacheNode{{Name: "drains", Address: address}, {Name: "dead", Address: address},
		{Name: "starts", Address: address}}; !slices.Equal(s.Others, want) {
		t.Errorf("the other nodes that get invalidations are %+v", s.Others)
	}
	f.Clustered = false
	if s := Derive(f).State.Cache; s != nil {
		t.Errorf("without a cluster the plan is %+v", s)
	}
}

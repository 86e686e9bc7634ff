package readiness

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/cmd/lbd/internal/uplink"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// silentHost has links and routes, but no neighbour responds, and gossip has no reports.
type silentHost struct {
	Cluster
	Health
}

func (silentHost) Probe(uplink.Targets, time.Time) uplink.Status { return uplink.Status{} }
func (silentHost) Routable(_, _ netip.Addr) bool                 { return true }
func (silentHost) Respond([]netip.Addr, netip.Addr) uplink.Response {
	return uplink.Response{Silent: true}
}
func (silentHost) LostPools() map[string]time.Time   { return nil }
func (silentHost) Peers() []api.Peer                 { return nil }
func (silentHost) Records(string) []api.GossipRecord { return nil }

func TestOnlyANodeWithVIPsReportsFaults(t *testing.T) {
	pools := []*config.Pool{{Name: "app", Backends: []*config.Backend{{Address: "10.0.0.21:80"}}}}
	b := steering.Member{Name: "b", Address: netip.MustParseAddr("10.0.0.12")}
	for _, vips := range [][]netip.Addr{nil, {netip.MustParseAddr("192.0.2.10")}} {
		c := New(Options{Node: "a", Cluster: silentHost{}, Health: silentHost{}, Network: silentHost{},
			Down: func() []netip.Addr { return []netip.Addr{b.Address} }})
		view := View{Config: &config.Config{Pools: pools}, VIPs: vips, Detached: "eth0: busy", Members: []steering.Member{b}}
		peers := c.peers(view)
		c.measurer.measure(view, peers, time.Now())
		results, want := c.measurer.results, vips != nil
		if peers["b"].down != want || results[xdpCheck].failed != want || results[poolCheck+"app"].failed != want {
			t.Errorf("with the VIPs %s: peers %+v, results %+v", vips, peers, results)
		}
	}
}

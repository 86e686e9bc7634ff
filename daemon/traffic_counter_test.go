package daemon

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/readiness"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestNATFlowsCountOnlyForPoolsThatNoWorkerUses(t *testing.T) {
	var counter trafficCounter
	for proxied, want := range map[string]uint64{"app": 0, "other": 5} {
		c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
listeners: { web: { bind: "192.0.2.10:80", protocol: tcp, pool: `+proxied+` } }
services: { nat: { bind: "192.0.2.10:81", forward: nat, pool: app } }
pools: { app: { backends: ["10.0.0.21:80"] }, other: { backends: ["10.0.0.22:80"] } }
`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		counts := readiness.Counts{
			Clients: map[netip.AddrPort]steering.Handshakes{netip.MustParseAddrPort("192.0.2.10:0"): {Completed: 5}},
			Pools:   map[string]readiness.PoolCounts{},
		}
		counter.addNATFlows(counts, &node.Snapshot{Config: c})
		if got := counts.Pools["app"].Reached; got != want {
			t.Errorf("with a listener for the pool %s, NAT adds %d successes", proxied, got)
		}
	}
}

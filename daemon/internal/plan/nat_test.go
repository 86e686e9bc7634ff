package plan

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestANodeWithOnlyANATServiceOwnsRowsAndSkipsItsOwnBackends(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { dns: { bind: "192.0.2.10:53", forward: nat, pool: p } }
pools: { p: { backends: ["10.0.0.1:53", "10.0.0.2:53", "10.0.0.2:54"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	d := Derive(Observed{Config: c, Fastpath: "native", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
	if d.Weight == 0 || len(d.Steering.VIPs) != 1 {
		t.Errorf("weight %d, VIPs %v", d.Weight, d.Steering.VIPs)
	}
	if b := d.Steering.Services[0].Backends; len(b) != 2 || b[1].Port != 54 ||
		!strings.Contains(fmt.Sprint(d.Notes), "10.0.0.1:53 is on this node") {
		t.Errorf("backends %v, notes %q", b, d.Notes)
	}
}

func TestABackendThatOnlyThisNodeFindsDownKeepsItsConnections(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { web: { bind: "192.0.2.10:80", pool: p } }
pools: { p: { check: { tcp: true, down: close }, backends: ["10.0.0.2:80"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	id := c.Pools[0].Backends[0].ID("p")
	for _, disputed := range []bool{false, true} {
		f := Observed{Config: c, Health: map[terms.BackendID]terms.Health{id: terms.Down}}
		f.Disputes.Backends = map[terms.BackendID]bool{id: disputed}
		if b := services(f)[0].Backends[0]; b.TakesNew || b.KeepsFlows != disputed {
			t.Errorf("disputed %t: %+v", disputed, b)
		}
	}
}

func TestANATServiceWithoutABackendOfItsIPVersionIsAProblem(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  four: { bind: "10.0.0.50:80", protocol: tcp, forward: nat, pool: w }
  six: { bind: "[fd00::50]:80", protocol: tcp, forward: nat, pool: w }
  tunnel: { bind: "[fd00::50]:81", protocol: tcp, forward: ipip, pool: w }
pools: { w: { backends: ["web:80"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c.Pools[0].Backends[0].Address = "10.0.0.1:80"
	if got := NATProblems(c); len(got) != 1 || got[0].Subject != "service six" {
		t.Errorf("got %v", got)
	}
}

func TestUDPSessionsLastForTwoMinutesWithAndWithoutNAT(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  direct: { bind: "192.0.2.10:5060", protocol: udp, pool: p }
  nat: { bind: "192.0.2.10:5061", protocol: udp, forward: nat, pool: p }
pools: { p: { backends: ["10.0.0.1:5060"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, s := range services(Observed{Config: c}) {
		got = append(got, fmt.Sprint(s.IdleTimeout, s.ExchangeTimeout))
	}
	if strings.Join(got, ", ") != "2m0s 0s, 2m0s 30s" {
		t.Errorf("the timeouts of sessions and of single exchanges are %q", got)
	}
}

package plan

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAServiceAvoidsPathsThatAreDownUnlessNoneIsLeft(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  direct: { bind: "192.0.2.10:53", pool: p }
  nat: { bind: "192.0.2.10:54", forward: nat, pool: p }
pools: { p: { backends: ["10.0.0.1:53", "10.0.0.2:53", { address: "10.0.0.3:53", backup: true }] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	targets := PathTargets(c, nil)
	if len(targets) != 6 {
		t.Fatalf("got %v, want the paths of both services", targets)
	}
	health := map[terms.BackendID]terms.Health{}
	for i, want := range []string{"[false true false]", "[false false true]", "[true true false]"} {
		health[targets[i].ID] = terms.Down
		var takes [2][]bool
		for n, s := range services(Observed{Config: c, Health: health}) {
			for _, b := range s.Backends {
				takes[n] = append(takes[n], b.TakesNew)
			}
		}
		if fmt.Sprint(takes[0]) != want || fmt.Sprint(takes[1]) != "[true true false]" {
			t.Errorf("with %d paths down, the backends take flows: %v, want %s, and no change for NAT", i+1, takes, want)
		}
	}
}

func TestAPathThatIsDownKeepsOpenTCPConnections(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  tcp: { bind: "192.0.2.10:53", protocol: tcp, pool: p }
  udp: { bind: "192.0.2.10:53", protocol: udp, pool: p }
pools: { p: { backends: ["10.0.0.1:53", "10.0.0.2:53"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	health := map[terms.BackendID]terms.Health{steering.PathID("tcp", "10.0.0.1:53"): terms.Down, steering.PathID("udp", "10.0.0.1:53"): terms.Down}
	for _, s := range services(Observed{Config: c, Health: health}) {
		if b := s.Backends[0]; b.TakesNew || b.KeepsFlows != (s.Name == "tcp") {
			t.Errorf("%s: the backend takes new flows: %t, and keeps open ones: %t", s.Name, b.TakesNew, b.KeepsFlows)
		}
	}
}

func TestACheckThatFailsOnlyHereMovesNoFlowsWhileThePathReplies(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  direct: { bind: "192.0.2.10:80", pool: p }
  nat: { bind: "192.0.2.10:81", forward: nat, pool: p }
pools: { p: { backends: ["10.0.0.1:80", "10.0.0.2:80"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	id, path := c.Pools[0].Backends[0].ID("p"), PathTargets(c, nil)[0]
	replied := api.CheckResult{OK: true, Detail: path.Path.Replied()}
	for _, k := range []struct {
		name            string
		probe           api.CheckResult
		disputed, takes bool
	}{
		{"the path replies", replied, true, true},
		{"a peer finds the backend down too", replied, false, false},
		{"the path is silent", api.CheckResult{Detail: "no reply"}, true, false},
		{"this node cannot probe", api.CheckResult{OK: true, Detail: "not probed"}, true, false},
	} {
		reports := []api.HealthReport{
			{ID: id, Health: terms.Down, Disputed: k.disputed},
			{ID: path.ID, Health: terms.Up, Last: []api.CheckResult{k.probe, replied}},
		}
		all := services(Observed{Config: c, Health: map[terms.BackendID]terms.Health{id: terms.Down}, Disputes: DisputesOf(c, reports)})
		if direct, nat := all[0].Backends[0].TakesNew, all[1].Backends[0].TakesNew; direct != k.takes || nat {
			t.Errorf("%s: the backend takes new flows: %t, and by NAT: %t; want %t and false", k.name, direct, nat, k.takes)
		}
	}
}

func TestANodeWithOnlyDirectServicesHasAWeight(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { dns: { bind: "192.0.2.10:53", pool: p } }
pools: { p: { backends: ["10.0.0.1:53"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if d := Derive(Observed{Config: c, Fastpath: "native"}); d.Weight == 0 {
		t.Error("the weight is 0, so no peer can withdraw in its favour")
	}
}

func TestHealthDecidesOnlyAboutNewTCPConnections(t *testing.T) {
	for _, k := range []struct {
		service, down string
		keeps         bool
	}{
		{"forward: ipip", "keep", true},
		{"forward: nat", "keep", true},
		{"forward: ipip", "close", false},
		{"forward: nat", "close", false},
		{"forward: nat, protocol: udp", "keep", false},
	} {
		c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { db: { bind: "192.0.2.10:80", `+k.service+`, pool: p } }
pools: { p: { check: { tcp: true, down: `+k.down+` }, backends: ["10.0.0.1:80", "10.0.0.2:80"] } }
`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		backends := c.Pools[0].Backends
		all := services(Observed{Config: c, Health: map[terms.BackendID]terms.Health{backends[0].ID("p"): terms.Down, backends[1].ID("p"): terms.Up}})
		if b := all[0].Backends[0]; b.KeepsFlows != k.keeps || b.TakesNew {
			t.Errorf("%+v: got %+v", k, b)
		}
	}
}

func TestAHealthyBackendOfWeight0KeepsItsClients(t *testing.T) {
	for _, k := range []struct {
		service string
		health  terms.Health
		keeps   bool
	}{
		{"affinity: client", terms.Up, true},
		{"affinity: client", terms.Down, false},
		{"forward: gue", terms.Up, false},
	} {
		c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services: { ftp: { bind: "192.0.2.10:21", `+k.service+`, pool: p } }
pools: { p: { check: { tcp: true }, backends: [{ address: "10.0.0.1:21", weight: 0 }, "10.0.0.2:21"] } }
`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		backends := c.Pools[0].Backends
		all := services(Observed{Config: c, Health: map[terms.BackendID]terms.Health{backends[0].ID("p"): k.health, backends[1].ID("p"): terms.Up}})
		if b := all[0].Backends[0]; b.KeepsClients != k.keeps || b.TakesNew {
			t.Errorf("%+v: got %+v", k, b)
		}
	}
}

func TestARangeKeepsThePortsOfClientsAndNeedsNoOpenPort(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  nat: { bind: "192.0.2.10:30000-30100", forward: nat, pool: p }
  direct: { bind: "192.0.2.11:30000-30100", pool: p }
pools: { p: { backends: ["10.0.0.1:21"] } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range services(Observed{Config: c}) {
		if s.VIP.Port != 30000 || s.LastPort != 30100 || s.Backends[0].Port != 0 {
			t.Errorf("%s goes to port %d", s.VIP.Through(s.LastPort), s.Backends[0].Port)
		}
	}
	if path := PathTargets(c, nil)[0].Path; path.VIP.Port != 0 {
		t.Errorf("the probes need a server at %s", path.VIP)
	}
}

func TestNATAvoidsADeadBackendByProbesOnlyIfItsPoolHasNoCheck(t *testing.T) {
	c, err := config.Parse([]byte(`
fastpath: { interfaces: [eth0] }
services:
  plain: { bind: "192.0.2.10:80", forward: nat, pool: plain }
  checked: { bind: "192.0.2.10:81", forward: nat, pool: checked }
pools:
  plain: { backends: ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.9:80"] }
  checked: { check: { tcp: true }, backends: ["10.0.0.1:80"] }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	targets := PathTargets(c, []netip.Addr{netip.MustParseAddr("10.0.0.9")})
	if len(targets) != 2 {
		t.Fatalf("got %v, want the two backends of the pool plain that NAT can use", targets)
	}
	backends := services(Observed{Config: c, Health: map[terms.BackendID]terms.Health{targets[0].ID: terms.Down}})[0].Backends
	if backends[0].TakesNew || !backends[1].TakesNew {
		t.Errorf("with the first backend dead: %+v", backends)
	}
}

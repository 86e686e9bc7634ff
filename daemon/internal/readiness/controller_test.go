package readiness

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// silentHost has links, but no route to backends, and gossip has no reports.
type silentHost struct {
	Cluster
	Health
}

func (silentHost) Probe(UplinkTargets, time.Time) UplinkStatus {
	return UplinkStatus{}
}
func (silentHost) Routable(_, _ netip.Addr) bool     { return false }
func (silentHost) LostPools() map[string]time.Time   { return nil }
func (silentHost) Peers() []api.Peer                 { return nil }
func (silentHost) Records(string) []api.GossipRecord { return nil }

func TestOnlyANodeWithVIPsReportsFaults(t *testing.T) {
	pools := []*config.Pool{{Name: "app", Backends: []*config.Backend{{Address: "10.0.0.21:80"}}}}
	b := steering.Member{Name: "b", Address: netip.MustParseAddr("10.0.0.12")}
	for _, vips := range [][]netip.Addr{nil, {netip.MustParseAddr("192.0.2.10")}} {
		c := New(Options{Node: "a", Cluster: silentHost{}, Health: silentHost{}, Network: silentHost{}, Traffic: NewTraffic(nil, nil),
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

func TestOnlyBackendsThatGetRequestsAreMeasured(t *testing.T) {
	p := &config.Pool{Name: "app"}
	for _, address := range strings.Fields("used drained disabled weightless lowered raised backup") {
		p.Backends = append(p.Backends, &config.Backend{Address: address, Weight: 1})
	}
	p.Backends[3].Weight, p.Backends[5].Weight = 0, 0
	p.Backends[6].Backup = true
	id := func(i int) terms.BackendID { return p.Backends[i].ID("app") }
	v, unused := View{
		Config: &config.Config{Pools: []*config.Pool{p}, Services: []*config.Service{{Name: "dns", Pool: "app"}}},
		Overrides: map[terms.BackendID]state.Admin{
			id(1): {Drain: true}, id(2): {Disable: true}, id(4): {Weight: new(0)}, id(5): {Weight: new(2)},
		},
	}.inUse()
	if got := v.Config.Pools[0].Backends; !slices.Equal(got, []*config.Backend{p.Backends[0], p.Backends[5]}) || len(p.Backends) != 7 {
		t.Errorf("%d of %d backends are left", len(got), len(p.Backends))
	}
	if len(unused) != 10 || !unused[steering.PathID("dns", "drained")] {
		t.Errorf("unused: %v", unused)
	}
	p.Outlier = config.OutlierPolicy{MaxEjected: 1}
	_, unused = (View{Config: &config.Config{Pools: []*config.Pool{p}}}).inUse()
	if unused[id(6)] {
		t.Error("a backup is not measured, although it takes over from ejected backends")
	}
}

func TestAReportThatArrivesBeforeItsPoolIsProbedOnceThePoolExists(t *testing.T) {
	c, now := poolCheck+"app", time.Unix(1, 0)
	tr := newTracker("a", false, now)
	in := input{peers: map[string]peer{"b": {report: report{Faults: map[Check]string{c: ""}}}}}
	tr.step(in, now)
	in.results = map[Check]result{c: {}}
	if _, _, fresh := tr.step(in, now.Add(time.Second)); !slices.Contains(fresh, c) {
		t.Errorf("the node repeats %v", fresh)
	}
}

// upHealth has one backend that is up.
type upHealth struct {
	silentHost
	up string
}

func (h upHealth) Up(pool string) []terms.BackendID {
	return []terms.BackendID{{Pool: pool, Address: h.up}}
}

func TestANodeThatAloneLacksANameOfAFirstPoolWithdraws(t *testing.T) {
	const primary = "10.0.0.21:80"
	backup, named := &config.Backend{Address: "10.0.0.22:80", Backup: true}, &config.Backend{Address: primary, Name: "db1:80"}
	results := func(resolves bool, up string, now time.Time) map[Check]result {
		p := &config.Pool{
			Name: "db", Balance: "first", Check: &config.Check{}, Names: []string{named.Name}, Backends: []*config.Backend{backup},
		}
		if resolves {
			p.Backends = append(p.Backends, named)
		}
		m := measurer{network: silentHost{}, health: upHealth{up: up}, traffic: NewTraffic(nil, nil)}
		m.measure(View{Config: &config.Config{Pools: []*config.Pool{p}}, VIPs: []netip.Addr{netip.MustParseAddr("192.0.2.10")},
			Unresolved: map[string]bool{named.Name: !resolves}}, nil, now)
		return m.results
	}
	for _, test := range []struct {
		peerResolves bool
		upAtPeer     string
		want         bool
	}{{true, primary, true}, {true, "", false}, {false, "", false}} {
		now := time.Unix(1, 0)
		a, b := newTracker("a", false, now), newTracker("b", false, now)
		var ofA, ofB report
		var s State
		for range 10 {
			now = now.Add(time.Second)
			ofA, s, _ = a.step(input{results: results(false, "", now), peers: map[string]peer{"b": {report: ofB, weighted: true}}}, now)
			ofB, _, _ = b.step(input{results: results(test.peerResolves, test.upAtPeer, now),
				peers: map[string]peer{"a": {report: ofA, weighted: true}}}, now)
		}
		if s.Withdrawn != test.want || ofB.Withdrawn || s.Withdrawn && !strings.Contains(s.Problems[0].Text, "no address for db1:80") {
			t.Errorf("%+v: got %+v", test, s)
		}
	}
}

package proxy

import (
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

func TestDiscoveredBackendsRebuildOnlyTheirPool(t *testing.T) {
	t.Parallel()
	cfg, err := config.Parse([]byte(`pools: { a: { backends: ["10.0.0.1:80", "10.0.0.2:80"] }, b: { discover: { file: /b } } }`),
		config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := New(Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer p.engine.CloseLoops()
	var found discovered.Cache
	discover := func(address string) *engine.View {
		s, err := p.Prepare(1, found.Merge(cfg, map[string][]config.Backend{"b": {{Address: address, Weight: 1}}}), nil)
		if err != nil {
			t.Fatal(err)
		}
		p.Commit(s)
		return p.engine.View.Load()
	}
	p.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "a", Address: "10.0.0.2:80"}: terms.Down}})
	first := discover("10.0.0.1:80")
	removed := first.Pools[1].Members[0]
	removed.Load.Begin()
	second := discover("10.0.0.3:80")
	if a := second.PoolViews[0]; second.Pools[0] != first.Pools[0] || len(a.Backends) != 1 ||
		&a.Backends[0] != &first.PoolViews[0].Backends[0] {
		t.Errorf("the unchanged pool was built again: %+v", a)
	}
	if got := second.PoolViews[1].Backends[0].Address; got != "10.0.0.3:80" || removed.Endpoint.Retired.Load() ||
		p.engine.Loads[removed.ID()] == nil {
		t.Errorf("got %s, or lost the connections of pool a or the count of a request", got)
	}
	removed.EndTransit()
	discover("10.0.0.3:80")
	if len(p.engine.Loads) != 3 {
		t.Errorf("%d backends have counters, want 3", len(p.engine.Loads))
	}
	p.SetState(state.State{})
	if len(p.engine.View.Load().PoolViews[0].Backends) != 2 {
		t.Error("the unchanged pool ignores a new health state")
	}
}

func TestAnUnchangedRouteGetsTheNewBackendsAndFiles(t *testing.T) {
	t.Parallel()
	builds := 0
	filters := map[string]stock.Builder{"list": func(n config.Node) (l7.Filter, error) {
		var c struct {
			File config.File `yaml:"file"`
		}
		builds++
		return l7.Filter{}, n.Decode(&c)
	}}
	p, err := New(Options{Filters: filters})
	if err != nil {
		t.Fatal(err)
	}
	defer p.engine.CloseLoops()
	var cfg *config.Config
	var found discovered.Cache
	for _, c := range []struct {
		reload        bool
		address, file string
		builds        int
	}{{true, "10.0.0.1:80", "a", 1}, {false, "10.0.0.2:80", "a", 0}, {true, "10.0.0.2:80", "a", 0}, {false, "10.0.0.2:80", "b", 1}} {
		if c.reload {
			const text = "routes: [ { filters: [ list: { file: f } ], pool: a } ]\npools: { a: { discover: { file: /a } } }"
			if cfg, err = config.Parse([]byte(text), config.Options{Filters: stock.Check(filters)}); err != nil {
				t.Fatal(err)
			}
		}
		builds = 0
		s, err := p.Prepare(1, found.Merge(cfg, map[string][]config.Backend{"a": {{Address: c.address}}}),
			map[string][]byte{"f": []byte(c.file)})
		if err != nil {
			t.Fatal(err)
		}
		p.Commit(s)
		if splits := s.Routes[0].Splits; builds != c.builds || len(splits) != 1 || splits[0].Pool.Members[0].Address != c.address {
			t.Errorf("%+v: %d builds of the filter, pools %v", c, builds, splits)
		}
	}
}

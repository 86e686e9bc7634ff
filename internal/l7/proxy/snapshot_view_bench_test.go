package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// BenchmarkHealthChange measures the CPU time after one of 10 000 backends goes down, by
// balancer.
func BenchmarkHealthChange(b *testing.B) {
	var backends strings.Builder
	for i := range 10_000 {
		fmt.Fprintf(&backends, `"10.0.%d.%d:80", `, i/250, i%250+1)
	}
	for _, balancer := range []string{"round_robin", "least_request", "maglev", "ring_hash"} {
		cfg, err := config.Parse([]byte(`{ listeners: { web: { bind: ":80" } }, routes: [ { pool: app } ], pools: { app: { balance: `+
			balancer+`, backends: [ `+backends.String()+`] } } }`), config.Options{})
		if err != nil {
			b.Fatal(err)
		}
		p, err := New(Options{Threads: 1})
		if err != nil {
			b.Fatal(err)
		}
		defer p.engine.CloseLoops()
		s, err := p.Prepare(1, cfg, nil)
		if err != nil {
			b.Fatal(err)
		}
		health := map[terms.BackendID]terms.Health{}
		for _, backend := range s.Pools[0].Members {
			health[backend.ID()] = terms.Up
		}
		first := s.Pools[0].Members[0].ID()
		b.Run(balancer, func(b *testing.B) {
			b.ReportAllocs()
			old, err := engine.NewView(s, engine.ViewInputs{Now: time.Now()})
			if err != nil {
				b.Fatal(err)
			}
			for i := 0; b.Loop(); i++ {
				health[first] = terms.Down
				if i%2 == 0 {
					health[first] = terms.Up
				}
				inputs := engine.ViewInputs{State: state.State{Health: health}, Old: old, Now: time.Now()}
				if old, err = engine.NewView(s, inputs); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

package plan

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestTheWeightAndTheRoutesOfAMember(t *testing.T) {
	for _, c := range []struct {
		sentence              string
		change                func(*Observed)
		weight, trial, routes int
	}{
		{"the default is the number of slots", func(*Observed) {}, 2, 0, 1},
		{"node.weight replaces it", func(f *Observed) { f.Config.Node.Weight = 7 }, 7, 0, 1},
		{"a trial attracts no route", func(f *Observed) { f.Withdrawal = Withdrawal{Withdrawn: true, Trial: 4} }, 0, 8, 0},
		{"a drain ends a trial", func(f *Observed) { f.Withdrawal, f.Leaving = Withdrawal{Withdrawn: true, Trial: 4}, true }, 0, 0, 0},
		{"stalled workers alone change nothing", func(f *Observed) { f.SlotsGone = true }, 2, 0, 1},
		{"a new node waits for its workers", func(f *Observed) { f.SlotsGone, f.WasReady = true, false }, 0, 0, 0},
	} {
		parsed, err := config.Parse([]byte("listeners: { web: { bind: '192.0.2.10:80' } }\nroutes: [respond: {}]"), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		f := Observed{Config: parsed, Clustered: true, WasReady: true, Sockets: []steering.SteeredBind{{Live: []bool{true, true}}},
			Epochs: []steering.Epoch{{Members: []steering.Member{{Name: parsed.Node.Name}}}}}
		c.change(&f)
		if d := Derive(f); d.Weight != c.weight || d.Trial != c.trial || len(d.Announced) != c.routes {
			t.Errorf("%s: weight %d, trial %d, routes %v", c.sentence, d.Weight, d.Trial, d.Announced)
		}
	}
}

func TestWorkersCanTellAStopFromADrain(t *testing.T) {
	stops, drains := Observed{Config: new(config.Config), Leaving: true}, Observed{Config: new(config.Config)}
	drains.Overrides.DrainSince = time.Unix(1, 0)
	if s, d := WorkerState(stops), WorkerState(drains); !s.Draining || !s.Leaving || !d.Draining || d.Leaving {
		t.Errorf("a stop gives %+v, and a drain %+v", s, d)
	}
}

package proxy

import (
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// Samples returns the gauges of the filters in the latest commit. Replaced filters are left out, because a filter and
// its replacement would report the same things twice.
func (r *backgroundRunner) Samples() []stats.Sample {
	var current []*l7.Filter
	r.mu.Lock()
	for f, t := range r.running {
		if f.Gauges != nil && t.commit == r.commits {
			current = append(current, f)
		}
	}
	r.mu.Unlock()
	sums := telemetry.Gauges{}
	for _, f := range current {
		r.addGauges(sums, f)
	}
	return sums.Samples()
}

func (r *backgroundRunner) addGauges(sums telemetry.Gauges, f *l7.Filter) {
	defer func() {
		if p := recover(); p != nil {
			_ = r.engine.Threads[0].ReportPanic(f.Name, "Gauges", p)
		}
	}()
	f.Gauges(func(name string, v float64) {
		if !sums.Add(name, v) {
			r.engine.Threads[0].Tally.Event("lbd_filter_events_total", "filter", "lbd", "event", "value_dropped")
		}
	})
}

// Package ownmetrics exports the metrics of a Go program that embeds Cirque. The program's code runs in the workers,
// but only the supervisor serves /metrics. So this package reads the program's Prometheus collectors in a worker, and
// turns their values into samples that the worker reports to the supervisor.
package ownmetrics

import (
	"log/slog"
	"math"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/cirque-lb/lb/internal/stats"
)

// timeout limits the wait for collectors, because the worker cannot answer its supervisor's pings while it waits.
const timeout = 250 * time.Millisecond

// Reader reads a registry. Its methods may be called concurrently.
type Reader struct {
	From prometheus.Gatherer
	Log  *slog.Logger

	mu        sync.Mutex // guards the fields below
	last      []stats.Sample
	gathering bool
	warned    time.Time
}

// Samples returns the current metric values. If a collector is too slow, it returns the previous values.
func (r *Reader) Samples() []stats.Sample {
	r.mu.Lock()
	busy := r.gathering
	r.gathering = true
	r.mu.Unlock()
	if !busy {
		done := make(chan struct{})
		go r.gather(done)
		select {
		case <-done:
		case <-time.After(timeout):
			r.warn("a collector is slow, so its program's metrics are out of date", "limit", timeout)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

func (r *Reader) gather(done chan<- struct{}) {
	defer close(done)
	// Gather recovers if a collector panics. Even with an error, it returns the metrics of the other collectors.
	families, err := r.From.Gather()
	if err != nil {
		r.warn("a collector of the program has failed", "err", err)
	}
	var all []stats.Sample
	for _, f := range families {
		for _, m := range f.Metric {
			all = append(all, samplesOf(f, m)...)
		}
	}
	// NaN values must be dropped, because JSON cannot encode them. For example, a summary without observations reports
	// NaN.
	all = slices.DeleteFunc(all, func(s stats.Sample) bool { return !s.IsOwn() || math.IsNaN(s.Value) || math.IsInf(s.Value, 0) })
	kept := stats.BoundOwn(all)
	if len(kept) < len(all) {
		r.warn("some of the program's metrics are left out: they are too many or too long, or begin with go_ or process_",
			"left_out", len(all)-len(kept), "max_series", stats.MaxOwnSeries)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last, r.gathering = kept, false
}

// warn logs a warning, at most once per minute.
func (r *Reader) warn(message string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.warned) > time.Minute {
		r.warned = time.Now()
		r.Log.Warn(message, args...)
	}
}

func samplesOf(f *dto.MetricFamily, m *dto.Metric) []stats.Sample {
	sample := func(suffix string, value float64) stats.Sample {
		s := stats.Sample{Name: stats.Metric(f.GetName() + suffix), Help: f.GetHelp(), Value: value}
		for _, l := range m.Label {
			s.Labels = append(s.Labels, l.GetName(), l.GetValue())
		}
		return s
	}
	gauge := func(value float64, labels ...string) stats.Sample {
		s := sample("", value)
		s.Gauge, s.Labels = true, append(s.Labels, labels...)
		// Keep each worker's gauge separate by adding a pid label. Only the user of the metric knows whether it makes
		// sense to add up the values.
		if s.Label("pid") == "" {
			s.Labels = append(s.Labels, "pid", strconv.Itoa(os.Getpid()))
		}
		return s
	}
	switch {
	case m.Counter != nil:
		return []stats.Sample{sample("", m.Counter.GetValue())}
	case m.Gauge != nil:
		return []stats.Sample{gauge(m.Gauge.GetValue())}
	case m.Histogram != nil:
		s := sample("", m.Histogram.GetSampleSum())
		s.Count = m.Histogram.GetSampleCount()
		for _, b := range m.Histogram.Bucket {
			if le := b.GetUpperBound(); !math.IsInf(le, 0) && !math.IsNaN(le) {
				s.Buckets = append(s.Buckets, stats.Bucket{Le: le, N: b.GetCumulativeCount()})
			}
		}
		if s.Buckets == nil {
			// A native histogram has no classic buckets, so report only its sum and count.
			return []stats.Sample{sample("_sum", s.Value), sample("_count", float64(s.Count))}
		}
		return []stats.Sample{s}
	case m.Summary != nil:
		all := []stats.Sample{sample("_sum", m.Summary.GetSampleSum()), sample("_count", float64(m.Summary.GetSampleCount()))}
		for _, q := range m.Summary.Quantile {
			all = append(all, gauge(q.GetValue(), "quantile", strconv.FormatFloat(q.GetQuantile(), 'g', -1, 64)))
		}
		return all
	}
	return []stats.Sample{gauge(m.Untyped.GetValue())}
}

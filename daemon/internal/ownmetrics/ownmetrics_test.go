package ownmetrics

import (
	"encoding/json"
	"log/slog"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cirque-lb/lb/internal/stats"
)

type collectorFunc func()

func (collectorFunc) Describe(chan<- *prometheus.Desc)   {}
func (f collectorFunc) Collect(chan<- prometheus.Metric) { f() }

func TestNoCollectorBreaksTheReportOfAWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		r, with := &Reader{From: registry, Log: slog.New(slog.DiscardHandler)}, promauto.With(registry)
		expect := func(want int) {
			t.Helper()
			all := r.Samples()
			if _, err := json.Marshal(all); err != nil || len(all) != want {
				t.Errorf("%d samples, want %d: %v", len(all), want, err)
			}
		}
		with.NewCounter(prometheus.CounterOpts{Name: "lbd_requests_total"})
		with.NewGauge(prometheus.GaugeOpts{Name: "go_goroutines"})
		with.NewSummary(prometheus.SummaryOpts{Name: "empty", Objectives: map[float64]float64{0.5: 0.1}})
		registry.MustRegister(collectorFunc(func() { panic("as requested") }))
		expect(2)

		release := make(chan struct{})
		registry.MustRegister(collectorFunc(func() { <-release }))
		users := with.NewCounterVec(prometheus.CounterOpts{Name: "users_total"}, []string{"user"})
		for i := range 2 * stats.MaxOwnSeries {
			users.WithLabelValues(strconv.Itoa(i))
		}
		expect(2)
		close(release)
		synctest.Wait()
		expect(stats.MaxOwnSeries)
	})
}

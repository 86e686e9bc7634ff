package telemetry

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// TimeEvery is the sampling interval. The phases of one request in 64 are timed, and each sample is weighted by 64.
// Timing every request would read the clock twice per phase, which costs more than a filter that sets a header.
const TimeEvery = 64

// Phase identifies a phase of a Filter.
type Phase uint8

const (
	PhaseRequest Phase = iota
	PhaseRequestBody
	PhasePick
	PhaseUpstream
	PhaseRetry
	PhaseResponse
	PhaseResponseBody
	PhaseFail
	PhaseLog
	phaseCount
)

var phaseNames = [phaseCount]string{"request", "request_body", "pick", "upstream", "retry", "response", "response_body", "fail", "log"}

// PhaseTimes counts the calls and the time of each phase, for all filters with one name,
// in all generations and threads.
type PhaseTimes [phaseCount]struct{ calls, nanoseconds atomic.Int64 }

// PhaseSamples returns the metrics of the filters.
func PhaseSamples(filters map[string]*PhaseTimes) (out []stats.Sample) {
	for _, name := range slices.Sorted(maps.Keys(filters)) {
		for i := range filters[name] {
			t := &filters[name][i]
			calls := t.calls.Load()
			if calls == 0 {
				continue
			}
			labels := []string{"filter", name, "phase", phaseNames[i]}
			out = append(out,
				stats.Sample{Name: "lbd_filter_calls_total", Labels: labels, Value: float64(calls)},
				stats.Sample{Name: "lbd_filter_seconds_total", Labels: labels, Value: float64(t.nanoseconds.Load()) / 1e9})
		}
	}
	return out
}

// Record counts a sampled call to phase p.
func (t *PhaseTimes) Record(p Phase, took time.Duration) {
	t[p].calls.Add(TimeEvery)
	t[p].nanoseconds.Add(TimeEvery * int64(took))
}

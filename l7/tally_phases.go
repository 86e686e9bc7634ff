package l7

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// timeEvery is the sampling interval: the phases of one request in 64 are timed, and count
// 64 times. Reading the clock twice per phase would cost more than a filter that sets a
// header.
const timeEvery = 64

// phase identifies a phase of a Filter.
type phase uint8

const (
	phaseRequest phase = iota
	phaseRequestBody
	phasePick
	phaseUpstream
	phaseRetry
	phaseResponse
	phaseResponseBody
	phaseFail
	phaseLog
	phaseCount
)

var phaseNames = [phaseCount]string{"request", "request_body", "pick", "upstream", "retry", "response", "response_body", "fail", "log"}

// phaseTimes counts the calls and the time of each phase, for all filters with one name,
// in all generations and threads.
type phaseTimes [phaseCount]struct{ calls, nanoseconds atomic.Int64 }

// phaseSamples returns the metrics of the filters.
func phaseSamples(filters map[string]*phaseTimes) (out []stats.Sample) {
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

// record counts a sampled call that began at a time. Call it with defer.
func (t *phaseTimes) record(p phase, began time.Time) {
	t[p].calls.Add(timeEvery)
	t[p].nanoseconds.Add(timeEvery * int64(time.Since(began)))
}

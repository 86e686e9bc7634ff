package verdict

import (
	"cmp"
	"maps"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// limitCounters lists the metrics behind Window.Limits.
var limitCounters = []struct {
	metric        stats.Metric
	object, cause string // the labels that name them
}{
	{stats.MetricRejectedConnections, "listener", "reason"},
	{stats.MetricBufferOverflows, "pool", "cause"},
	{metric: stats.MetricDroppedLogLines},
}

func windowOf(now, then reading, inService map[terms.BackendID]bool) Window {
	routes := now.stats.Routes.Since(then.stats.Routes)
	w := Window{Length: max(now.time.Sub(then.time).Round(time.Second), time.Second), Latency: make(map[string]Latency, len(routes)),
		Backends: make(map[terms.BackendID]Backend, len(routes)), Queues: queuesOf(now.stats, then.stats)}
	for _, s := range routes {
		w.Latency[s.Name] = Latency{Now: s.Timing()}
	}
	for _, s := range then.stats.Routes.Series {
		if l, ok := w.Latency[s.Name]; ok {
			w.Latency[s.Name] = Latency{l.Now, s.Timing()}
		}
	}
	for _, c := range limitCounters {
		for labels, n := range samplesSince(now.stats, then.stats, c.metric, c.object, c.cause) {
			w.Limits = append(w.Limits, Limit{labels[0], labels[1], n})
		}
	}
	w.addBackends(now.stats, then.stats, inService)
	return w
}

func (w *Window) addBackends(now, then stats.Stats, inService map[terms.BackendID]bool) {
	earlier, rejected := make(map[terms.BackendID]*stats.BackendLoad, len(then.Backends)), map[terms.BackendID]float64{}
	for i := range then.Backends {
		if l := &then.Backends[i]; l.Requests > 0 || l.Failures > 0 {
			earlier[l.ID] = l
		}
	}
	for cause, n := range failuresSince(now, then) {
		if isBackendsRejection(cause) {
			rejected[cause.BackendID()] += float64(n)
		}
	}
	var none stats.BackendLoad
	for _, total := range now.Backends {
		l := total.Since(*cmp.Or(earlier[total.ID], &none))
		if q, waits := w.Queues[l.ID.Pool]; waits {
			q.addBackend(l)
			w.Queues[l.ID.Pool] = q
		}
		bound, isJudged := inService[l.ID]
		if !isJudged || l.Requests+l.Failures+l.Latency.Total() == 0 && l.Ejected == nil {
			continue
		}
		b := Backend{Requests: float64(l.Requests), Failures: float64(l.Failures), Rejected: rejected[l.ID], Reasons: l.Reasons,
			Ejected: l.Ejected != nil, Slowness: l.Slowness, Bound: bound}
		if b.Ejected && b.Failures == 0 {
			b.Reasons = total.Reasons
		}
		b.Slowest, _ = quantile(l.Latency, 1)
		w.Backends[l.ID] = b
	}
}

func isBackendsRejection(c stats.Cause) bool {
	return c.Rejected && c.Backend != "" && (c.Reason == "" || c.Reason == stats.RedirectLoop)
}

// failuresSince returns how much each cause's count has risen between two snapshots. It omits counts that are unchanged
// or have fallen, which happens when a worker exits.
func failuresSince(now, then stats.Stats) map[stats.Cause]uint64 {
	counts := map[stats.Cause]uint64{}
	for _, f := range now.Failures {
		counts[f.Cause] += f.Count
	}
	for _, f := range then.Failures {
		counts[f.Cause] -= min(f.Count, counts[f.Cause])
	}
	maps.DeleteFunc(counts, func(_ stats.Cause, n uint64) bool { return n == 0 })
	return counts
}

// samplesSince returns how much a counter has risen, keyed by the values of two of its labels.
func samplesSince(now, then stats.Stats, name stats.Metric, first, second string) map[[2]string]float64 {
	counts := map[[2]string]float64{}
	add := func(samples []stats.Sample, sign float64) {
		for i := range samples {
			if s := &samples[i]; s.Name == name {
				counts[[2]string{s.Label(first), s.Label(second)}] += sign * s.Value
			}
		}
	}
	add(now.Samples, 1)
	add(then.Samples, -1)
	maps.DeleteFunc(counts, func(_ [2]string, n float64) bool { return n <= 0 })
	return counts
}

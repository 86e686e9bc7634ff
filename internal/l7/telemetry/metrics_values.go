package telemetry

import (
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/stats"
)

// Bounds of the histograms and gauges of filters.
const (
	MaxValueNames = 64   // per thread
	maxValue      = 1e15 // keeps sums finite
)

// valueBounds are the upper bounds of the buckets. All workers must use the same bounds, so one list has to cover
// seconds, counts and bytes alike.
var valueBounds = [...]float64{0, .0001, .0003, .001, .003, .01, .03, .1, .3, 1, 3, 10, 30, 100, 300, 1e3, 3e3, 1e4, 3e4, 1e5, 3e5,
	1e6, 3e6, 1e7, 3e7, 1e8, 3e8, 1e9}

// values is a histogram of a filter. The last bucket has no upper bound.
type values struct {
	buckets [len(valueBounds) + 1]uint64
	sum     float64
}

// Observe adds v to the histogram of a filter, and reports whether name and value are within the bounds. It may be
// called off the loop.
func (t *Tally) Observe(name string, v float64) bool {
	if !(math.Abs(v) <= maxValue) { // the negation also rejects NaN
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.values[name]
	if h == nil {
		if len(t.values) >= MaxValueNames || !isOwnName(name) {
			return false
		}
		if t.values == nil {
			t.values = map[string]*values{}
		}
		h = Entry(t.values, strings.Clone(name))
	}
	i, _ := slices.BinarySearch(valueBounds[:], v)
	h.buckets[i]++
	h.sum += v
	return true
}

// valueSamples returns the histograms of filters, as sums of all threads.
func valueSamples(tallies []*Tally) (out []stats.Sample) {
	sums := map[string]*values{}
	for _, t := range tallies {
		t.mu.Lock()
		for name, h := range t.values {
			sum := Entry(sums, name)
			sum.sum += h.sum
			for i, n := range h.buckets {
				sum.buckets[i] += n
			}
		}
		t.mu.Unlock()
	}
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		s := stats.Sample{Name: "lbd_filter_values", Labels: []string{"name", name}, Value: sums[name].sum}
		for i, n := range sums[name].buckets {
			s.Count += n
			if i < len(valueBounds) {
				s.Buckets = append(s.Buckets, stats.Bucket{Le: valueBounds[i], N: s.Count})
			}
		}
		out = append(out, s)
	}
	return out
}

// Gauges holds the current values of the filters' gauges, by name.
type Gauges map[string]float64

// Add adds v to a gauge, and reports whether name and value are within the bounds.
func (g Gauges) Add(name string, v float64) bool {
	if _, known := g[name]; !(math.Abs(v) <= maxValue) || !known && (len(g) >= MaxValueNames || !isOwnName(name)) {
		return false
	}
	g[name] += v
	return true
}

// Samples returns the gauges. Each has a pid label, so that the supervisor does not add up the gauges of different
// workers.
func (g Gauges) Samples() (out []stats.Sample) {
	pid := strconv.Itoa(os.Getpid())
	for _, name := range slices.Sorted(maps.Keys(g)) {
		out = append(out, stats.Sample{Name: "lbd_filter_state", Labels: []string{"name", name, "pid", pid}, Gauge: true, Value: g[name]})
	}
	return out
}

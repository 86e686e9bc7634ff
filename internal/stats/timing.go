package stats

import (
	"iter"
	"math"
	"slices"
)

// Timing is a histogram of response times. It leaves out the empty buckets at both ends, so Counts[i] is the count of
// bucket First+i. A Timing is immutable. The methods treat nil as empty, and ignore buckets that do not exist.
type Timing struct {
	First  int      `json:"first,omitempty"`
	Counts []uint64 `json:"counts"`
	Sum    float64  `json:"sum"` // in seconds
}

// TimingCounts holds all buckets of a Timing. Bucket i counts the times above TimingBounds[i-1] and up to
// TimingBounds[i]. The last bucket counts the times above all bounds.
type TimingCounts = [len(TimingBounds) + 1]uint64

// decadeBounds divides each power of ten into buckets. The middle of a bucket is within 8.4 % of every time in it, and
// still within 10 % when it is rounded to two digits.
var decadeBounds = [...]float64{100, 110, 125, 140, 160, 180, 200, 225, 250, 275, 300, 350, 400, 450, 500, 550, 600, 700, 800, 900}

// TimingBounds holds the upper bounds of a Timing's buckets, in seconds, from 10 µs to 1000 s.
var TimingBounds = func() (bounds [8*len(decadeBounds) + 1]float64) {
	for i := range bounds {
		bounds[i] = decadeBounds[i%len(decadeBounds)] * math.Pow10(i/len(decadeBounds)) / 1e7
	}
	return bounds
}()

// MetricBounds holds the few TimingBounds that metrics have, because each costs a series in Prometheus. They cover the
// range from the fastest proxied request (0.2 ms) to the default timeout (60 s).
var MetricBounds = [...]float64{.00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

// NewTiming returns a Timing with a copy of the counts. sum is in seconds.
func NewTiming(counts *TimingCounts, sum float64) *Timing {
	t := trimmedTiming(0, counts[:], sum)
	return &Timing{First: t.First, Counts: append([]uint64{}, t.Counts...), Sum: sum}
}

// trimmedTiming returns a Timing that shares the counts, which begin with the bucket first.
func trimmedTiming(first int, counts []uint64, sum float64) Timing {
	for len(counts) > 0 && counts[len(counts)-1] == 0 {
		counts = counts[:len(counts)-1]
	}
	if len(counts) == 0 {
		return Timing{Counts: []uint64{}, Sum: sum}
	}
	for counts[0] == 0 {
		first, counts = first+1, counts[1:]
	}
	return Timing{First: first, Counts: counts, Sum: sum}
}

// existing returns the counts of the buckets that exist, from t.First on.
func (t *Timing) existing() []uint64 {
	const buckets = len(TimingCounts{})
	if t == nil || t.First < 0 || t.First >= buckets {
		return nil
	}
	return t.Counts[:min(len(t.Counts), buckets-t.First)]
}

func (t *Timing) allCounts() (counts TimingCounts) {
	if some := t.existing(); some != nil {
		copy(counts[t.First:], some)
	}
	return counts
}

// Add returns the sum of t and o.
func (t *Timing) Add(o *Timing) *Timing {
	switch {
	case t == nil:
		return o
	case o == nil:
		return t
	}
	sum := t.allCounts()
	for i, n := range o.allCounts() {
		sum[i] += n
	}
	return NewTiming(&sum, t.Sum+o.Sum)
}

// Since returns the times that were added to t since the given earlier snapshot.
func (t *Timing) Since(then *Timing) *Timing {
	if t == nil || then == nil {
		return t
	}
	rest := slices.Clone(t.existing())
	for i, n := range then.existing() {
		if at := then.First + i - t.First; 0 <= at && at < len(rest) {
			rest[at] -= min(n, rest[at])
		}
	}
	return new(trimmedTiming(t.First, rest, max(0, t.Sum-then.Sum)))
}

// Total returns the number of observations.
func (t *Timing) Total() (sum uint64) {
	for _, n := range t.existing() {
		sum += n
	}
	return sum
}

// Buckets yields the middle, in seconds, and the count of each bucket that is not empty, in ascending order. Times above
// all bounds are yielded as the highest bound.
func (t *Timing) Buckets() iter.Seq2[float64, uint64] {
	return func(yield func(float64, uint64) bool) {
		for i, n := range t.existing() {
			if n > 0 && !yield(middleOf(t.First+i), n) {
				return
			}
		}
	}
}

func middleOf(bucket int) float64 {
	low, high := 0.0, TimingBounds[min(bucket, len(TimingBounds)-1)]
	if bucket > 0 {
		low = TimingBounds[bucket-1]
	}
	return math.Round((low+high)/2*1e9) / 1e9 // whole nanoseconds are short in JSON
}

// Percentile returns the time in seconds that the given share (0 to 1) of the observations does not exceed, or 0 if there
// are none. Between the lowest and the highest of the TimingBounds, its error is at most 8.4 %. It does not interpolate,
// because that would double the error when all requests take the same time.
func (t *Timing) Percentile(share float64) (seconds float64) {
	rank := share * float64(t.Total())
	for middle, n := range t.Buckets() {
		seconds, rank = middle, rank-float64(n)
		if rank <= 0 {
			break
		}
	}
	return seconds
}

// Sample returns the histogram as a metric with the MetricBounds.
func (t *Timing) Sample(name Metric, labels ...string) Sample {
	h := Sample{Name: name, Labels: labels, Buckets: make([]Bucket, 0, len(MetricBounds))}
	if t != nil {
		h.Value = t.Sum
	}
	for i, n := range t.allCounts() {
		h.Count += n
		if next := len(h.Buckets); next < len(MetricBounds) && TimingBounds[i] == MetricBounds[next] {
			h.Buckets = append(h.Buckets, Bucket{Le: MetricBounds[next], N: h.Count})
		}
	}
	return h
}

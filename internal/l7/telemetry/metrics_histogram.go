package telemetry

import (
	"iter"
	"math"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

// Histogram counts durations in the buckets of stats.TimingCounts. Each site has six histograms in a worker, and its
// durations fall into few buckets. So a chunk of buckets is allocated when the first duration needs it.
type Histogram struct {
	sum    atomic.Uint64 // nanoseconds
	chunks [(len(stats.TimingCounts{}) + chunkBuckets - 1) / chunkBuckets]atomic.Pointer[chunk]
}

const chunkBuckets = 16

type chunk [chunkBuckets]atomic.Uint64

// Observe counts a duration.
func (h *Histogram) Observe(d time.Duration) { h.add(bucketOf(d), d) }

func (h *Histogram) add(bucket int, d time.Duration) {
	h.bucket(bucket).Add(1)
	h.sum.Add(uint64(max(d, 0)))
}

func (h *Histogram) bucket(i int) *atomic.Uint64 {
	c := &h.chunks[uint(i)/chunkBuckets]
	if c.Load() == nil {
		c.CompareAndSwap(nil, new(chunk))
	}
	return &c.Load()[uint(i)%chunkBuckets]
}

// used yields the buckets that are not empty, from the last to the first.
func (h *Histogram) used() iter.Seq2[int, *atomic.Uint64] {
	return func(yield func(int, *atomic.Uint64) bool) {
		for i := len(h.chunks) - 1; i >= 0; i-- {
			c := h.chunks[i].Load()
			for k := chunkBuckets - 1; c != nil && k >= 0; k-- {
				if c[k].Load() > 0 && !yield(i*chunkBuckets+k, &c[k]) {
					return
				}
			}
		}
	}
}

// bucketOf returns the index of a duration in stats.TimingCounts. A request needs it four times, so a table replaces
// all but the last two steps of the search.
func bucketOf(d time.Duration) int {
	if d <= boundDurations[0] {
		return 0
	}
	shift := bits.Len64(uint64(d)) - 4
	i := int(firstBuckets[shift][d>>shift&7])
	for i < len(boundDurations) && d > boundDurations[i] {
		i++
	}
	return i
}

var boundDurations = func() (d [len(stats.TimingBounds)]time.Duration) {
	for i, b := range stats.TimingBounds {
		d[i] = time.Duration(math.Round(b * float64(time.Second)))
	}
	return d
}()

// firstBuckets[shift][n] is the bucket of the duration (8+n)<<shift.
var firstBuckets = func() (table [60][8]uint8) {
	for shift := range table {
		for n := range table[shift] {
			bucket, _ := slices.BinarySearch(boundDurations[:], time.Duration(8+n)<<shift)
			table[shift][n] = uint8(bucket)
		}
	}
	return table
}()

// Timing returns the contents of the histogram, or nil if it is empty.
func (h *Histogram) Timing() *stats.Timing {
	var counts stats.TimingCounts
	for i, n := range h.used() {
		counts[i] = n.Load()
	}
	if counts == (stats.TimingCounts{}) {
		return nil
	}
	return stats.NewTiming(&counts, float64(h.sum.Load())/1e9)
}

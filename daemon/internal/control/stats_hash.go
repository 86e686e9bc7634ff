package control

import (
	"hash/maphash"
	"maps"
	"slices"

	"github.com/cirque-lb/lb/internal/stats"
)

// These functions hash the entries of a report for its deltas. Each must cover every field that a worker sends, which a
// test checks. Hashing an entry's JSON would cost as much as sending it.

func hashSample(h *maphash.Hash, s *stats.Sample) {
	maphash.WriteComparable(h, [...]string{string(s.Name), s.Help})
	maphash.WriteComparable(h, [...]bool{s.Gauge, s.Shared})
	maphash.WriteComparable(h, s.Value)
	maphash.WriteComparable(h, s.Count)
	hashList(h, s.Labels)
	hashList(h, s.Buckets)
	hashTiming(h, s.Timing)
}

func hashBackend(h *maphash.Hash, b *stats.BackendLoad) {
	maphash.WriteComparable(h, b.ID)
	maphash.WriteComparable(h, [...]int{b.Active, b.Connections, b.Waiting, b.Aborted, b.Unfinished, b.Slowness})
	maphash.WriteComparable(h, [...]uint64{b.Requests, b.Failures, b.Connected, b.Unconnected})
	maphash.WriteComparable(h, b.Serves)
	hashTiming(h, b.Latency)
	if b.Ejected != nil {
		maphash.WriteComparable(h, *b.Ejected)
	}
	if len(b.Reasons) > 0 {
		for _, reason := range slices.Sorted(maps.Keys(b.Reasons)) {
			maphash.WriteComparable(h, reason)
			maphash.WriteComparable(h, b.Reasons[reason])
		}
	}
}

func hashAttempts(h *maphash.Hash, a *stats.Attempts) { maphash.WriteComparable(h, *a) }

func hashSeries(h *maphash.Hash, s *stats.Series) {
	maphash.WriteComparable(h, s.Name)
	maphash.WriteComparable(h, [...]uint64{s.Began, uint64(s.Used), s.Errors})
	maphash.WriteComparable(h, s.Classes)
	maphash.WriteComparable(h, s.Seconds)
	hashList(h, s.Buckets)
}

func hashTiming(h *maphash.Hash, t *stats.Timing) {
	maphash.WriteComparable(h, t != nil)
	if t != nil {
		maphash.WriteComparable(h, t.First)
		maphash.WriteComparable(h, t.Sum)
		hashList(h, t.Counts)
	}
}

// hashList hashes only the elements that are not zero, because most buckets of a histogram are empty.
func hashList[T comparable](h *maphash.Hash, list []T) {
	var zero T
	maphash.WriteComparable(h, len(list))
	for i, x := range list {
		if x != zero {
			maphash.WriteComparable(h, i)
			maphash.WriteComparable(h, x)
		}
	}
}

package stats

import (
	"slices"
	"strings"
)

// Bounds of the metrics that a program has registered, for each worker.
const (
	MaxOwnSeries = 5000 // each bucket of a histogram counts
	maxOwnText   = 2048 // bytes in the name, help and labels of a sample
)

// IsOwn reports whether the sample is from a collector of a program.
func (s *Sample) IsOwn() bool { return !strings.HasPrefix(s.Name, "lbd_") }

// BoundOwn removes the samples of a program that exceed the bounds, or whose names belong to the supervisor's runtime.
func BoundOwn(all []Sample) []Sample {
	series := 0
	return slices.DeleteFunc(all, func(s Sample) bool {
		if !s.IsOwn() {
			return false
		}
		size := len(s.Name) + len(s.Help) + len(s.Labels)
		for _, text := range s.Labels {
			size += len(text)
		}
		if size > maxOwnText || strings.HasPrefix(s.Name, "go_") || strings.HasPrefix(s.Name, "process_") {
			return true
		}
		series += 1 + len(s.Buckets)
		return series > MaxOwnSeries
	})
}

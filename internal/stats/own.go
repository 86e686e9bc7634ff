package stats

import (
	"slices"
)

// Limits, per worker, on the custom metrics that a program registers.
const (
	MaxOwnSeries = 5000 // each histogram bucket counts as one series
	maxOwnText   = 2048 // bytes in the name, help and labels of a sample
)

// IsOwn reports whether the sample is a program's custom metric, rather than one of lbd's.
func (s *Sample) IsOwn() bool { return !s.Name.HasPrefix("lbd_") }

// BoundOwn removes the custom samples that exceed the limits, or whose names are reserved for the supervisor's runtime
// metrics (go_ and process_).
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
		if size > maxOwnText || s.Name.HasPrefix("go_") || s.Name.HasPrefix("process_") {
			return true
		}
		series += 1 + len(s.Buckets)
		return series > MaxOwnSeries
	})
}

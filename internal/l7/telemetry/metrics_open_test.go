package telemetry

import (
	"testing"

	"github.com/cirque-lb/lb/internal/stats"
)

// Only successful responses count.
func TestResponseTimesAreMeasuredByBackend(t *testing.T) {
	var a, b Histogram
	if a.Timing() != nil {
		t.Error("nothing counted is a timing")
	}
	a.Observe(2_000_000)      // 2 ms
	b.Observe(2_000_000_000)  // 2 s
	b.Observe(70_000_000_000) // above the largest bucket
	sum := a.Timing().Add(b.Timing()).Add(nil).Add(&stats.Timing{Counts: []uint64{1}})
	if sum.Sum != 72.002 || sum.Counts[3] != 1 || sum.Counts[12] != 1 || sum.Counts[len(stats.TimingBounds)] != 1 {
		t.Errorf("sum %+v", sum)
	}
}

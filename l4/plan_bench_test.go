package l4

import (
	"testing"

	"github.com/cirque-lb/lb/internal/steering"
)

// BenchmarkPlan measures an Apply without changes, which the node calls often.
func BenchmarkPlan(b *testing.B) {
	p, have := testPlanner(), newTables(make([]uint64, steering.Rows))
	s := steeringOf(edge1, only(edge1, edge2, edge3), only(edge1, edge2))
	for b.Loop() {
		want, err := p.plan(s, have)
		if err != nil {
			b.Fatal(err)
		}
		for _, w := range diff(have, want) {
			have.record(w)
		}
	}
}

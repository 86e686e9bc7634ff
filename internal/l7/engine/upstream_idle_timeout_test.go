package engine

import (
	"testing"
	"time"
)

func TestIdleTimeoutsOfBackendsAreEstimated(t *testing.T) {
	const s = time.Second
	for _, c := range []struct {
		name  string
		ended []time.Duration
		idle  time.Duration
		ends  bool
	}{
		{"no connection ended", nil, 5 * s, false},
		{"one ended", []time.Duration{5 * s}, 5 * s, false},
		{"two ended alike", []time.Duration{5 * s, 5*s + 3*time.Millisecond}, 5 * s, true},
		{"a moment before", []time.Duration{5 * s, 5 * s}, 5*s - 50*time.Millisecond, true},
		{"long before", []time.Duration{5 * s, 5 * s}, 4 * s, false},
		{"long after", []time.Duration{5 * s, 5 * s}, 6 * s, false},
		{"a restart between", []time.Duration{5 * s, 5 * s, s}, 5 * s, false},
	} {
		var r idleTimeoutEstimate
		for _, d := range c.ended {
			r.Observe(d)
		}
		if got := r.expiresSoon(c.idle); got != c.ends {
			t.Errorf("%s: got %v", c.name, got)
		}
		if c.idle > 5*s && r.expiresSoon(5*s) {
			t.Errorf("%s: the rule outlives a connection that stayed open", c.name)
		}
	}
}

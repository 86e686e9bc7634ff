package poll

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestUntilEndsWithTheConditionOrTheLimit(t *testing.T) {
	for _, c := range []struct {
		name             string
		from, call, took time.Duration // begin of the condition, duration of a call, expected wait
		met              bool
	}{
		{name: "met at once", met: true},
		{name: "met later", from: 250 * time.Millisecond, took: 300 * time.Millisecond, met: true},
		{name: "never met", from: time.Hour, took: time.Second},
		{
			name: "met during a call that outlasts the limit", from: time.Second, call: 2 * time.Second,
			took: 4100 * time.Millisecond, met: true,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			met := Until(time.Second, 100*time.Millisecond, func() bool {
				defer time.Sleep(c.call)
				return time.Since(began) >= c.from
			})
			if took := time.Since(began); met != c.met || took != c.took {
				t.Errorf("%s: %v after %v, want %v after %v", c.name, met, took, c.met, c.took)
			}
		})
	}
}

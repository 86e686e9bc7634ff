package supervisor

import (
	"testing"
	"time"
)

func TestAWorkerLagsWhileMostOfItsPingsAreLate(t *testing.T) {
	// A ping is in time (.), its reply is late (r), or one of two event loops is (l).
	for pings, want := range map[string]bool{
		"rrrrrr": false, "r.r.r.r.r.r.r.r.r.r.r.r.": false, "rr.rr.rr.rr.rr": true, "llllllllll": true,
		"llllllllll........": true, "llllllllll............": false,
	} {
		var l lag
		for _, p := range pings {
			l.add(map[rune]time.Duration{'r': time.Second}[p], []int64{0, map[rune]int64{'l': 300}[p]})
		}
		if l.isLagging != want {
			t.Errorf("after %s, the worker lags: %t", pings, l.isLagging)
		}
	}
}

package readiness

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestAPeerNamesRepeatedCrashesAndTheLastCauseOfAWithdrawal(t *testing.T) {
	now := time.Unix(1, 0)
	a, b := newTracker("a", false, now), newTracker("b", false, now)
	var ofA, ofB report
	for _, c := range []struct {
		crashes            int
		stalled, withdrawn bool
		want               string // "" means no problem
	}{
		{2, false, false, ""},
		{3, false, false, "has workers that crash repeatedly: at least 3 times"},
		{4, true, true, "its workers accept no connections"},
		{4, false, true, "its last fault was that its workers accept no connections"},
		{0, false, false, ""},
	} {
		var s State
		for range 4 {
			now = now.Add(time.Second)
			ofA, _, _ = a.step(input{crashes: c.crashes, results: map[Check]result{workersCheck: {failed: c.stalled}},
				peers: map[string]peer{"b": {report: ofB, weighted: true}}}, now)
			ofB, s, _ = b.step(input{results: map[Check]result{workersCheck: {passed: now}},
				peers: map[string]peer{"a": {report: ofA, weighted: true}}}, now)
		}
		if ofA.Withdrawn != c.withdrawn || (len(s.Problems) == 0) != (c.want == "") || !strings.Contains(fmt.Sprint(s.Problems), c.want) {
			t.Errorf("%+v: the peer has the state %+v", c, s)
		}
	}
}

package readiness

import (
	"testing"
	"time"
)

func TestOnlyASuccessEndsAFaultOfTrafficWhileTheNodeHasRivals(t *testing.T) {
	var s scorer
	now, in, closed := time.Unix(1, 0), input{rivals: []string{"b"}}, handshakeCheck+"web"
	shared := report{Faults: map[Check]string{route4Check: "", poolCheck + "dead": ""}}
	before := s.score(shared, in, now)
	broken := s.score(report{Faults: map[Check]string{route4Check: "", poolCheck + "dead": "", closed: ""}}, in, now)
	if broken.Score <= before.Score {
		t.Errorf("shared faults hide another one: the score goes from %x to %x", before.Score, broken.Score)
	}
	now = now.Add(time.Hour)
	if got := s.score(shared, in, now); got != broken {
		t.Errorf("without traffic, the score is %x", got.Score)
	}
	in.results = map[Check]result{closed: {succeeded: now}}
	if got := s.score(shared, in, now); got != before {
		t.Errorf("after a success, the score is %x", got.Score)
	}
}

func TestAnUnresponsiveRivalGetsNoConnectionsUntilItFindsThisNodeAgain(t *testing.T) {
	now, b := time.Unix(1, 0), []string{"b"}
	tr := newTracker("a", false, now)
	for i, c := range []struct {
		rivals                  []string
		unresponsive, localOnly bool
	}{{nil, true, false}, {b, false, false}, {b, true, true}, {b, false, true}, {nil, false, false}} {
		in := input{rivals: c.rivals, peers: map[string]peer{"b": {weighted: true, unresponsive: c.unresponsive}}}
		if _, s, _ := tr.step(in, now); s.LocalOnly != c.localOnly {
			t.Errorf("step %d: the state is %+v", i, s)
		}
	}
}

package readiness

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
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

func TestADeadRivalIsBypassedUntilItsRowsHaveMoved(t *testing.T) {
	now := time.Unix(1, 0)
	tracker := newTracker("a", false, now)
	in := input{rivals: []string{"b"}, members: []steering.Member{{Name: "a"}, {Name: "b"}}}
	if _, s, _ := tracker.step(in, now); !s.LocalOnly {
		t.Error("the node forwards new connections to its rival")
	}
	in.members = in.members[:1]
	if _, s, _ := tracker.step(in, now.Add(steering.TransitionFor)); !s.LocalOnly {
		t.Error("during the row transition, SYNs visit the rival as the previous owner")
	}
	if _, s, _ := tracker.step(in, now.Add(2*steering.TransitionFor)); s.LocalOnly {
		t.Error("the node keeps all connections, although its rival has no rows")
	}
}

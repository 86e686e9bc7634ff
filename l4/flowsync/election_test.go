package flowsync

import (
	"testing"
	"time"
)

func TestTheSurvivorOfTwoNodesLeads(t *testing.T) {
	type states = map[string][]state
	began := time.Unix(1000, 0)
	for name, c := range map[string]struct {
		survivorStarts, otherStarts time.Duration
		survivorLoses, otherLoses   int // services
	}{
		"the other node loses its link":               {-time.Hour, -2 * time.Hour, 0, 1},
		"the survivor was young":                      {-time.Second, -time.Hour, 0, 1},
		"the other node starts, and long has no peer": {-time.Hour, 0, 0, 0},
		"both, and the survivor was young":            {-time.Second, 0, 0, 0},
		"the other node starts while all checks fail": {-time.Hour, 0, 1, 1},
	} {
		survivor, other := newElection("b", began.Add(c.survivorStarts)), newElection("a", began.Add(c.otherStarts))
		met := states{}
		survivor.observe(nil, nil, 0, false, began.Add(-time.Second))
		survivor.observe(nil, nil, c.survivorLoses, c.survivorLoses > 0, began.Add(-time.Second))
		for now := began; now.Before(began.Add(5 * time.Minute)); now = now.Add(time.Second) {
			met["a"] = []state{other.observe(nil, nil, c.otherLoses, c.otherLoses > 0, now)}
			met["b"] = []state{survivor.observe(nil, nil, c.survivorLoses, c.survivorLoses > 0, now)}
		}
		if own := other.observe(met, nil, 0, false, began.Add(5*time.Minute+time.Second)); own.Doubted.IsZero() {
			t.Errorf("%s: the other node adopts no rings", name)
		}
		if a, b := other.leader(met), survivor.leader(met); a != "b" || b != "b" {
			t.Errorf("%s: the nodes select %q and %q", name, a, b)
		}
	}
}

func TestANodeThatStartedWithoutItsNetworkDoesNotLead(t *testing.T) {
	began := time.Unix(1000, 0)
	survivor, other := newElection("b", began.Add(-time.Hour)), newElection("a", began)
	met := map[string][]state{}
	for second := range 180 {
		now, lost := began.Add(time.Duration(second)*time.Second), 0
		if second/10 == 12 { // the backend of one of two services restarts
			lost = 1
		}
		met["a"], met["b"] = []state{other.observe(nil, nil, 2, true, now)}, []state{survivor.observe(nil, nil, lost, false, now)}
	}
	now := began.Add(3 * time.Minute)
	met["a"], met["b"] = []state{other.observe(met, nil, 0, false, now)}, []state{survivor.observe(met, nil, 0, false, now)}
	if a, b := other.leader(met), survivor.leader(met); a != "b" || b != "b" {
		t.Errorf("the nodes select %q and %q", a, b)
	}
}

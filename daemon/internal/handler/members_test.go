package handler

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestACloneIsOneProblemWhileItRuns(t *testing.T) {
	e := terms.Event{Time: time.Now(), Kind: "member.conflict", Subject: "a", Detail: "10.0.0.3:7946 claims the name of 10.0.0.1:7946"}
	if got := cloneProblems([]terms.Event{e, e}, e.Time); len(got) != 1 || !strings.Contains(got[0].Text, "10.0.0.3") {
		t.Errorf("got %+v", got)
	}
	if got := cloneProblems([]terms.Event{e}, e.Time.Add(2*conflictMemory)); got != nil {
		t.Errorf("after the clone has stopped: %+v", got)
	}
}

func TestTheLastServingNodeOfAClusterHasANote(t *testing.T) {
	for states, want := range map[string]int{"serving": 0, "serving serving left": 0, "serving unresponsive": 0, "serving left": 1} {
		var s admin.Status
		for state := range strings.FieldsSeq(states) {
			s.Nodes = append(s.Nodes, admin.Node{Name: state, State: state})
		}
		if got := standbyNotes(&s); len(got) != want {
			t.Errorf("%s: %q", states, got)
		}
	}
}

package handler

import (
	"strings"
	"testing"
	"time"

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

package node

import (
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestSkippedEntriesOfASourceAreAProblem(t *testing.T) {
	got := sourceProblems([]api.SourceStatus{{Name: "a"}, {Name: "b", Skipped: 1, Reasons: "instance 1: no port"}}, discoveryState{})
	if len(got) != 1 || got[0].Subject != "discovery b" || got[0].Text != "skips 1 unusable record: instance 1: no port" {
		t.Errorf("got %+v", got)
	}
}

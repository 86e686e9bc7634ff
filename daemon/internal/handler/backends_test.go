package handler

import (
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestARemovedBackendThatHasRequestsShowsItsOverrides(t *testing.T) {
	id := terms.BackendID{Pool: "app", Address: "10.0.0.1:80"}
	counters := stats.Stats{Backends: []stats.BackendLoad{{ID: id, Active: 1}}}
	for _, want := range []state.Admin{{}, {Drain: true}, {Disable: true}} {
		got := withRemoved(nil, counters, map[terms.BackendID]state.Admin{id: want})
		if len(got) != 1 || got[0].State != "removed" || got[0].Drain != want.Drain || got[0].Disable != want.Disable {
			t.Errorf("with %+v: got %+v", want, got)
		}
	}
}

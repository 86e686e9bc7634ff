package handler

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/verdict"
)

func TestAnEmptyPoolIsAProblem(t *testing.T) {
	pools := []admin.Pool{{Name: "a", Discover: "consul web"}, {Name: "b"}, {Name: "c", Backends: 1, Usable: 1}}
	got := backendProblems(new(config.Config), pools, nil)
	if len(got) != 2 || !strings.HasPrefix(got[0].Text, "is empty: consul web") || got[1].Subject != "pool b" {
		t.Errorf("got %+v", got)
	}
}

func TestAnEmptyPoolWithTheKeyAdvisesARegistration(t *testing.T) {
	c := &config.Config{Pools: []*config.Pool{{Name: "a", Register: new(config.Register)}}}
	if got := backendProblems(c, []admin.Pool{{Name: "a"}}, nil); len(got) != 1 || !strings.Contains(got[0].Do, "lbctl backend add") {
		t.Errorf("got %+v", got)
	}
}

func TestNoProblemAdvisesToDrainAStandby(t *testing.T) {
	c := &config.Config{Pools: []*config.Pool{{Name: "db", Balance: "first", Check: new(config.Check)}}}
	got := backendProblems(c, []admin.Pool{{Name: "db", Backends: 3, Usable: 1}}, []admin.Backend{
		{ID: "db/a:1", Pool: "db", Health: "down", Standby: true},
		{ID: "db/b:1", Pool: "db", Health: "down", Check: "status 503, expected 200-299"},
	})
	if len(got) != 1 || got[0].Subject != "backend db/b:1" || strings.Contains(got[0].Do, "lbctl backend drain") {
		t.Errorf("got %+v", got)
	}
}

func TestAnOldProbeIsNotTheReasonForAResultOfPeers(t *testing.T) {
	r := api.HealthReport{ByPeers: true, Reason: "3 of 3 nodes", Last: []api.CheckResult{{OK: true, Detail: "primary"}}}
	if got := backendOf(new(config.Backend), terms.BackendID{}, terms.Down, state.Admin{}, stats.BackendLoad{}, r).Check; got != r.Reason {
		t.Errorf("the backend is down with the reason %q", got)
	}
}

func TestBackendsThatFailAlikeAreOneProblemThatTheirEmptyPoolLeads(t *testing.T) {
	pools := []admin.Pool{{Name: "blog", Backends: 2}, {Name: "wiki", Backends: 1}}
	s := admin.Status{Problems: backendProblems(new(config.Config), pools, []admin.Backend{
		{ID: "blog/a:1", Health: "down", Check: "connection refused"},
		{ID: "blog/b:1", Health: "down", Check: "connection refused"},
		{ID: "shop/b:1", Health: "down", Check: "connection refused"},
		{ID: "wiki/b:1", Health: "down", Check: "connection refused"},
		{ID: "shop/c:1", Health: "down", Check: "status 500"},
	})}
	relateProblems(&s)
	got := verdict.Fold(s.Problems)
	if len(got) != 2 || got[0].Subject != "pool blog" || len(got[0].Related) != 5 || got[1].Subject != "backend shop/c:1" {
		t.Errorf("got %+v", got)
	}
}

func TestARisingBackendIsDownForItsLastFailure(t *testing.T) {
	r := api.HealthReport{Health: terms.Down, Last: []api.CheckResult{{OK: true, Detail: "status 200"}, {Detail: "status 503"}}}
	if got := backendOf(new(config.Backend), terms.BackendID{}, terms.Down, state.Admin{}, stats.BackendLoad{}, r).Check; got != "status 503" {
		t.Errorf("the backend is down with the reason %q", got)
	}
}

func TestAnUpgradeKeepsTheTimeSinceWhichABackendIsDown(t *testing.T) {
	id, died, upgraded := terms.BackendID{Pool: "app", Address: "a:1"}, time.Unix(100, 0), time.Unix(200, 0)
	reports := []api.HealthReport{{ID: id, Health: terms.Down, Since: upgraded, Reason: api.ReasonRestored}}
	got := withTimesOfEvents(reports, func() []terms.Event {
		return []terms.Event{{Time: time.Unix(50, 0), Kind: "backend.down", Subject: "app/a:1"},
			{Time: died, Kind: "backend.down", Subject: "app/a:1"}, {Time: upgraded, Kind: "backend.weight", Subject: "app/a:1"}}
	})
	if !got[0].Since.Equal(died) {
		t.Errorf("the backend is down since %v, want %v", got[0].Since, died)
	}
}

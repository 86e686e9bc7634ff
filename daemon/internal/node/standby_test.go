package node

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAServerThatPassedBesideTheWriterIsNoStandby(t *testing.T) {
	c := &config.Config{Pools: []*config.Pool{{Name: "app", Balance: "first", Check: &config.Check{Fall: 3, Interval: 2 * time.Second}}}}
	now := time.Now()
	day := now.Add(-24 * time.Hour)
	for _, tc := range []struct {
		name             string
		wasUp, otherIsUp time.Time
		standby          bool
	}{
		{"the active server of a pair breaks", day, day, false},
		{"it never passed", time.Time{}, day, true},
		{"a switchover", day, now.Add(-3 * time.Second), true},
		{"an old primary returns and is demoted", now.Add(-15 * time.Second), day, true},
	} {
		down := api.HealthReport{ID: terms.BackendID{Pool: "app", Address: "a:80"}, Health: terms.Down, Since: now, UpSince: tc.wasUp,
			Last: []api.CheckResult{{Refusal: api.Declined}}}
		other := api.HealthReport{ID: terms.BackendID{Pool: "app", Address: "b:80"}, Health: terms.Up, Since: tc.otherIsUp}
		if got := Standbys(c, []api.HealthReport{down, other})[down.ID]; got != tc.standby {
			t.Errorf("%s: standby is %v", tc.name, got)
		}
	}
}

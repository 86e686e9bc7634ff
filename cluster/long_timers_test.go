package cluster

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestTheRosterListsAMissingMemberForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Cluster{
			view: new(view), gossip: new(gossiper), identity: &identity{pins: map[string]pin{"b": {Member: true, Missed: time.Now()}}},
		}
		listed := func() bool { return slices.ContainsFunc(c.Roster(), func(p api.Peer) bool { return p.Name == "b" }) }
		time.Sleep(24*time.Hour - time.Second)
		if !listed() {
			t.Error("the member is gone within a day")
		}
		time.Sleep(time.Second)
		if listed() {
			t.Error("the member is listed after a day")
		}
	})
}

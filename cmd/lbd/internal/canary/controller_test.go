package canary

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// onePeer is a cluster in which another node publishes decisions.
type onePeer struct{ decisions map[string]Decision }

func (*onePeer) Publish(string, []byte, bool) error { return nil }

func (p *onePeer) Records(string) []api.GossipRecord {
	body, _ := json.Marshal(p.decisions)
	return []api.GossipRecord{{Member: "peer", Alive: true, Body: body}}
}

func TestTheFileOfOneNodeDoesNotEndARollback(t *testing.T) {
	with, err := config.Parse([]byte(`
listeners: { web: { bind: ":80" } }
routes: [{ split: { app: 9, next: 1 }, promote: { release: v2 } }]
pools: { app: { backends: [] }, next: { backends: [] } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		shared, peerRemoves bool
		want                api.CanaryState
	}{
		"one file":                {want: api.CanaryRolledBack},
		"all files":               {peerRemoves: true, want: api.CanaryRunning},
		"a document, a slow peer": {shared: true, want: api.CanaryRunning},
	} {
		peer := &onePeer{map[string]Decision{with.Canaries()[0].ID: start(0, nil).failed("errors", time.Now())}}
		view := View{Config: with, Shared: c.shared}
		controller, _ := NewController(with, Options{
			Node: "self", Cluster: peer, Store: store.Store{Dir: t.TempDir()}, Now: time.Now, View: func() View { return view },
			Outcomes: func() map[string]stats.CanaryOutcomes { return nil }, Event: func(lb.Event) {}, Changed: func() {},
		})
		for i, next := range []*config.Config{with, {}, with} {
			if view.Config = next; i == 1 && c.peerRemoves {
				peer.decisions = nil
			}
			controller.Update(func(*Set) {})
		}
		if got := controller.State().Status[0].State; got != c.want {
			t.Errorf("%s: the canary is %s, want %s", name, got, c.want)
		}
	}
}

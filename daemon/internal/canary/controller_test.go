package canary

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheFileOfOneNodeDoesNotRestartACanary(t *testing.T) {
	with, err := config.Parse([]byte(`
listeners: { web: { bind: ":80" } }
routes: [{ split: { app: 9, next: 1 }, promote: { release: v2 } }]
pools: { app: { backends: [] }, next: { backends: [] } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, action := range []string{"rollback", "promote", "pause"} {
		decided, _ := start(0, nil).commanded(action, "ann", time.Now())
		for name, c := range map[string]struct {
			shared, peerRemoves, restarts bool
			want                          api.CanaryState
		}{
			"one file":                {want: decided.State},
			"one file, restarts":      {restarts: true, want: decided.State},
			"all files":               {peerRemoves: true, want: api.CanaryRunning},
			"all files, restarts":     {peerRemoves: true, restarts: true, want: api.CanaryRunning},
			"a document, a slow peer": {shared: true, want: api.CanaryRunning},
		} {
			var network gossiptest.Network
			peer := network.Member("peer")
			decisionsTopic.Publish(peer, map[string]Decision{with.Canaries()[0].ID: decided})
			view := View{Shared: c.shared}
			o := Options{
				Node: "self", Cluster: network.Member("self"), DataDir: datadir.Dir{Path: t.TempDir()},
				Now: time.Now, View: func() View { return view },
				Outcomes: func() map[string]stats.CanaryOutcomes { return nil }, Event: func(terms.Event) {}, Changed: func() {},
			}
			var controller *Controller
			for i, next := range []*config.Config{with, {}, with} {
				view.Config = next
				if i == 1 && c.peerRemoves {
					decisionsTopic.Withdraw(peer)
				}
				if i == 0 || c.restarts {
					controller, _ = NewController(next, o)
				}
				controller.Update(func(*Set) {})
			}
			if got := controller.State().Status[0].State; got != c.want {
				t.Errorf("%s, %s: the canary is %s, want %s", action, name, got, c.want)
			}
		}
	}
}

package health

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A backend may accept the tunnels of some nodes only.
func TestEachNodeOfALargeClusterProbesItsOwnPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 7, nil)
		defer c.stop()
		targets := testTargets(10)
		for i := range targets {
			targets[i].Path.Forward = "ipip"
		}
		for name, n := range c.nodes {
			n.prober.path = func(context.Context, steering.BackendPath) (string, error) {
				if name == "edge-1" {
					return "", errors.New("no reply")
				}
				return "replies", nil
			}
			n.Update(targets)
		}
		c.run(10 * time.Second)
		for name, n := range c.nodes {
			for _, r := range n.Reports() {
				if r.ByPeers || (r.Health == terms.Down) != (name == "edge-1") {
					t.Errorf("%s finds %s %s; by peers: %t", name, r.ID, r.Health, r.ByPeers)
				}
			}
		}
	})
}

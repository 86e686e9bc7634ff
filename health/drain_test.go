package health

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

func drainableTarget(address string) Target {
	t := testTarget(address)
	t.Check.Drain = config.Statuses{{From: 404, To: 404}}
	return t
}

func TestABackendAsksForADrainUntilItIsHealthyOrDown(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		target := drainableTarget("a:1")
		for i, step := range []struct {
			status int
			health terms.Health
			asking int
		}{{404, terms.Up, 1}, {200, terms.Up, 0}, {404, terms.Up, 1}, {0, terms.Down, 0}, {404, terms.Up, 1}} {
			f.set("a:1", step.status)
			m.Update([]Target{target})
			after(10 * time.Second)
			if h, asking := m.Health()[target.ID], m.AskingToDrain(); h != step.health || len(asking) != step.asking {
				t.Errorf("step %d: health %v and requests %v, want %+v", i, h, asking, step)
			}
		}
		if saved := string(m.Save()); saved != "{}" {
			t.Errorf("saved %s, so a restart would take the backend for healthy", saved)
		}
		m.Update(nil)
		if asking := m.AskingToDrain(); asking != nil {
			t.Errorf("%v is removed, but still asks", asking)
		}
	})
}

func TestEveryNodeOfALargeClusterSeesARequestForADrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 9, []Target{drainableTarget("a:1")})
		defer c.stop()
		c.nodes["edge-1"].Update([]Target{testTarget("a:1")}) // as on a node that does not know the key
		c.run(5 * time.Second)
		for _, n := range c.nodes {
			n.backends.set("a:1", 404)
		}
		c.run(10 * time.Second)
		for name, n := range c.nodes {
			h, asks := c.health(name, "a:1"), len(n.AskingToDrain()) == 1
			if knowsKey := name != "edge-1"; asks != knowsKey || (h == terms.Up) != knowsKey {
				t.Errorf("%s: health %v, asks for a drain: %v", name, h, asks)
			}
		}
	})
}

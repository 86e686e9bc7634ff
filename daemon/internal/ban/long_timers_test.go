package ban

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

func TestTheLongestBanEndsAfterThirtyDays(t *testing.T) {
	c := newCluster(t, 2, defaultShares)
	end := c.now.Add(api.MaxBanTime)
	if _, err := c.nodes[0].Add(network(1), end, "", "root"); err != nil {
		t.Fatal(err)
	}
	c.gossip(10 * time.Second)
	c.now = end.Add(-4 * time.Second)
	for _, want := range []int{1, 0} {
		c.gossip(2 * time.Second)
		for _, n := range c.nodes {
			if got := len(n.networks()); got != want {
				t.Errorf("%s before the end, %s has %d bans, want %d", end.Sub(c.now), n.name, got, want)
			}
		}
	}
}

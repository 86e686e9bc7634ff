package proxy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
)

func TestACanaryGetsItsShareAndCountsOnlyItsRoute(t *testing.T) {
	t.Parallel()
	stable, _ := startCountingOrigins(t, 1)
	canary := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send("HTTP/1.1 " + strings.Fields(head)[1][1:] + " X\r\nContent-Length: 1\r\n\r\nc")
		}
	})
	l := startLab(t, labOptions{threads: 2}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:0" } }
routes: [{ match: { path: /503 }, pool: canary }, { split: { stable: 9, canary: 1 }, promote: {} }]
pools:
  stable: { sticky: edge, backends: [%q] }
  canary: { sticky: edge, backends: [%q] }
`, stable[0].addr, canary.addr))
	id, b := l.proxy.engine.Snapshot.Config.Canaries()[0].ID, l.browser()
	for i, want := range []string{"cccc", "0c00", "0c00"} { // a rollback moves the session, a promotion does not
		share := float64(1 - i%2)
		l.proxy.SetState(state.State{Canaries: map[string]float64{id: share}})
		if got := b.get("/200") + l.browser().get("/503") + b.get("/404") + b.get("/500"); got != want {
			t.Errorf("with the share %v, the responses are %q", share, got)
		}
	}
	l.await(func() bool { return l.proxy.Stats().Requests == 0 })
	if o := l.proxy.Stats().Canaries[id]; o.Canary.Requests() != 3 || o.Canary.Errors != 1 || o.Stable.Requests() != 6 ||
		o.Stable.Errors != 0 {
		t.Errorf("outcomes: %v", o)
	}
}

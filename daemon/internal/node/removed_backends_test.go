package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestARemovedNATBackendKeepsItsFlowsUntilTheDrainTimeout(t *testing.T) {
	now := time.Unix(0, 0)
	n := &Node{opts: Options{Now: func() time.Time { return now }}}
	// step lets time pass, makes one backend the whole pool, and compares the backends that only keep their flows.
	step := func(after time.Duration, address, want string) {
		t.Helper()
		c, err := config.Parse(fmt.Appendf(nil, `
fastpath: { interfaces: [eth0] }
services: { db: { bind: "192.0.2.10:80", forward: nat, pool: app } }
pools: { app: { backends: ["%s:80"] } }`, address), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		now, n.running.config = now.Add(after), c
		n.followRemovals()
		n.endLeavingFlows()
		n.applied = new(plan.Derive(plan.Observed{Config: c, LeavingBackends: n.removals.leaving()}))
		var leaving []string
		for _, b := range n.applied.Steering.Services[0].Backends {
			if b.KeepsFlows && !b.TakesNew {
				leaving = append(leaving, b.Address.String())
			}
		}
		if got := strings.Join(leaving, " "); got != want {
			t.Fatalf("the leaving backends are %q, want %q", got, want)
		}
	}
	step(0, "10.0.0.1", "")
	step(0, "10.0.0.2", "10.0.0.1")
	step(29*time.Second, "10.0.0.3", "10.0.0.2 10.0.0.1")
	step(time.Second, "10.0.0.3", "10.0.0.2")
	step(0, "10.0.0.2", "10.0.0.3")
	n.overrides.Backends = map[terms.BackendID]state.Admin{backendID("app/10.0.0.3:80"): {Disable: true}}
	step(0, "10.0.0.2", "")
}

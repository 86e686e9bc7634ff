package proxy

import (
	"testing"

	"github.com/cirque-lb/lb/internal/state"
)

func TestAPartitionDoesNotMakeAClientSlow(t *testing.T) {
	t.Parallel()
	document := pool(startOrigin(t, respondWith(ok)).addr)
	partitioned, connected := startLab(t, labOptions{}, document), startLab(t, labOptions{}, document)
	partitioned.proxy.SetState(state.State{Partitioned: true})
	cutOff, silent := partitioned.dial(), connected.dial()
	partitioned.advance(5 * headTimeout)
	silent.wantClosed(t)
	cutOff.get("/").want(t, "200", "ok")
}

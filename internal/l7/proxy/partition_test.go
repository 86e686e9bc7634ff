package proxy

import (
	"io"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/state"
)

func TestAPartitionDoesNotMakeAClientSlow(t *testing.T) {
	t.Parallel()
	useRealClock(t, "it waits for timers")
	start := func(partitioned bool, head time.Duration) *lab {
		l := startLab(t, labOptions{}, pool(startOrigin(t, respondWith(ok)).addr))
		l.setTimeouts(server.ClientTimeouts{Head: head, KeepAlive: patience, Linger: patience, Handshake: patience})
		l.proxy.SetState(state.State{Partitioned: partitioned})
		return l
	}
	cutOff := start(true, 20*time.Millisecond).dial()
	if _, err := io.ReadAll(start(false, 200*time.Millisecond).dial().r); err != nil {
		t.Fatalf("without a partition, a silent client stays: %v", err)
	}
	cutOff.get("/").want(t, "200", "ok")
}

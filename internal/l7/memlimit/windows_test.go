package memlimit

import (
	"net/netip"
	"testing"
)

func TestEachNetworkHasAShareOfTheWindows(t *testing.T) {
	var m Watcher
	m.Limit.Store(3200)
	for i, step := range []struct{ network, have, want, got int64 }{
		{1, 0, 60, 60}, {1, 0, 60, 40}, {2, 0, 999, 100}, {3, 0, 999, 100}, {4, 0, 999, 100}, {5, 0, 999, 0},
		{1, 60, 10, 10}, {5, 0, 999, 50},
	} {
		if got := m.ReserveWindow(netip.AddrFrom4([4]byte{byte(step.network)}), step.have, step.want); got != step.got {
			t.Errorf("step %d, %+v: got %d", i, step, got)
		}
	}
}

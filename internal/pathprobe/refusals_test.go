package pathprobe

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
)

func TestClosedUDPPortsOfABackendStayWithinItsICMPLimit(t *testing.T) {
	const ports, interval, burst = 5, 2 * time.Second, 6 * time.Second // Linux saves up to 6 messages
	var r refusals
	now, credit := time.Now(), burst
	pathTo := func(port int) steering.BackendPath {
		return steering.BackendPath{VIP: steering.VIP{Port: uint16(port)}, Backend: netip.MustParseAddrPort("10.0.0.21:53")}
	}
	for round := range 100 {
		for port := range ports {
			now, credit = now.Add(interval/ports), min(credit+interval/ports, burst)
			if r.holds(pathTo(port), now) {
				continue
			}
			credit -= time.Second
			if credit < 0 {
				t.Fatalf("in round %d, port %d gets no message and looks open", round, port)
			}
			r.record(pathTo(port), true, now)
		}
	}
	now = now.Add(ports * refusalSpacing)
	for port := range ports {
		if r.holds(pathTo(port), now) {
			t.Errorf("port %d gets no turn", port)
		}
		r.record(pathTo(port), false, now)
	}
	r.record(pathTo(0), true, now)
	if r.holds(pathTo(0), now) {
		t.Error("the only closed port waits")
	}
}

package engine

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h2"
)

func TestAWindowFollowsWhatItsReceiverTakes(t *testing.T) {
	w, now, taken := receiveWindow{rtt: 100 * time.Millisecond}, time.Second, int64(0)
	for _, phase := range []struct{ perRTT, least, most int64 }{
		{50e3, 0, 0}, {2.5e6, 5e6, 10e6}, {100e6, h2.MaxExtraWindow, h2.MaxExtraWindow}, {500e3, 1e6, 2e6}, {0, 0, 0},
	} {
		var extra int64
		for range 600 {
			now, taken = now+w.rtt/10, taken+phase.perRTT/10
			extra = w.measure(now, taken)
		}
		if extra < phase.least || extra > phase.most {
			t.Errorf("%+v: %d bytes extra", phase, extra)
		}
	}
}

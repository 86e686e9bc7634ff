package proxy

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// These tests are not parallel: they fill the cache, and a loop that pauses for cachestore.LeaseTime loses its slices.

// Without a validator, a slice that was evicted can't be fetched again. The clients must get whole
// responses although these bodies take more than the memory.
func TestResponsesWithoutAValidatorAreServedWhole(t *testing.T) {
	useRealClock(t, "eviction checks the readers' leases against the kernel's clock")
	body := pattern(4 << 20)
	o, asked := numbered(t, "Cache-Control: max-age=600\r\n", body)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.dial()
	const pages = 20
	for range testenv.Amount(3, 2) {
		for page := range pages {
			c.get(fmt.Sprint("/", page)).want(t, "200", body)
		}
	}
	if n := asked.Load(); n == pages {
		t.Error("no slice was evicted")
	}
}

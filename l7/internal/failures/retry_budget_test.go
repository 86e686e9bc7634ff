package failures

import (
	"net/netip"
	"testing"
	"time"
)

// The budget compares the retries and requests of the same period.
func TestTheRetryBudgetIsAShareOfTheRequests(t *testing.T) {
	var b RetryBudget
	now, retries := time.Hour, 0
	for window := range 10 {
		for range 1000 {
			b.Request(now)
		}
		b.Request(now - budgetWindow) // from a thread whose clock is slightly behind
		for b.Retry(now, netip.Addr{}, 0.2) {
			retries++
		}
		if want := 200 * (window + 1); retries < want-10 || retries > want+10 {
			t.Fatalf("%d retries of %d requests", retries, 1000*(window+1))
		}
		now += budgetWindow
	}
	if now += 3 * budgetWindow; !b.Retry(now, netip.Addr{}, 0) {
		t.Error("none is left of those that are always allowed")
	}
}

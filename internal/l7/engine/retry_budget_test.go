package engine

import (
	"net/netip"
	"testing"
	"time"
)

// The budget compares the retries and requests of the same period.
func TestTheRetryBudgetIsAShareOfTheRequests(t *testing.T) {
	var b RetryBudget
	batches := make(attemptBatches, 1)
	now, retries := time.Hour, 0
	for window := range 10 {
		for range 1000 {
			batches.Request(0, &b, 0, now)
		}
		batches.Request(0, &b, 0, now-budgetWindow) // from a thread whose clock is slightly behind
		for batches.retry(0, &b, now, netip.Addr{}, 0.2) {
			retries++
		}
		if want := 200 * (window + 1); retries < want-10 || retries > want+10 {
			t.Fatalf("%d retries of %d requests", retries, 1000*(window+1))
		}
		now += budgetWindow
	}
	now += 3 * budgetWindow
	if !batches.retry(0, &b, now, netip.Addr{}, 0) {
		t.Error("none is left of those that are always allowed")
	}
}

package engine

import (
	"net/netip"
	"testing"
)

func TestOneClientCannotUseUpTheRetriesOfOthers(t *testing.T) {
	var b RetryBudget
	batches := make(attemptBatches, 1)
	for range 1000 {
		batches.Request(0, &b, 0, 0)
	}
	granted := map[int]int{}
	for i := range 2000 {
		host := max(0, i-999) // one client, then many
		if batches.retry(0, &b, 0, netip.AddrFrom4([4]byte{10, 0, byte(host >> 8), byte(host)}), 0.2) {
			granted[min(host, 1)]++
		}
	}
	if granted[0] != 200 || granted[1] != 200 {
		t.Errorf("one client gets %d retries, and all others %d", granted[0], granted[1])
	}
}

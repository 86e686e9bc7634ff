package engine

import (
	"net/netip"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestABudgetGrantsRetriesForTheRequestsOfAllThreads(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var (
			budgets           [3]RetryBudget
			requests, retries [3][64]int // by pool and window
			now               = budgetWindow
		)
		batches, pools, threads := make(attemptBatches, 4), rapid.IntRange(0, 2), rapid.IntRange(0, 3)
		for range rapid.IntRange(1, 50).Draw(t, "steps") {
			now += time.Duration(rapid.IntRange(1, 12000).Draw(t, "pause")) * time.Millisecond
			p, thread, w := pools.Draw(t, "pool"), threads.Draw(t, "thread"), now/budgetWindow
			for range rapid.IntRange(0, 100).Draw(t, "requests") {
				batches.Request(thread, &budgets[p], []int{0, batchPools, 1}[p], now) // the first two share a slot
				requests[p][w]++
			}
			p, thread = pools.Draw(t, "failing pool"), threads.Draw(t, "failing thread")
			for range rapid.IntRange(0, 60).Draw(t, "failures") {
				want := retries[p][w] < MinRetries || retries[p][w]+retries[p][w-1] < (requests[p][w]+requests[p][w-1])/2
				if got := batches.retry(thread, &budgets[p], now, netip.Addr{}, 0.5); got != want {
					t.Fatalf("granted: %t, with the requests %v and the retries %v", got, requests[p][w-1:w+1], retries[p][w-1:w+1])
				} else if got {
					retries[p][w]++
				}
			}
		}
	})
}

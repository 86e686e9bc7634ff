package engine

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"
)

// The queue of a backend uses fair queueing, but that helps only if requests end. So a network with
// more than half of the permits of a full backend loses one for each waiter of a smaller network. A request
// whose own client has made no progress for preemptAfter is preempted then. Any other one may be useful
// work, and is preempted only if the waiter would fail otherwise.
const (
	preemptInterval = 250 * time.Millisecond
	preemptAfter    = time.Second // in the queue; at most half of connections.wait
	lastChance      = time.Second // before the end of connections.wait
)

// RunPreemption preempts requests for waiters until ctx ends.
func RunPreemption(ctx context.Context, en *Engine) {
	for pause := en.NewPacer(); pause.Wait(ctx, preemptInterval, HasWaiters(en)); {
		if HasWaiters(en) {
			preemptForWaiters(ctx, en.Threads)
		}
	}
}

func preemptForWaiters(ctx context.Context, threads []*Thread) {
	waiters := map[BackendLimit][]StarvedWaiter{}
	full := map[*Endpoint][]BackendLimit{}
	for _, w := range Gather(ctx, threads, func(t *Thread) []StarvedWaiter {
		return StarvedWaiters(t, preemptAfter)
	}) {
		if waiters[w.Limit] == nil {
			full[w.Limit.Endpoint] = append(full[w.Limit.Endpoint], w.Limit)
		}
		waiters[w.Limit] = append(waiters[w.Limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[BackendLimit][]ScannedHolder{}
	for _, h := range Gather(ctx, threads, func(t *Thread) []ScannedHolder {
		return PermitHolders(t, full, preemptAfter)
	}) {
		holders[h.Limit] = append(holders[h.Limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w StarvedWaiter, h ScannedHolder) {
			w.Thread.Loop.Post(func() {
				if w.Promote() {
					h.Thread.Loop.Post(h.Preempt)
				}
			})
		})
	}
}

// matchWaiters calls preempt for the waiters that get a permit of the largest network.
func matchWaiters(waiters []StarvedWaiter, holders []ScannedHolder, preempt func(StarvedWaiter, ScannedHolder)) {
	permits, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		if permits[h.Network]++; permits[h.Network] > permits[largest] {
			largest = h.Network
		}
	}
	holders = slices.DeleteFunc(holders, func(h ScannedHolder) bool { return h.Network != largest || h.Loss == LossOfOthers })
	slices.SortFunc(holders, func(a, b ScannedHolder) int {
		return cmp.Or(cmp.Compare(a.Loss, b.Loss), cmp.Compare(b.Since, a.Since))
	})
	slices.SortFunc(waiters, func(a, b StarvedWaiter) int { return cmp.Compare(a.Since, b.Since) })
	for _, w := range waiters {
		if len(holders) == 0 || !largest.IsValid() || 2*permits[largest] <= total {
			return
		}
		if permits[w.Network]+1 < permits[largest] && (w.Left <= lastChance || holders[0].Loss == LossOfStalled) {
			preempt(w, holders[0])
			holders = holders[1:]
			permits[largest]--
			permits[w.Network]++
		}
	}
}

package engine

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

// A fair queue does not help if one client's requests fill a backend and never end. So if one client network holds more
// than half of a full backend's permits, the proxy preempts (aborts) some of that network's requests. Each aborted
// request makes room for one waiter from a network with fewer permits.
//
// A request is aborted straight away if its client has made no progress for preemptAfter. Any other request may be
// doing useful work, and is aborted only if the waiter is about to time out.
//
// Before all these go the clients that have not read for loop.ShedClientAfter, whatever their share. Their timeouts may
// be hours long.
const (
	preemptInterval = 250 * time.Millisecond
	preemptAfter    = time.Second // how long a waiter must have queued; capped at half of connections.wait
	lastChance      = time.Second // a waiter with this much of connections.wait left is about to time out
)

// RunPreemption periodically preempts requests in favour of starved waiters, until ctx ends.
func RunPreemption(ctx context.Context, en *Engine) {
	for pause := en.NewPacer(); pause.Wait(ctx, preemptInterval, hasWaiters(en)); {
		if hasWaiters(en) {
			preemptForWaiters(ctx, en.Threads)
		}
	}
}

func preemptForWaiters(ctx context.Context, threads []*Thread) {
	waiters := map[backendLimit][]starvedWaiter{}
	full := map[*Endpoint][]backendLimit{}
	for _, w := range Gather(ctx, threads, func(t *Thread) []starvedWaiter {
		return starvedWaiters(t, preemptAfter)
	}) {
		if waiters[w.limit] == nil {
			full[w.limit.endpoint] = append(full[w.limit.endpoint], w.limit)
		}
		waiters[w.limit] = append(waiters[w.limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[backendLimit][]scannedHolder{}
	for _, h := range Gather(ctx, threads, func(t *Thread) []scannedHolder {
		return permitHolders(t, full, preemptAfter)
	}) {
		holders[h.limit] = append(holders[h.limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w starvedWaiter, h scannedHolder) {
			w.thread.Loop.Post(func() {
				if w.promote() {
					h.thread.Loop.Post(h.Preempt)
				}
			})
		})
	}
}

// matchWaiters decides which requests to abort. It pairs the waiters with clients that have stopped reading, and then
// with the requests of the network that has the most permits. It calls preempt for each pair.
func matchWaiters(waiters []starvedWaiter, holders []scannedHolder, preempt func(starvedWaiter, scannedHolder)) {
	slices.SortFunc(waiters, func(a, b starvedWaiter) int { return cmp.Compare(a.since, b.since) })
	slices.SortStableFunc(holders, func(a, b scannedHolder) int { return cmp.Compare(b.Stalled, a.Stalled) })
	for len(waiters) > 0 && len(holders) > 0 && holders[0].Stalled >= loop.ShedClientAfter {
		preempt(waiters[0], holders[0])
		waiters, holders = waiters[1:], holders[1:]
	}
	permits, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		permits[h.Network]++
		if permits[h.Network] > permits[largest] {
			largest = h.Network
		}
	}
	holders = slices.DeleteFunc(holders, func(h scannedHolder) bool { return h.Network != largest || h.Loss == LossOfOthers })
	slices.SortFunc(holders, func(a, b scannedHolder) int {
		return cmp.Or(cmp.Compare(a.Loss, b.Loss), cmp.Compare(b.Since, a.Since))
	})
	for _, w := range waiters {
		if len(holders) == 0 || !largest.IsValid() || 2*permits[largest] <= total {
			return
		}
		if permits[w.network]+1 < permits[largest] && (w.left <= lastChance || holders[0].Loss == LossOfStalled) {
			preempt(w, holders[0])
			holders = holders[1:]
			permits[largest]--
			permits[w.network]++
		}
	}
}

package displace

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/l7/internal/census"
	"github.com/cirque-lb/lb/l7/internal/engine"
)

// Clients take turns in the queue of a backend, but that helps only if requests end. So a network with
// more than half of the places of a full backend loses one for each waiter of a smaller network. A request
// whose own client has made no progress for preemptAfter is displaced then. Any other one may be useful
// work, and is displaced only if the waiter would fail otherwise.
const (
	preemptInterval = 250 * time.Millisecond
	preemptAfter    = time.Second // in the queue; at most half of connections.wait
	lastChance      = time.Second // before the end of connections.wait
)

// RunPreemption displaces requests for waiters until ctx ends.
func RunPreemption(ctx context.Context, en *engine.Engine) {
	for pause := en.NewPacer(); pause.Wait(ctx, preemptInterval, census.HasWaiters(en)); {
		if census.HasWaiters(en) {
			preemptForWaiters(ctx, en.Threads)
		}
	}
}

func preemptForWaiters(ctx context.Context, threads []*engine.Thread) {
	waiters := map[census.BackendLimit][]census.StarvedWaiter{}
	full := map[*engine.Endpoint][]census.BackendLimit{}
	for _, w := range census.Gather(ctx, threads, func(t *engine.Thread) []census.StarvedWaiter {
		return census.StarvedWaiters(t, preemptAfter)
	}) {
		if waiters[w.Limit] == nil {
			full[w.Limit.Endpoint] = append(full[w.Limit.Endpoint], w.Limit)
		}
		waiters[w.Limit] = append(waiters[w.Limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[census.BackendLimit][]census.ScannedHolder{}
	for _, h := range census.Gather(ctx, threads, func(t *engine.Thread) []census.ScannedHolder {
		return census.PlaceHolders(t, full, preemptAfter)
	}) {
		holders[h.Limit] = append(holders[h.Limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w census.StarvedWaiter, h census.ScannedHolder) {
			w.Thread.Loop.Post(func() {
				if w.Promote() {
					h.Thread.Loop.Post(h.Displace)
				}
			})
		})
	}
}

// matchWaiters calls displace for the waiters that get a place of the largest network.
func matchWaiters(waiters []census.StarvedWaiter, holders []census.ScannedHolder, displace func(census.StarvedWaiter, census.ScannedHolder)) {
	places, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		if places[h.Network]++; places[h.Network] > places[largest] {
			largest = h.Network
		}
	}
	holders = slices.DeleteFunc(holders, func(h census.ScannedHolder) bool { return h.Network != largest || h.Loss == engine.LossOfOthers })
	slices.SortFunc(holders, func(a, b census.ScannedHolder) int {
		return cmp.Or(cmp.Compare(a.Loss, b.Loss), cmp.Compare(b.Since, a.Since))
	})
	slices.SortFunc(waiters, func(a, b census.StarvedWaiter) int { return cmp.Compare(a.Since, b.Since) })
	for _, w := range waiters {
		if len(holders) == 0 || !largest.IsValid() || 2*places[largest] <= total {
			return
		}
		if places[w.Network]+1 < places[largest] && (w.Left <= lastChance || holders[0].Loss == engine.LossOfStalled) {
			displace(w, holders[0])
			holders = holders[1:]
			places[largest]--
			places[w.Network]++
		}
	}
}

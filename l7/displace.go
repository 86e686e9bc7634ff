package l7

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"
)

// Clients take turns in the queue of a backend, but that helps only if requests end. So a network with
// more than half of the places of a full backend loses one for each waiter of a smaller network. A request
// that waits for its own client is displaced after displaceAfter. Any other one may be useful work, and is
// displaced only if the waiter would fail otherwise.
const (
	displaceInterval = 250 * time.Millisecond
	displaceAfter    = time.Second // in the queue; at most half of connections.wait
	lastChance       = time.Second // before the end of connections.wait
)

// shareBackends displaces requests for waiters until ctx ends.
func shareBackends(ctx context.Context, en *engine) {
	tick := time.NewTicker(displaceInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if en.hasWaiters() {
			displaceForWaiters(ctx, en.threads)
		}
	}
}

func displaceForWaiters(ctx context.Context, threads []*thread) {
	waiters := map[backendLimit][]starvedWaiter{}
	full := map[*endpoint][]backendLimit{}
	for _, w := range gather(ctx, threads, func(t *thread) []starvedWaiter { return t.starvedWaiters(displaceAfter) }) {
		if waiters[w.limit] == nil {
			full[w.limit.endpoint] = append(full[w.limit.endpoint], w.limit)
		}
		waiters[w.limit] = append(waiters[w.limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[backendLimit][]placeHolder{}
	for _, h := range gather(ctx, threads, func(t *thread) []placeHolder { return t.placeHolders(full) }) {
		holders[h.limit] = append(holders[h.limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w starvedWaiter, h placeHolder) {
			w.thread.loop.Post(func() {
				if w.promote() {
					h.thread.loop.Post(h.displace)
				}
			})
		})
	}
}

// matchWaiters calls displace for the waiters that get a place of the largest network.
func matchWaiters(waiters []starvedWaiter, holders []placeHolder, displace func(starvedWaiter, placeHolder)) {
	places, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		if places[h.network]++; places[h.network] > places[largest] {
			largest = h.network
		}
	}
	holders = slices.DeleteFunc(holders, func(h placeHolder) bool { return h.network != largest || h.loss == lossOfOthers })
	slices.SortFunc(holders, func(a, b placeHolder) int { return cmp.Or(cmp.Compare(a.loss, b.loss), cmp.Compare(b.since, a.since)) })
	slices.SortFunc(waiters, func(a, b starvedWaiter) int { return cmp.Compare(a.since, b.since) })
	for _, w := range waiters {
		if len(holders) == 0 || !largest.IsValid() || 2*places[largest] <= total {
			return
		}
		if places[w.network]+1 < places[largest] && (w.left <= lastChance || holders[0].loss == lossOfStalled) {
			displace(w, holders[0])
			holders = holders[1:]
			places[largest]--
			places[w.network]++
		}
	}
}

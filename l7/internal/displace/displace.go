package displace

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/l7/internal/engine"
)

// Clients take turns in the queue of a backend, but that helps only if requests end. So a network with
// more than half of the places of a full backend loses one for each waiter of a smaller network. A request
// whose own client has made no progress for displaceAfter is displaced then. Any other one may be useful
// work, and is displaced only if the waiter would fail otherwise.
const (
	displaceInterval = 250 * time.Millisecond
	displaceAfter    = time.Second // in the queue; at most half of connections.wait
	lastChance       = time.Second // before the end of connections.wait
)

// Run displaces requests for waiters until ctx ends.
func Run(ctx context.Context, en *engine.Engine) {
	for pause := en.NewPacer(); pause.Wait(ctx, displaceInterval, en.HasWaiters()); {
		if en.HasWaiters() {
			displaceForWaiters(ctx, en.Threads)
		}
	}
}

func displaceForWaiters(ctx context.Context, threads []*engine.Thread) {
	waiters := map[engine.BackendLimit][]engine.StarvedWaiter{}
	full := map[*engine.Endpoint][]engine.BackendLimit{}
	for _, w := range engine.Gather(ctx, threads, func(t *engine.Thread) []engine.StarvedWaiter { return t.StarvedWaiters(displaceAfter) }) {
		if waiters[w.Limit] == nil {
			full[w.Limit.Endpoint] = append(full[w.Limit.Endpoint], w.Limit)
		}
		waiters[w.Limit] = append(waiters[w.Limit], w)
	}
	if len(waiters) == 0 {
		return
	}
	holders := map[engine.BackendLimit][]engine.PlaceHolder{}
	for _, h := range engine.Gather(ctx, threads, func(t *engine.Thread) []engine.PlaceHolder { return t.PlaceHolders(full, displaceAfter) }) {
		holders[h.Limit] = append(holders[h.Limit], h)
	}
	for limit, all := range waiters {
		matchWaiters(all, holders[limit], func(w engine.StarvedWaiter, h engine.PlaceHolder) {
			w.Thread.Loop.Post(func() {
				if w.Promote() {
					h.Thread.Loop.Post(h.Displace)
				}
			})
		})
	}
}

// matchWaiters calls displace for the waiters that get a place of the largest network.
func matchWaiters(waiters []engine.StarvedWaiter, holders []engine.PlaceHolder, displace func(engine.StarvedWaiter, engine.PlaceHolder)) {
	places, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		if places[h.Network]++; places[h.Network] > places[largest] {
			largest = h.Network
		}
	}
	holders = slices.DeleteFunc(holders, func(h engine.PlaceHolder) bool { return h.Network != largest || h.Loss == engine.LossOfOthers })
	slices.SortFunc(holders, func(a, b engine.PlaceHolder) int {
		return cmp.Or(cmp.Compare(a.Loss, b.Loss), cmp.Compare(b.Since, a.Since))
	})
	slices.SortFunc(waiters, func(a, b engine.StarvedWaiter) int { return cmp.Compare(a.Since, b.Since) })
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

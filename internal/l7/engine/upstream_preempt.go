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
// be hours long. A waiter that any backend of its pool could serve preempts such a client at any of them.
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
	waiters := Gather(ctx, threads, func(t *Thread) []starvedWaiter { return starvedWaiters(t, preemptAfter) })
	if len(waiters) == 0 {
		return
	}
	full := fullLimits(waiters)
	holders := Gather(ctx, threads, func(t *Thread) []scannedHolder { return permitHolders(t, full, preemptAfter) })
	matchAll(waiters, holders, func(w starvedWaiter, h scannedHolder) {
		w.thread.Loop.Post(func() {
			if w.promote() {
				h.thread.Loop.Post(h.Preempt)
			}
		})
	})
}

// fullLimits returns the limits that block the waiters, by endpoint.
func fullLimits(waiters []starvedWaiter) map[*Endpoint][]backendLimit {
	full, seen := map[*Endpoint][]backendLimit{}, map[*poolLimits]bool{}
	add := func(l backendLimit) {
		if !slices.Contains(full[l.endpoint], l) {
			full[l.endpoint] = append(full[l.endpoint], l)
		}
	}
	for _, w := range waiters {
		add(w.limit)
		if w.anyOf != nil && !seen[w.anyOf] {
			seen[w.anyOf] = true
			for _, l := range w.anyOf.limits {
				add(l)
			}
		}
	}
	return full
}

// matchAll decides which requests to abort, and calls preempt for each. It first pairs the waiters with clients that have
// stopped reading, and leaves the remaining waiters of each limit to matchWaiters.
func matchAll(waiters []starvedWaiter, scanned []scannedHolder, preempt func(starvedWaiter, scannedHolder)) {
	slices.SortFunc(waiters, func(a, b starvedWaiter) int { return cmp.Compare(a.since, b.since) })
	slices.SortStableFunc(scanned, func(a, b scannedHolder) int { return cmp.Compare(b.Stalled, a.Stalled) })
	holders := map[backendLimit][]scannedHolder{}
	for _, h := range scanned {
		holders[h.limit] = append(holders[h.limit], h)
	}
	hasStalled := func(l backendLimit) bool { return len(holders[l]) > 0 && holders[l][0].Stalled >= loop.ShedClientAfter }
	remaining := map[backendLimit][]starvedWaiter{}
	for _, w := range waiters {
		l := w.limit
		for w.anyOf != nil && len(w.anyOf.limits) > 0 && !hasStalled(l) {
			l = w.anyOf.limits[0]
			if !hasStalled(l) {
				w.anyOf.limits = w.anyOf.limits[1:] // spares the pool's other waiters this search
			}
		}
		if hasStalled(l) {
			preempt(w, holders[l][0])
			holders[l] = holders[l][1:]
		} else {
			remaining[w.limit] = append(remaining[w.limit], w)
		}
	}
	for l, all := range remaining {
		matchWaiters(all, holders[l], preempt)
	}
}

// matchWaiters pairs the waiters for one limit, oldest first, with the requests of the network that has the most permits.
// It calls preempt for each pair.
func matchWaiters(waiters []starvedWaiter, holders []scannedHolder, preempt func(starvedWaiter, scannedHolder)) {
	permits, total := map[netip.Addr]int{}, len(holders)
	var largest netip.Addr
	for _, h := range holders {
		permits[h.Network]++
		if permits[h.Network] > permits[largest] {
			largest = h.Network
		}
	}
	holders = slices.DeleteFunc(holders, func(h scannedHolder) bool { return h.Network != largest || h.Loss >= LossOfTurn })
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

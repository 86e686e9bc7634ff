package engine

import (
	"cmp"
	"time"
)

// A reload may delete a pool while requests wait for it, for example for their body. Most of them follow their route to
// its new pool. Those that would skip a guard there cannot (see routeIn), so the deleted pool stays open for them, and
// they count as active at each of its backends. When the last of them has gone, the backends get the flag load.drained.
// So a backend that has been reported as empty still gets nothing afterwards.

// keepDeletedPools updates en.kept after a reload has replaced the snapshot `before`, which may be nil. The caller holds
// mu, and has updated en.removed.
func (en *Engine) keepDeletedPools(before *Snapshot) {
	if before == nil {
		return
	}
	for id := range en.kept {
		if en.removed[id] == nil {
			delete(en.kept, id)
		}
	}
	for _, p := range before.Pools {
		if en.Snapshot.counterpart(p) != nil {
			continue
		}
		for _, b := range p.Members {
			if en.removed[b.ID()] != nil && !b.Load.drained.Load() {
				en.kept[b.ID()] = 1
			}
		}
	}
}

// maxCountTime bounds the wait for the threads to count their requests. If a thread is blocked, the pools stay open.
const maxCountTime = 100 * time.Millisecond

// closeDeletedPools counts the requests that still need a deleted pool, and closes the pools that have none. A request
// that begins later cannot find such a pool, so a count of 0 is final. The caller must not be a loop or hold mu.
func (en *Engine) closeDeletedPools() {
	en.mu.Lock()
	v, hasKept := en.View.Load(), len(en.kept) > 0
	en.mu.Unlock()
	if !hasKept {
		return
	}
	counts := make(chan map[string]int, len(en.Threads))
	en.onEachThread(func(t *Thread) { counts <- t.countAtDeletedPools(v) })
	total, timeout := map[string]int{}, time.After(maxCountTime)
	for range en.Threads {
		select {
		case byPool := <-counts:
			for pool, n := range byPool {
				total[pool] += n
			}
		case <-timeout:
			return
		}
	}

	en.mu.Lock()
	defer en.mu.Unlock()
	if en.Snapshot != v.Snapshot {
		return // the count lacks the pools that this reload has deleted
	}
	before := len(en.kept)
	for id := range en.kept {
		en.kept[id] = total[id.Pool]
		if en.kept[id] == 0 {
			en.removed[id].drained.Store(true)
			delete(en.kept, id)
		}
	}
	if len(en.kept) < before {
		en.reselectQueued(en.View.Load(), true)
	}
}

// countAtDeletedPools returns, by the name of each pool that v lacks, how many requests and TCP clients wait for it or may
// yet fall back to it. Those that have a backend are left out, because its load counts them.
func (t *Thread) countAtDeletedPools(v *View) map[string]int {
	counts, isDeleted := map[string]int{}, map[*Pool]bool{}
	count := func(p *Pool, known *View) {
		for ; p != nil; p = known.ByName[p.Config.Fallback] {
			if _, ok := isDeleted[p]; !ok {
				isDeleted[p] = v.replacement(p) == nil
			}
			if !isDeleted[p] {
				return
			}
			counts[p.Name]++
		}
	}
	for _, x := range t.Active {
		if !x.mayNeedOldPool(v) {
			continue
		}
		own := x.lastPool // as Suspend has left it
		if x.suspension == nil {
			own = x.Pool()
		}
		if p := cmp.Or(x.history.fellBackFrom, own); p != nil {
			count(p, x.poolsFrom)
		} else if x.Route != nil {
			for _, s := range x.Route.Splits {
				count(s.Pool, x.View)
			}
		}
	}
	for d := range t.Dials {
		if entry := d.Entry(); entry.Queue != nil {
			count(entry.pool, v)
		}
	}
	return counts
}

// mayNeedOldPool reports whether the request began before v's configuration, may still need a backend, and does not follow
// its route to another pool.
func (x *Exchange) mayNeedOldPool(v *View) bool {
	switch {
	case x.View.Snapshot == v.Snapshot || x.load.backend != nil || x.responseComplete || x.Finished:
		return false
	case x.kind == KindFetch: // its clients count instead, and they may be able to follow their route
		return false
	case x.suspension != nil: // another goroutine may use the session, so the request cannot be routed again
		return true
	}
	return x.movedPool(x.Thread.Engine.View.Load()) == nil
}

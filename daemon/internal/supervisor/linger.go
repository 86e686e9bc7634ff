package supervisor

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/stats"
)

// After an upgrade or a worker drain, connections that cannot be handed over stay in the old worker for up to
// drain.linger. A lingering worker receives the same updates as a serving worker, except for sockets. A lingering
// worker's drain deadline can only move earlier, and is recorded in run_dir for the next supervisor.
//
// Without a bound on old workers, frequent upgrades would exhaust the memory. At the bound, the oldest set ends. The
// upgrade is never rejected, because it may be a security fix.

const (
	maxLingeringSets = 3
	maxDrainingSets  = 16              // includes sets that are still handing over connections
	maxQUICSockets   = 1024            // per address; a number that QUIC steering supports both with and without BPF
	evictionTime     = 3 * time.Second // time for an evicted worker to hand over what it can
	endGrace         = 3 * time.Second // how long a worker may overrun its drain deadline
)

// retire drains workers that have stopped accepting. They hand their connections over to the current workers, and stay
// alive (linger) to serve any connections that cannot be moved.
//
// Workers from earlier drains may have been handing connections to the workers that now leave. So those earlier workers
// get new receivers too.
func (sv *Supervisor) retire(leaving []*worker) {
	sv.mu.Lock()
	earlier := slices.DeleteFunc(slices.Clone(sv.draining), func(w *worker) bool { return slices.Contains(leaving, w) || w.unresponsive })
	current := sv.current
	sv.mu.Unlock()
	sv.startHandover(leaving, sv.workers(current))
	sv.linger(leaving)
	sv.startHandover(earlier, sv.workers(current))
	sv.boundLingering()
}

// linger drains workers for up to drain.linger. An adopted worker that is already draining keeps its deadline.
func (sv *Supervisor) linger(workers []*worker) {
	settings := sv.drainSettings()
	_ = each(workers, func(w *worker) error {
		sv.mu.Lock()
		left, u := max(settings.Timeout, settings.Linger), sv.update
		if !w.drain.End.IsZero() {
			left = max(0, time.Until(w.drain.End))
		}
		if u != nil && u.Generation != w.generation {
			u = nil
		}
		w.updated = make(chan struct{}, 1)
		sv.mu.Unlock()
		sv.drain([]*worker{w}, min(settings.Timeout, left), left)
		sv.run(func() { sv.runFollow(w, u) })
		return nil
	})
}

// drain tells workers to finish their connections and exit. The longer of the two durations sets the deadline. A worker
// that already has an earlier deadline keeps it.
func (sv *Supervisor) drain(workers []*worker, timeout, linger time.Duration) {
	request := control.DrainRequest{Milliseconds: timeout.Milliseconds(), Linger: linger.Milliseconds()}
	_ = each(workers, func(w *worker) error {
		sv.limitDrain(w, timeout, linger)
		sv.mu.Lock()
		c := w.conn
		sv.mu.Unlock()
		err := errors.New("not connected yet")
		if c != nil {
			_, err = c.Quick(sv.ctx, control.OpDrain, request, nil, nil)
		}
		// If the request failed, fall back on SIGTERM, which also starts a drain. But SIGTERM does not let the worker
		// linger. So if the worker should linger and its control connection still works, assume that it is only slow,
		// and send no signal.
		if err != nil && sv.ctx.Err() == nil && (c == nil || c.Failure() != nil || linger <= timeout) {
			w.signal(unix.SIGTERM)
		}
		return nil
	})
}

// limitDrain records a worker's drain deadline, and arranges to kill the worker if it is still running after the
// deadline.
func (sv *Supervisor) limitDrain(w *worker, timeout, linger time.Duration) {
	now := time.Now()
	end := now.Add(max(timeout, linger))
	sv.mu.Lock()
	if w.drain.End.IsZero() || end.Before(w.drain.End) {
		w.drain.End = end
	}
	if w.drain.LingerFrom.IsZero() {
		w.drain.LingerFrom = now.Add(timeout)
	}
	sv.mu.Unlock()
	sv.recordDrain(w)
	sv.run(func() { sv.runEnd(w, end.Add(sv.exitTime())) })
}

// exitTime returns how long a worker may still run after its drain deadline.
func (sv *Supervisor) exitTime() time.Duration {
	if sv.launchSettings().HasStop {
		return endGrace + sv.drainTimeout()
	}
	return endGrace
}

// runEnd kills the worker if it is still running at the given time.
func (sv *Supervisor) runEnd(w *worker, end time.Time) {
	select {
	case <-w.exited:
	case <-time.After(time.Until(end)):
		sv.options.Log.Error("killing a worker that did not exit after its drain", "worker", w.name(), "pid", w.pid)
		w.signal(unix.SIGKILL)
	case <-sv.ctx.Done():
	}
}

// runFollow sends each new configuration to a lingering worker. That way, changes such as a new revocation list or a
// removed listener also affect its connections. This happens in the background, so the worker cannot delay a change or
// make it fail.
//
// The argument `has` is the configuration that the worker already runs. Pass nil to send the current one at once.
func (sv *Supervisor) runFollow(w *worker, has *Update) {
	for {
		sv.mu.Lock()
		u, follows := sv.update, w.conn != nil
		if sv.options.Compiled && w.set != sv.current {
			// Send nothing to a worker of an older set, because it may run a different build.
			follows = false
		}
		sv.mu.Unlock()
		if follows && u != nil && u.Config != nil && (has == nil || has.digest != u.digest) {
			sv.follow(w, has, u)
			has = u
		}
		select {
		case <-w.updated:
		case <-w.exited:
			return
		case <-sv.ctx.Done():
			return
		}
	}
}

// follow switches a lingering worker from one configuration to the next. If that fails, the worker stops lingering.
func (sv *Supervisor) follow(w *worker, last, u *Update) {
	settings := u.Config.Drain
	if last != nil && last.Config != nil && settings.Linger < last.Config.Drain.Linger {
		sv.evict([]*worker{w}, max(settings.Timeout, settings.Linger), "drain.linger was reduced")
	}
	err := sv.prepareConfig(sv.ctx, w.conn, u)
	if err == nil {
		err = commitConfig(sv.ctx, w.conn, u.Generation)
	}
	if err == nil {
		sv.committed(w, u.Generation)
	} else if sv.ctx.Err() == nil && !w.exitsSoon() {
		sv.options.Log.Warn("an old worker did not apply the running configuration", "worker", w.name(), "pid", w.pid, "err", err)
		sv.evict([]*worker{w}, settings.Timeout, "it cannot apply the running configuration")
	}
}

// evict shortens the drain of workers so that they exit within the given time. Workers that would exit by then anyway
// are skipped.
func (sv *Supervisor) evict(workers []*worker, within time.Duration, why string) {
	end := time.Now().Add(within)
	var evicted []*worker
	var names []string
	connections := 0
	sv.mu.Lock()
	for _, w := range workers {
		if w.drain.End.After(end) && !w.gone() && !sv.closed {
			w.drain.End, w.drain.Evicted = end, true
			evicted, names = append(evicted, w), append(names, w.name())
			connections += w.stats.Connections
		}
	}
	sv.mu.Unlock()
	if evicted == nil {
		return
	}
	subject := "workers " + strings.Join(names, ", ")
	sv.options.Log.Warn("old workers end early", "workers", names, "connections", connections, "within", within, "why", why)
	sv.sendEvent(eventOf("workers.evict", subject, fmt.Sprintf("%s; the remaining connections are closed in %v", why, within)))
	sv.drain(evicted, within, 0)
}

// boundLingering evicts the oldest draining worker set for as long as there are too many sets or memory is short.
func (sv *Supervisor) boundLingering() {
	for range maxDrainingSets {
		sv.mu.Lock()
		oldest, why := nextToEvict(sv.draining, sv.current, time.Now())
		sv.mu.Unlock()
		if oldest == nil {
			return
		}
		sv.evict(oldest, evictionTime, why)
	}
}

// nextToEvict returns the draining workers that must be evicted next, and why. It returns nil if all limits are met. A
// worker is evicted for lack of memory only after drain.timeout. Before that, high memory use is expected, because the
// old and the new workers both need their heaps during a handover. The caller holds Supervisor.mu.
func nextToEvict(leaving []*worker, current *workerSet, now time.Time) (oldest []*worker, why string) {
	endsSoon := func(w *worker) bool { return w.gone() || !w.drain.End.After(now.Add(evictionTime)) }
	leaving = slices.DeleteFunc(slices.Clone(leaving), endsSoon)
	slices.SortStableFunc(leaving, func(a, b *worker) int {
		return cmp.Or(cmp.Compare(a.set.number, b.set.number), a.drain.LingerFrom.Compare(b.drain.LingerFrom))
	})
	isLate := func(w *worker) bool { return now.After(w.drain.LingerFrom) }
	lingers := func(w *worker) bool {
		if w.set.replacedForAccess.Load() {
			return false
		}
		h := w.stats.Handover
		return isLate(w) || h != nil && stats.Total(h.Lingering) > 0
	}
	if sets := setsOf(leaving, lingers); len(sets) > maxLingeringSets {
		return sets[0], fmt.Sprintf("more than %d sets of old workers linger", maxLingeringSets)
	}
	if sets := setsOf(leaving, func(*worker) bool { return true }); len(sets) > maxDrainingSets {
		return sets[0], fmt.Sprintf("more than %d sets of old workers drain", maxDrainingSets)
	}
	if sets := setsOf(leaving, func(w *worker) bool { return len(w.datagrams) > 0 }); len(sets) > 1 && lacksQUICSockets(sets, current) {
		return sets[0], "the next upgrade needs their sockets for HTTP/3"
	}
	if sets := setsOf(leaving, isLate); len(sets) > 0 && exceedsMemory(leaving, current) {
		return sets[0], "all workers together exceed limits.memory times workers.processes"
	}
	return nil, ""
}

// setsOf groups the matching workers by worker set, so that the caller can limit the number of old sets.
//
// A group holds at most one process per position. For example, if an operator drains the same position three times, its
// three old processes are in three groups. They then count towards the limit as three upgrades would.
func setsOf(workers []*worker, match func(*worker) bool) (sets [][]*worker) {
	for _, w := range workers {
		if !match(w) {
			continue
		}
		at := slices.IndexFunc(sets, func(set []*worker) bool {
			return set[0].set.number == w.set.number && !slices.ContainsFunc(set, func(o *worker) bool { return o.index == w.index })
		})
		if at < 0 {
			at, sets = len(sets), append(sets, nil)
		}
		sets[at] = append(sets[at], w)
	}
	return sets
}

// lacksQUICSockets reports whether the old and current workers leave too few QUIC sockets for another worker set.
func lacksQUICSockets(old [][]*worker, current *workerSet) bool {
	if current == nil {
		return false
	}
	sockets := 2 * current.slots()
	for _, w := range slices.Concat(old...) {
		sockets += w.set.threads
	}
	return sockets > maxQUICSockets
}

// exceedsMemory reports whether the old and current workers together exceed the memory limit of the current set.
func exceedsMemory(leaving []*worker, current *workerSet) bool {
	if current == nil {
		return false
	}
	var used, limit int64
	for _, w := range leaving {
		used += w.stats.Memory
	}
	for _, s := range current.positions {
		if s.worker != nil {
			used, limit = used+s.worker.stats.Memory, max(limit, s.worker.stats.MemoryLimit)
		}
	}
	return limit > 0 && used > limit*int64(current.processes)
}

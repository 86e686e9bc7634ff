package supervisor

import (
	"math/rand/v2"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/stats"
)

// startHandover pairs each old worker with a new worker, which then receives the old worker's connections. If the
// pairing fails, repeatHandover and pairIfAlone try again. HTTP clients that have begun to drain by then may be gone.
func (sv *Supervisor) startHandover(old, fresh []*worker) {
	if len(fresh) == 0 {
		return
	}
	_ = each(old, func(w *worker) error { // concurrently, so that a stuck worker does not delay the others
		sv.mu.Lock()
		from, to := w.conn, fresh[slices.Index(old, w)%len(fresh)].conn
		sv.mu.Unlock()
		if from == nil || to == nil {
			return nil
		}
		if err := sv.pair(from, to); err != nil {
			sv.options.Log.Info("an old worker has no receiver for its connections", "worker", w.name(), "why", err)
		}
		return nil
	})
}

// repeatHandover pairs all draining workers again, because a worker that was receiving their connections may have
// exited, or because they had no receiver until a worker started.
func (sv *Supervisor) repeatHandover() {
	sv.mu.Lock()
	leaving := slices.Clone(sv.draining)
	current := sv.current
	sv.mu.Unlock()
	sv.startHandover(leaving, sv.workers(current))
}

// pairIfAlone picks a new receiver for a draining worker's connections, if the worker reports that it has none. This
// happens, for example, when the previous receiver was too slow to reply. Without a new receiver, the connections would
// be closed after drain.linger.
func (sv *Supervisor) pairIfAlone(w *worker) {
	sv.mu.Lock()
	h, current := w.stats.Handover, sv.current
	isAlone := w.phase == draining && h != nil && h.Lingering[stats.NoWorker] > 0
	sv.mu.Unlock()
	if !isAlone {
		return
	}
	if fresh := sv.workers(current); len(fresh) > 0 {
		// Pick the receiver at random, so that retries do not keep choosing the same stalled worker.
		sv.startHandover([]*worker{w}, fresh[rand.N(len(fresh)):])
	}
}

// pair connects a sending worker with a receiving one. Connections do not pass through the supervisor, so its crash
// cannot lose them.
func (sv *Supervisor) pair(from, to *control.Conn) error {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer control.CloseAll(ends[:])
	if _, err := to.Quick(sv.ctx, control.OpTake, nil, ends[:1], nil); err != nil {
		return err
	}
	_, err = from.Quick(sv.ctx, control.OpGive, nil, ends[1:], nil)
	return err
}

package supervisor

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// startCatchUp handles a worker that was too slow to apply a change, or that ran out of descriptors. A serving worker
// keeps its connections, and the change is retried. A worker that is not serving yet is killed and restarted.
func (sv *Supervisor) startCatchUp(w *worker, err error) {
	sv.mu.Lock()
	serves := w.phase != starting
	sv.mu.Unlock()
	sv.options.Log.Error("a worker did not apply the running configuration", "worker", w.name(), "pid", w.pid, "err", err)
	if !serves {
		w.signal(unix.SIGKILL)
		return
	}
	sv.run(func() { sv.runCatchUp(w) })
}

// runCatchUp retries the change until the worker has applied it. If the retries keep failing, the worker is drained and
// replaced.
func (sv *Supervisor) runCatchUp(w *worker) {
	for end := time.Now().Add(stuckTimeout); time.Now().Before(end); {
		select {
		case <-time.After(pingInterval):
		case <-w.exited:
			return
		case <-sv.ctx.Done():
			return
		}
		if sv.isUnresponsive(w) {
			continue // the watchdog will either see the worker recover or kill it
		}
		err := sv.catchUp(w)
		if err == nil {
			return
		}
		if isConfigError(err) {
			break // another attempt would fail as well
		}
	}
	sv.replace(w, "cannot apply the running configuration")
}

func (sv *Supervisor) isUnresponsive(w *worker) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return w.unresponsive
}

// catchUp makes one attempt to send the running configuration, if the worker is still serving.
func (sv *Supervisor) catchUp(w *worker) error {
	if sv.beginChange(sv.ctx) != nil {
		return nil // the supervisor is stopping
	}
	defer sv.endChange()
	sv.mu.Lock()
	serves, groups, u := w.phase == ready, slices.Clone(sv.groups), sv.update
	sv.mu.Unlock()
	if !serves {
		return nil
	}
	if u == nil {
		return errUnrecorded
	}
	if err := sv.configure(sv.ctx, w, groups, u); err != nil {
		return err
	}
	sv.committed(w, u.Generation)
	wake(sv.changed)
	return nil
}

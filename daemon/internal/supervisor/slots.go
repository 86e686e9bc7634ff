package supervisor

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/pace"
)

// runAssign assigns the slots whenever the workers may have changed.
func (sv *Supervisor) runAssign() {
	for {
		var recheck <-chan time.Time
		if len(sv.host.Interfaces) > 0 {
			recheck = pace.After(hostLifetime)
		}
		select {
		case <-recheck:
			sv.assignSlots()
		case <-sv.reassign:
			sv.assignSlots()
		case done := <-sv.assignRequests:
			sv.assignSlots()
			close(done)
		case <-sv.ctx.Done():
			return
		}
	}
}

// Hold(true) stops the workers from accepting connections, which then wait in the sockets' accept queues. Hold(false)
// lets them accept again.
func (sv *Supervisor) Hold(held bool) {
	if sv.held.Swap(held) != held {
		wake(sv.reassign)
	}
}

// assignNow assigns the slots, and returns when that is done.
func (sv *Supervisor) assignNow(ctx context.Context) {
	done := make(chan struct{})
	select {
	case sv.assignRequests <- done:
	case <-ctx.Done():
		wake(sv.reassign)
		return
	case <-sv.ctx.Done():
		return
	}
	select {
	case <-done:
	case <-sv.ctx.Done():
	}
}

// slotChange holds one worker's current and desired slots.
type slotChange struct {
	worker    *worker
	had, want []control.SlotThread
}

// assignSlots moves slots between threads in an order that never leaves an accept queue unattended. First the new
// threads start accepting, then steering changes, and then the old threads stop.
func (sv *Supervisor) assignSlots() {
	changes, live := sv.slotChanges()
	if !sv.applySlots(changes, func(o slotChange) []control.SlotThread { return union(o.had, o.want) }) {
		// A worker did not respond, so assign the slots again afterwards. The ping loop decides whether to replace that
		// worker.
		defer wake(sv.reassign)
	}
	sv.steer(live)
	sv.applySlots(changes, func(o slotChange) []control.SlotThread { return o.want })
	sv.assignDatagrams()
	// Signal a change even if no slot has moved, because the workers' state may have changed anyway. For example, the
	// last working thread may have got stuck, with no other thread to take its slots.
	wake(sv.changed)
}

// slotChanges compares the slots of the workers with the result of assign.
func (sv *Supervisor) slotChanges() ([]slotChange, []bool) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.current == nil {
		return nil, nil
	}
	d := assign(sv.slots, sv.current.threads, sv.current.readiness())
	if sv.held.Load() {
		clear(d.byWorker)
	}
	var changes []slotChange
	for i, s := range sv.current.positions {
		if s.worker != nil && s.worker.phase == ready && !s.worker.unresponsive {
			changes = append(changes, slotChange{s.worker, s.worker.assigned, d.byWorker[i]})
		}
	}
	for _, w := range sv.draining {
		if !w.unresponsive {
			changes = append(changes, slotChange{w, w.assigned, nil})
		}
	}
	return changes, d.live
}

// readiness returns the readiness of the worker in each position. The caller holds Supervisor.mu.
func (set *workerSet) readiness() []readiness {
	all := make([]readiness, len(set.positions))
	for i, s := range set.positions {
		all[i] = s.worker.readiness()
	}
	return all
}

// applySlots sends each worker the slots that pick(change) returns, unless the worker already has them. It returns
// false if any worker failed to respond.
func (sv *Supervisor) applySlots(changes []slotChange, pick func(slotChange) []control.SlotThread) bool {
	var workers []*worker
	sets := map[*worker][]control.SlotThread{}
	sv.mu.Lock()
	for _, o := range changes {
		set := pick(o)
		if !sameSlots(o.worker.assigned, set) && !o.worker.gone() {
			workers = append(workers, o.worker)
			sets[o.worker] = set
		}
	}
	sv.mu.Unlock()
	err := each(workers, func(w *worker) error {
		ctx, cancel := context.WithTimeout(sv.ctx, pingTimeout)
		defer cancel()
		_, err := w.conn.Call(ctx, control.OpAccept, sets[w], nil, nil)
		var no control.Refusal
		switch {
		case errors.As(err, &no):
			// The worker refused. Only log this, because a retry would be refused too.
			sv.options.Log.Error("a worker does not accept connections on all of its slots", "worker", w.name(), "err", no)
		case err != nil:
			if !w.gone() {
				sv.noteUnresponsive(w, err)
			}
			return err
		}
		sv.mu.Lock()
		defer sv.mu.Unlock()
		w.assigned = sets[w]
		return nil
	})
	return err == nil
}

// steer tells the kernel which slots take new connections, and signals Changed if that set of slots differs from
// before.
func (sv *Supervisor) steer(live []bool) {
	if live == nil {
		return
	}
	interfaces := sv.interfaces()
	sv.mu.Lock()
	moved := false
	for _, g := range sv.groups {
		// Sockets that are about to be closed belong to no slot. Mark them as not live, or the kernel's hash would
		// select them until they are closed.
		now := make([]bool, len(g.FDs))
		copy(now, live)
		isNew, byQueue := !slices.Equal(g.Live, now), g.ByQueue
		moved = moved || isNew && (g.Live != nil || slices.Contains(now, false))
		err := g.Steer(now, interfaces)
		if g.ByQueue != byQueue {
			wake(sv.changed)
		}
		if err != nil && isNew {
			// Steering within the socket group has failed. Record the live slots anyway, because the fast path may
			// still be able to direct connections to them.
			g.Live = now
			sv.notes["steer"] = "cannot steer new connections away from failed slots: " + err.Error()
			sv.options.Log.Warn("steer", "err", err)
		}
	}
	sv.mu.Unlock()
	if moved {
		sv.sendEvent(eventOf("slots.change", "workers", ""))
		wake(sv.changed)
	}
}

func sameSlots(a, b []control.SlotThread) bool {
	if len(a) != len(b) {
		return false
	}
	for _, g := range a {
		if !slices.Contains(b, g) {
			return false
		}
	}
	return true
}

// union returns the slots that a worker should have (want), plus any others that it has now (had). This lets a slot
// keep its current thread until the change is complete.
func union(had, want []control.SlotThread) []control.SlotThread {
	out := slices.Clone(want)
	for _, g := range had {
		if !slices.ContainsFunc(want, func(w control.SlotThread) bool { return w.Slot == g.Slot }) {
			out = append(out, g)
		}
	}
	return out
}

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/api"
)

// Upgrade starts a new worker set from binary, switches all sockets to the new set, and drains the old set. An empty
// binary means Options.Binary. If the new set is not ready in time, it is killed, the old set continues, and the error
// gives the reason.
func (sv *Supervisor) Upgrade(ctx context.Context, binary string) error {
	if err := sv.beginChange(ctx); err != nil {
		return err
	}
	defer sv.endChange()
	if binary == "" {
		binary = sv.options.Binary
	}
	title := binaryName(binary)
	if err := sv.upgrade(ctx, binary); err != nil {
		sv.sendEvent(eventOf("workers.upgrade-failed", title, api.Public(err)))
		return fmt.Errorf("upgrade to %s: %w", title, err)
	}
	sv.sendEvent(eventOf("workers.upgrade", title, ""))
	return nil
}

// binaryName resolves a path of the form /proc/self/fd/N to the file's real path. It returns other paths unchanged.
func binaryName(binary string) string {
	if strings.HasPrefix(binary, "/proc/self/fd/") {
		if path, err := os.Readlink(binary); err == nil {
			return path
		}
	}
	return binary
}

func (sv *Supervisor) upgrade(ctx context.Context, binary string) error {
	sv.mu.Lock()
	old, u := sv.current, sv.update
	sv.mu.Unlock()
	if old == nil || u == nil {
		return errors.New("the workers are not running yet")
	}
	size := sizeOf(old)
	if u.Config != nil {
		size = u.Config.Workers
	}
	set, err := sv.newSet(binary, size, u.Config)
	if err != nil {
		return err
	}
	groups, err := sv.addSlots(set.slots())
	if err != nil {
		set.binary.Close()
		return err
	}
	if err := sv.startConfigured(ctx, set, groups, u); err != nil {
		sv.removeSlots()
		return err
	}
	return sv.handOver(ctx, old, set, u, func() {})
}

// startConfigured starts a set's workers with the given sockets and configuration. The workers accept no connections
// yet.
func (sv *Supervisor) startConfigured(ctx context.Context, set *workerSet, groups []*listen.Group, u *Update) error {
	ready, cancel := context.WithTimeoutCause(ctx, sv.readyTimeout(u), fmt.Errorf("not ready within %v", sv.readyTimeout(u)))
	defer cancel()
	return sv.start(ready, set, func(w *worker) error { return sv.configure(ready, w, groups, u) })
}

// nextSetNumber returns the number for the next worker set. A restarted supervisor continues from the highest number
// among the workers that it finds.
func (sv *Supervisor) nextSetNumber() int {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.lastSet++
	return sv.lastSet
}

// handOver switches from the old worker set to the new worker set. The new workers start accepting before the old
// workers stop and drain, so every slot always has a thread. The switched() callback runs with mu held, at the moment
// when the new set becomes current.
func (sv *Supervisor) handOver(ctx context.Context, old, set *workerSet, u *Update, switched func()) error {
	sv.mu.Lock()
	slots := sv.slots
	groups := slices.Clone(sv.groups)
	sv.mu.Unlock()
	for _, g := range groups {
		if err := g.Listen(slots); err != nil {
			sv.killSet(set)
			sv.removeSlots()
			return err
		}
	}
	sv.mu.Lock()
	sv.current = set
	sv.slots = max(slots, set.slots())
	switched()
	leaving := sv.markDraining(old)
	sv.mu.Unlock()

	for _, w := range sv.workers(set) {
		sv.register(ctx, w, u.Generation)
	}
	sv.assignNow(ctx)
	sv.restartMissing(set)
	sv.retire(leaving)
	old.binary.Close()
	if set.slots() < slots {
		sv.run(func() { sv.runRemoveSlots(set) })
	}
	sv.note("drained", "")
	sv.note("stopped", "")
	wake(sv.changed)
	return nil
}

// markDraining moves a set's workers to sv.draining, and returns them. The caller holds mu.
func (sv *Supervisor) markDraining(set *workerSet) []*worker {
	var out []*worker
	for _, s := range set.positions {
		if s.worker != nil {
			s.worker.phase = draining
			out = append(out, s.worker)
			s.worker = nil
		}
	}
	sv.draining = append(sv.draining, out...)
	return out
}

// addSlots prepares for a worker set that needs more slots. It binds the additional sockets for each address, but does
// not call listen(2) on them yet.
func (sv *Supervisor) addSlots(slots int) ([]*listen.Group, error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, g := range sv.groups {
		if err := g.Grow(slots); err != nil {
			for _, g := range sv.groups {
				g.Shrink(sv.slots)
			}
			return nil, err
		}
	}
	return slices.Clone(sv.groups), nil
}

// removeSlots closes the sockets beyond the current number of slots.
func (sv *Supervisor) removeSlots() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, g := range sv.groups {
		g.Shrink(sv.slots)
	}
}

// An upgrade to a smaller worker set leaves surplus slots. These stay open for handshakeTime, and then until their
// accept queues are empty or removeSlotsTimeout has passed.
const (
	// A handshake that has begun at a socket can end only there, and the accept queue does not show it yet. handshakeTime
	// suffices even if the kernel has to repeat its SYN-ACK twice, which it does after 1 s and after 3 s.
	handshakeTime      = 4 * time.Second
	removeSlotsTick    = 100 * time.Millisecond
	removeSlotsTimeout = 10 * time.Second
)

// runRemoveSlots closes the slots for which a smaller set has no thread. New connections already avoid these slots, and
// other threads accept the connections that are still queued there.
func (sv *Supervisor) runRemoveSlots(set *workerSet) {
	end := time.Now().Add(removeSlotsTimeout)
	for pause := handshakeTime; time.Now().Before(end); pause = removeSlotsTick {
		select {
		case <-time.After(pause):
		case <-sv.ctx.Done():
			return
		}
		if sv.queuesEmpty(set.slots()) {
			break
		}
	}
	if sv.beginChange(sv.ctx) != nil {
		return
	}
	defer sv.endChange()
	sv.mu.Lock()
	if sv.current != set || sv.slots <= set.slots() {
		sv.mu.Unlock()
		return
	}
	sv.slots = set.slots()
	var names []control.SocketName
	for _, g := range sv.groups {
		for slot := len(g.FDs) - 1; slot >= set.slots(); slot-- {
			names = append(names, control.SocketName{Bind: g.Name, Slot: slot})
		}
	}
	sv.mu.Unlock()
	sv.assignNow(sv.ctx)
	_ = each(sv.connected(), func(w *worker) error { return closeSockets(sv.ctx, w.conn, names) })
	sv.removeSlots()
	sv.assignNow(sv.ctx)
	wake(sv.changed)
}

// queuesEmpty reports whether the accept queues of the given slot and all higher slots are empty.
func (sv *Supervisor) queuesEmpty(from int) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, g := range sv.groups {
		for _, fd := range g.FDs[min(from, len(g.FDs)):] {
			if listen.Waiting(fd) > 0 {
				return false
			}
		}
	}
	return true
}

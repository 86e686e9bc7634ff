package supervisor

import (
	"context"
	"fmt"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
)

// A drained listener has no sockets, so the kernel rejects new connections. This package keeps no list of drained
// listeners. With each configuration change, the caller names them in Update.Drained. Restarts, upgrades and adoption
// need no list, because they carry over only the sockets that are open.

// CloseListener closes a listener's sockets in all processes, but leaves the listener's connections open. The result is
// true if the listener had any sockets.
func (sv *Supervisor) CloseListener(ctx context.Context, name string) (closed bool, err error) {
	if err := sv.beginChange(ctx); err != nil {
		return false, err
	}
	defer sv.endChange()
	sv.mu.Lock()
	l := sv.listener(name)
	var g *listen.Group
	if l != nil {
		g = sv.group(l.Bind)
	}
	if g != nil {
		sv.dropGroup(g)
	}
	sv.mu.Unlock()
	if g == nil {
		return false, nil
	}
	sv.closeUnused([]*listen.Group{g})
	wake(sv.changed)
	return true, nil
}

// OpenListener opens the sockets of a closed listener. After an error, for example because another program has taken
// the port, the listener stays closed.
func (sv *Supervisor) OpenListener(ctx context.Context, name string) error {
	if err := sv.beginChange(ctx); err != nil {
		return err
	}
	defer sv.endChange()
	sv.mu.Lock()
	l, set, slots := sv.listener(name), sv.current, sv.slots
	there := l == nil || sv.group(l.Bind) != nil
	sv.mu.Unlock()
	if there {
		sv.acceptAgain(ctx, name)
		return nil
	}
	opened, err := sv.open([]*config.Listener{l}, slots)
	if err != nil {
		return err
	}
	sv.acceptAgain(ctx, name)
	for _, g := range opened {
		if err := g.Listen(0); err != nil { // listen first, because a worker accepts as soon as it gets the socket
			closeGroups(opened)
			return fmt.Errorf("listener %s: %w", name, err)
		}
	}
	sv.mu.Lock()
	sv.groups = append(sv.groups, opened...)
	sv.mu.Unlock()
	_ = each(sv.workers(set), func(w *worker) error {
		if err := sendSockets(ctx, w.conn, opened); err != nil {
			sv.startCatchUp(w, err)
		}
		return nil
	})
	sv.assignNow(ctx)
	wake(sv.changed)
	return nil
}

const repairInterval = time.Second

// runRepair restarts listening sockets that a worker has shut down. Seccomp cannot prevent the shutdown, because
// seccomp cannot tell listening sockets from connections. The kernel does not report which worker shut a socket down.
func (sv *Supervisor) runRepair() {
	for {
		select {
		case <-pace.After(repairInterval):
		case <-sv.ctx.Done():
			return
		}
		if line := sv.repairSockets(); line != "" {
			sv.note("stopped", line)
			wake(sv.reassign)
		}
	}
}

// repairSockets restarts stopped sockets, and returns a status note, or "" if none had stopped.
func (sv *Supervisor) repairSockets() (line string) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, g := range sv.groups {
		stopped, err := g.Repair(sv.slots)
		if stopped {
			delete(sv.notes, "steer") // Steer fails on a stopped socket, and is retried after the repair
		}
		switch {
		case err != nil:
			line = fmt.Sprintf("the sockets of %s have stopped, and cannot listen again: %v", g.Actual, err)
		case stopped && line == "":
			line = fmt.Sprintf("lbd restarted the sockets of %s, which another process had stopped; "+
				"a worker may be compromised: replace all with lbctl upgrade", g.Actual)
		}
	}
	return line
}

// listener returns a listener of the current configuration; the caller holds mu.
func (sv *Supervisor) listener(name string) *config.Listener {
	if sv.update == nil || sv.update.Config == nil {
		return nil
	}
	return sv.update.Config.Listener(name)
}

package supervisor

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/config"
)

// Apply switches either all workers to the update, or none. Apply binds the sockets, has every worker build the
// configuration, calls Persist, and then has every worker switch. The first Apply starts the workers. An error leaves
// the running configuration unchanged.
func (sv *Supervisor) Apply(ctx context.Context, u Update) error {
	if err := sv.beginChange(ctx); err != nil {
		return err
	}
	defer sv.endChange()
	sv.mu.Lock()
	last := sv.update
	sv.mu.Unlock()
	if err := u.pack(last); err != nil {
		return err
	}
	if !u.Rehearsal {
		sv.nextBuffers.Store(buffersBodies(&u))
		defer sv.nextBuffers.Store(false)
		sv.grantAccess(ctx, &u, last)
		defer sv.forgetNextFolders()
	}
	undo, err := sv.adjust(u.Config)
	if err != nil {
		return err
	}
	sv.note("files", filesNote(u.Config.Limits.Connections))
	sv.mu.Lock()
	first, replaces := sv.current == nil, sv.mustReplace(&u)
	sv.mu.Unlock()
	switch {
	case first:
		err = sv.applyFirst(ctx, u)
	case replaces:
		err = sv.applyToNewSet(ctx, u)
	default:
		u.BeforeAccept = nil
		err = sv.applyNext(ctx, u)
	}
	if err != nil || u.Rehearsal {
		undo()
	}
	return err
}

// adjust applies the settings that affect workers started from now on. It returns a function that restores the previous
// settings.
func (sv *Supervisor) adjust(c *config.Config) (undo func(), err error) {
	access := c.Log.Access
	if c.Log.Syslog.Network != "" {
		access = os.DevNull // each worker connects to syslog itself, so logging works without a supervisor
	}
	restore, err := sv.openAccess(access)
	if err != nil {
		return nil, err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	user, locality := sv.user, sv.locality
	sv.user, sv.locality = c.Workers.User, c.Workers.Locality
	if !c.Workers.RSASigner {
		delete(sv.notes, signerName)
	}
	return func() {
		restore()
		sv.mu.Lock()
		defer sv.mu.Unlock()
		sv.user, sv.locality = user, locality
	}, nil
}

// applyFirst starts the first worker set.
func (sv *Supervisor) applyFirst(ctx context.Context, u Update) error {
	// Forget which workers were drained. The file may be left over from an earlier worker set with the same number.
	_ = os.Remove(sv.drainsPath())
	sv.mu.Lock()
	if sv.state.version == 0 {
		sv.state.set(u.State)
	}
	sv.mu.Unlock()
	set, err := sv.newOwnSet(u.Config)
	if err != nil {
		return err
	}
	opened, err := sv.open(u.listeners(), set.slots())
	if err != nil {
		set.binary.Close()
		return err
	}
	ready, cancel := context.WithTimeout(ctx, firstReady+u.buildTime())
	defer cancel()
	err = sv.start(ready, set, func(w *worker) error {
		if err := sendSockets(ready, w.conn, opened); err != nil {
			return err
		}
		return sv.prepare(ready, w, u)
	})
	if err == nil {
		if err = sv.persist(opened, u); err != nil {
			sv.killSet(set)
		}
	}
	if err != nil {
		closeGroups(opened)
		return err
	}
	sv.mu.Lock()
	sv.current, sv.slots = set, set.slots()
	sv.mu.Unlock()
	sv.commitAll(ctx, u, opened)
	return nil
}

// readyTimeout returns how long a new worker may take to start and to build u.
func (sv *Supervisor) readyTimeout(u *Update) time.Duration {
	return sv.options.ReadyTimeout + sv.launchSettings().StartTime + u.buildTime()
}

func (u *Update) buildTime() time.Duration { return config.BuildTime(u.Document, u.Files) }

// BuildTime returns how much extra time a timeout should allow for building the running configuration.
func (sv *Supervisor) BuildTime() time.Duration {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.update == nil {
		return 0
	}
	return sv.update.buildTime()
}

// applyNext switches the running workers to a new configuration.
func (sv *Supervisor) applyNext(ctx context.Context, u Update) error {
	sv.mu.Lock()
	set, slots := sv.current, sv.slots
	sv.mu.Unlock()
	opened, err := sv.open(u.listeners(), slots)
	if err != nil {
		return err
	}
	if err := sv.prepareAll(ctx, set, opened, u); err != nil || u.Rehearsal {
		sv.abort(set, opened)
		return err
	}
	if err := sv.persist(opened, u); err != nil {
		sv.abort(set, opened)
		return err
	}
	sv.commitAll(ctx, u, opened)
	if err := sv.sendLogs(); err != nil {
		sv.options.Log.Warn("pass the log files to the workers", "err", err)
	}
	return nil
}

// listeners returns the listeners that need open sockets.
func (u Update) listeners() []*config.Listener {
	return slices.DeleteFunc(slices.Clone(u.Config.Listeners), func(l *config.Listener) bool { return slices.Contains(u.Drained, l.Name) })
}

// open binds the addresses that have no sockets yet.
func (sv *Supervisor) open(listeners []*config.Listener, slots int) ([]*listen.Group, error) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	ours := map[uint64]bool{}
	for _, g := range sv.groups {
		for _, fd := range g.FDs {
			ours[listen.Inode(fd)] = true
		}
	}
	var opened []*listen.Group
	var errs []error
	for _, l := range listeners {
		if err := sv.checkDatagrams(l); err != nil {
			errs = append(errs, fmt.Errorf("http3 of listener %s: %w", l.Name, err))
		}
		if l.CongestionControl != "" && l.CongestionControl != "auto" {
			if _, err := listen.CongestionControl(l.CongestionControl); err != nil {
				errs = append(errs, fmt.Errorf("listener %s: %w", l.Name, err))
				continue
			}
		}
		if sv.group(l.Bind) != nil || slices.ContainsFunc(opened, func(g *listen.Group) bool { return g.Name == l.Bind }) {
			continue
		}
		g, err := listen.Open(l.Bind, slots, ours)
		if err != nil {
			errs = append(errs, fmt.Errorf("listener %s: %w", l.Name, err))
			continue
		}
		opened = append(opened, g)
		sv.setCongestionControl(g, l)
		for _, fd := range g.FDs {
			ours[listen.Inode(fd)] = true
		}
	}
	if err := errors.Join(errs...); err != nil {
		closeGroups(opened)
		return nil, err
	}
	return opened, nil
}

// setCongestionControl sets the listener's congestion control algorithm on the group's sockets. A failure is only
// logged, because sv.open has already checked the algorithm.
func (sv *Supervisor) setCongestionControl(g *listen.Group, l *config.Listener) {
	if err := g.SetCongestionControl(l.CongestionControl); err != nil {
		sv.options.Log.Warn("set the congestion control", "listener", l.Name, "err", err)
	}
}

func closeGroups(groups []*listen.Group) {
	for _, g := range groups {
		g.Close()
	}
}

// prepareAll has every worker build u. If a worker exits in the meantime, the remaining workers try once more, because
// the exit may have nothing to do with u.
func (sv *Supervisor) prepareAll(ctx context.Context, set *workerSet, opened []*listen.Group, u Update) error {
	for again := false; ; again = true {
		workers := slices.DeleteFunc(sv.workers(set), broken)
		if len(workers) == 0 {
			return sv.restartSet(ctx, set, opened, u)
		}
		built := make([]bool, len(workers))
		err := each(workers, func(w *worker) error {
			if err := sendSockets(ctx, w.conn, opened); err != nil {
				return fmt.Errorf("worker %s (pid %d): %w", w.name(), w.pid, err)
			}
			err := sv.prepare(ctx, w, u)
			built[slices.Index(workers, w)] = err == nil
			if err == nil || isConfigError(err) {
				return err
			}
			return fmt.Errorf("worker %s (pid %d) rejected the configuration: %w", w.name(), w.pid, err)
		})
		if err != nil && sv.killDissenters(workers, built) {
			return nil
		}
		if err == nil || isConfigError(err) || again || !slices.ContainsFunc(workers, broken) {
			return err
		}
	}
}

// killDissenters handles adopted workers that disagree about this supervisor's first configuration. If one worker has
// built the configuration, it must be valid. The workers that rejected it are then killed, because they would otherwise
// prevent lbd from starting. The result is true if any worker was killed.
func (sv *Supervisor) killDissenters(workers []*worker, built []bool) bool {
	sv.mu.Lock()
	first := sv.update == sv.adopted
	sv.mu.Unlock()
	if !first || !slices.Contains(built, true) {
		return false
	}
	for i, w := range workers {
		if !built[i] {
			sv.options.Log.Error("killing a worker that rejects a valid configuration", "worker", w.name(), "pid", w.pid)
			w.signal(unix.SIGKILL)
		}
	}
	return true
}

// broken reports whether a worker has exited or is about to be replaced.
func broken(w *worker) bool { return w.conn.Failure() != nil }

// prepare has one worker build the update, and passes the result to u.Built.
func (sv *Supervisor) prepare(ctx context.Context, w *worker, u Update) error {
	began := time.Now()
	err := sv.prepareConfig(ctx, w.conn, &u)
	if u.Built != nil {
		u.Built(w.name(), w.pid, time.Since(began), err)
	}
	return err
}

// restartSet starts one worker in a set whose workers have all exited, because it takes a worker to test the new
// configuration u. The worker starts directly with u, since the current configuration may be what killed the others.
func (sv *Supervisor) restartSet(ctx context.Context, set *workerSet, opened []*listen.Group, u Update) error {
	sv.mu.Lock()
	groups := append(slices.Clone(sv.groups), opened...)
	sv.mu.Unlock()
	ready, cancel := context.WithTimeout(ctx, sv.readyTimeout(&u))
	defer cancel()
	w, err := sv.launch(ready, set, 0)
	if err != nil {
		return err
	}
	if err = sendSockets(ready, w.conn, groups); err == nil {
		err = sv.prepare(ready, w, u)
	}
	if err == nil {
		return nil
	}
	if !isConfigError(err) {
		err = w.failedStart(err)
	}
	// The attempt has failed. Kill the worker, so that its position can be filled by a worker that runs the current
	// configuration.
	w.signal(unix.SIGKILL)
	return err
}

// each runs the given function on all workers concurrently. If several calls fail, a configuration error is returned in
// preference to other errors.
func each(workers []*worker, do func(*worker) error) error {
	var all sync.WaitGroup
	errs := make([]error, len(workers))
	for i, w := range workers {
		all.Go(func() { errs[i] = do(w) })
	}
	all.Wait()
	return firstOf(errs)
}

// persist performs the last steps that can fail. It starts listening on the new sockets, and calls Update.Persist.
func (sv *Supervisor) persist(opened []*listen.Group, u Update) error {
	for _, g := range opened {
		if err := g.Listen(0); err != nil {
			return err
		}
	}
	if u.Persist != nil {
		return u.Persist()
	}
	return nil
}

// abort tells the workers to discard the configuration that they have built, and closes the new sockets.
func (sv *Supervisor) abort(set *workerSet, opened []*listen.Group) {
	names, _ := sockets(opened)
	_ = each(sv.workers(set), func(w *worker) error {
		// Ignore errors, because the next prepare request also discards the built configuration.
		_, _ = w.conn.Quick(sv.ctx, control.OpAbort, nil, nil, nil)
		if len(names) > 0 {
			_ = closeSockets(sv.ctx, w.conn, names)
		}
		return nil
	})
	closeGroups(opened)
}

// commitAll switches all workers to u. The switch cannot be undone, so a worker that fails to switch is retried or
// replaced.
func (sv *Supervisor) commitAll(ctx context.Context, u Update, opened []*listen.Group) {
	sv.recordConfig(&u)
	sv.mu.Lock()
	set := sv.current
	closed := sv.setUpdate(&u, opened)
	hasNewWorkers := slices.ContainsFunc(set.positions, func(s *position) bool { return s.worker != nil && s.worker.phase == starting })
	sv.mu.Unlock()

	if u.BeforeAccept != nil {
		// The workers must run the new configuration by the time BeforeAccept is called, so commit it early. Ignore
		// errors here, because the commit is sent again below. That second round handles errors, and lets the workers
		// accept connections.
		_ = each(sv.workers(set), func(w *worker) error { return commitConfig(sv.ctx, w.conn, u.Generation) })
		u.BeforeAccept()
	}
	_ = each(sv.workers(set), func(w *worker) error {
		if err := commitConfig(sv.ctx, w.conn, u.Generation); err != nil {
			sv.startCatchUp(w, err)
			return nil
		}
		sv.committed(w, u.Generation)
		return nil
	})
	sv.closeUnused(closed)
	sv.assignNow(ctx)
	if hasNewWorkers {
		sv.run(sv.repeatHandover) // in the background, so that a stuck old worker does not delay the change
	}
	sv.restartMissing(set)
	wake(sv.changed)
}

// setUpdate makes u the running configuration, and returns the socket groups that u does not use. The caller holds mu.
func (sv *Supervisor) setUpdate(u *Update, opened []*listen.Group) (unused []*listen.Group) {
	sv.groups = append(sv.groups, opened...)
	sv.update = u
	for _, w := range sv.draining {
		wake(w.updated)
	}
	for _, l := range u.Config.Listeners {
		if g := sv.group(l.Bind); g != nil {
			sv.setCongestionControl(g, l)
		}
	}
	return sv.takeUnused(u.Config)
}

func (sv *Supervisor) committed(w *worker, generation uint64) {
	sv.mu.Lock()
	w.generation = generation
	fresh := w.phase == starting
	sv.mu.Unlock()
	if fresh {
		sv.register(sv.ctx, w, generation)
	}
}

// takeUnused removes the socket groups that no listener uses from sv.groups, and returns them. The caller holds mu.
func (sv *Supervisor) takeUnused(c *config.Config) []*listen.Group {
	used := map[netip.AddrPort]bool{}
	for _, b := range binds(c) {
		used[b] = true
	}
	var closed []*listen.Group
	sv.groups = slices.DeleteFunc(sv.groups, func(g *listen.Group) bool {
		if !used[g.Name] {
			closed = append(closed, g)
			return true
		}
		return false
	})
	return closed
}

// closeUnused closes the sockets, and has the workers close their duplicates.
func (sv *Supervisor) closeUnused(closed []*listen.Group) {
	names, _ := sockets(closed)
	if len(names) == 0 {
		return
	}
	for len(names) > 0 {
		n := min(len(names), 1000)
		_ = each(sv.connected(), func(w *worker) error { return closeSockets(sv.ctx, w.conn, names[:n]) })
		names = names[n:]
	}
	closeGroups(closed)
}

// connected returns all workers with a control connection, draining ones included.
func (sv *Supervisor) connected() []*worker {
	sv.mu.Lock()
	set := sv.current
	sv.mu.Unlock()
	out := sv.workers(set)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, w := range sv.draining {
		if w.conn != nil {
			out = append(out, w)
		}
	}
	return out
}

// Unapplied returns the keys in c that can take effect only with a new worker set.
func (sv *Supervisor) Unapplied(c *config.Config) (keys []string) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	set := sv.current
	if set == nil || sv.isOneProcess() {
		return nil
	}
	if want := max(1, c.Workers.Processes); want != set.processes {
		keys = append(keys, "workers.processes")
	} else if threads(c.Workers.Threads, want) != set.threads {
		keys = append(keys, "workers.threads")
	}
	silent := func(p *position) bool { return p.worker != nil && p.worker.conn != nil && !p.worker.access }
	if c.Log.Access != "off" && slices.ContainsFunc(set.positions, silent) {
		keys = append(keys, "log.access")
	}
	return keys
}

// binds returns the listeners' addresses, without duplicates.
func binds(c *config.Config) []netip.AddrPort {
	var out []netip.AddrPort
	seen := map[netip.AddrPort]bool{}
	for _, l := range c.Listeners {
		if !seen[l.Bind] {
			seen[l.Bind] = true
			out = append(out, l.Bind)
		}
	}
	return out
}

// pack encodes the update for control messages, and computes the update's digest. If the files are the same as in the
// previous update (last, which may be nil), pack reuses their encoding.
func (u *Update) pack(last *Update) error {
	u.packed = control.PackedConfig{Generation: u.Generation, File: u.File, Text: u.Document}
	if last != nil && maps.EqualFunc(last.Files, u.Files, bytes.Equal) {
		u.packed.ShareFiles(&last.packed)
	} else if err := u.packed.Pack(u.Files); err != nil {
		return err
	}
	sum := sha256.New()
	fmt.Fprintf(sum, "%d %q %d %d\n", u.Generation, u.File, len(u.Document), len(u.Files))
	sum.Write(u.Document)
	for _, f := range u.packed.Files {
		fmt.Fprintf(sum, "%q %d\n", f.Name, f.Size)
		sum.Write(u.Files[f.Name])
	}
	u.digest = hex.EncodeToString(sum.Sum(nil))
	return nil
}

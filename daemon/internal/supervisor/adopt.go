package supervisor

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/config"
)

// foundWorker is a worker that an earlier supervisor started.
type foundWorker struct {
	worker *worker
	hello  control.HelloReply
}

// adopt takes over the workers of an earlier supervisor in the run directory, with their
// sockets and configuration.
func (sv *Supervisor) adopt(ctx context.Context) error {
	all, err := sv.find(ctx)
	if err != nil {
		return err
	}
	return sv.adoptWorkers(ctx, all)
}

// adoptWorkers takes over the given workers. It copes with workers that exit during the adoption, because any one
// survivor can supply the complete state. If they all exit, the supervisor starts afresh.
func (sv *Supervisor) adoptWorkers(ctx context.Context, all []foundWorker) error {
	reapStrays(all)
	current := currentSet(all)
	if err := sv.restoreSet(ctx, current); err != nil {
		return err
	}
	if sv.current != nil {
		sv.loadDrains(sv.current)
	}
	sv.restoreStats(all)
	for _, w := range all {
		sv.lastSet = max(sv.lastSet, w.hello.Set)
		go sv.runWatch(w.worker) // ends with the worker process, not with the supervisor
	}
	if len(current) == 0 {
		sv.dropOthers(all, nil)
		return nil
	}
	u, err := sv.recoverConfig(ctx, current)
	sv.update, sv.adopted = u, u // nil after an error
	sv.dropOthers(all, current)  // reads the drain timeout from sv.update, so that must be set first
	if err == nil {
		err = sv.recoverSockets(ctx, current)
	}
	if errors.Is(err, errNoState) && ctx.Err() == nil {
		sv.options.Log.Error("cannot take over the workers; starting new ones", "err", err)
		sv.forgetSet()
		return nil
	}
	if err != nil {
		return err
	}
	sv.recoverDatagrams(ctx, current)
	sv.synchronize(ctx, current, u)
	if sv.slots > sv.current.slots() { // an upgrade to a smaller worker set was interrupted
		// The last supervisor may already have stopped the surplus sockets. Repair them without a note, or runRepair
		// would suspect a worker.
		sv.repairSockets()
		sv.run(func() { sv.runRemoveSlots(sv.current) })
	}
	return nil
}

// forgetSet kills the remaining workers of a set whose adoption failed.
func (sv *Supervisor) forgetSet() {
	sv.mu.Lock()
	set := sv.current
	sv.current, sv.slots, sv.update, sv.adopted = nil, 0, nil, nil
	sv.mu.Unlock()
	sv.killSet(set)
}

// reapStrays reaps all child processes except the workers to adopt. A supervisor can have such children from the start,
// because an upgrade uses exec, which keeps the old supervisor's children. Call it before starting any process, or it
// would reap that process too.
func reapStrays(all []foundWorker) {
	tasks, _ := filepath.Glob("/proc/self/task/*/children")
	for _, path := range tasks {
		text, _ := os.ReadFile(path)
		for _, word := range strings.Fields(string(text)) {
			pid, err := strconv.Atoi(word)
			if err != nil || slices.ContainsFunc(all, func(w foundWorker) bool { return w.worker.pid == pid }) {
				continue
			}
			go func() { _, _ = unix.Wait4(pid, nil, 0, nil) }() // fails if the child is already reaped
		}
	}
}

// find connects to every worker in the run directory. It removes sockets without a process,
// and kills workers that cannot be adopted.
func (sv *Supervisor) find(ctx context.Context) ([]foundWorker, error) {
	paths, err := filepath.Glob(filepath.Join(sv.options.RunDir, controlSockets))
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards out and errs
	var out []foundWorker
	var errs []error
	var each sync.WaitGroup
	for _, path := range paths {
		each.Go(func() {
			w, err := sv.reach(ctx, path)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				out = append(out, w)
			case errors.Is(err, errGone):
				removeSocket(path)
			default:
				// Fail rather than ignore the worker. It may still be serving, and would conflict with a newly started
				// one.
				errs = append(errs, fmt.Errorf("take over the worker at %s: %w", path, err))
			}
		})
	}
	each.Wait()
	slices.SortFunc(out, func(a, b foundWorker) int {
		return cmp.Or(cmp.Compare(a.hello.Set, b.hello.Set), cmp.Compare(a.hello.Index, b.hello.Index))
	})
	return out, errors.Join(errs...)
}

// A worker may be starting or exiting, so the supervisor retries the connection for a while. A slow reply does not
// count as a failure, because a busy machine delays replies.
const (
	reachTries   = 30
	reachTick    = 100 * time.Millisecond
	reachTimeout = 10 * time.Second // shorter than the 30 s that an upgrade waits for a new supervisor
)

// errGone means that the worker behind a control socket has exited.
var errGone = errors.New("the worker has exited")

// reach connects to a worker and opens its pidfd. An unusable worker must not prevent the supervisor from starting, so
// if either step fails, the worker is killed and the error is errGone. Ignoring the worker would not do, because it may
// still be running even if it refuses the connection.
//
// A worker with an unsupported protocol version is left running, and the error is errForeign.
func (sv *Supervisor) reach(ctx context.Context, path string) (w foundWorker, err error) {
	bounded, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	for range reachTries {
		w, err = sv.reachOnce(bounded, path)
		switch {
		case err == nil || errors.Is(err, errForeign) && !recordsOurProtocol(path):
			return w, err
		case errors.Is(err, errForeign), errors.Is(err, control.ErrInvalid), errors.Is(err, syscall.ECONNREFUSED),
			errors.Is(err, os.ErrNotExist):
			return w, sv.killUnusable(path, err)
		case bounded.Err() != nil && ctx.Err() == nil:
			return w, sv.killUnusable(path, errors.New("it does not respond"))
		}
		select {
		case <-time.After(reachTick):
		case <-ctx.Done():
			return w, ctx.Err()
		}
	}
	if !recordsOurProtocol(path) {
		return w, err
	}
	return w, sv.killUnusable(path, err)
}

func (sv *Supervisor) reachOnce(ctx context.Context, path string) (foundWorker, error) {
	w := &worker{
		socket: path, adopted: true, exited: make(chan struct{}), handled: make(chan struct{}),
		stateChanged: make(chan struct{}, 1), phase: ready,
	}
	hello, cancel := context.WithTimeout(ctx, control.HelloTimeout)
	defer cancel()
	c, h, err := sv.connect(hello, w)
	if err != nil {
		return foundWorker{}, err
	}
	if err = sv.identify(ctx, w, c, h); err == nil {
		w.record, err = sv.loadRecord(path, h)
		if err != nil {
			w.pidfd.Close()
		}
	}
	if err != nil {
		c.Close()
		return foundWorker{}, err
	}
	w.record.correct(&h)
	w.drain = w.record.drainRecord
	w.conn, w.index, w.version, w.access, w.generation = c, h.Index, h.Version, h.Access, h.Generation
	w.startLog, w.flight = w.openStartLog(ctx, h.Crash), w.openFlightRecorder(ctx, h.Flight, h.Threads)
	w.started, w.lastReply = time.UnixMilli(h.Started), time.Now()
	for _, s := range h.Datagrams {
		w.setDatagrams(s)
	}
	// Until it is adopted, the worker is in a worker set of its own.
	w.set = assemble(h.Set, h.Processes, h.Threads, "lbd", nil)
	return foundWorker{w, h}, nil
}

// killUnusable kills a worker that cannot be adopted, if the worker is still running. If it stayed, its listening
// sockets would prevent their addresses from being bound again.
func (sv *Supervisor) killUnusable(path string, why error) error {
	pid, err := kill(path)
	if pid != 0 {
		sv.options.Log.Error("killing a worker that cannot be taken over", "pid", pid, "why", why)
	}
	if err != nil {
		return err
	}
	return errGone
}

// HasWorkers reports whether any worker that is recorded in the run directory is still running. It contacts no worker,
// so the caller need not hold the directory's lock.
func HasWorkers(runDir string) bool {
	paths, _ := filepath.Glob(filepath.Join(runDir, controlSockets))
	for _, path := range paths {
		if r, err := recordOf(path); err == nil && r.Start != "" && startOf(r.PID) == r.Start {
			return true
		}
	}
	return false
}

// KillAll kills the workers that a dead supervisor left in the run directory, and returns how many it killed. The
// caller holds the directory's lock.
func KillAll(runDir string) (killed int, err error) {
	paths, err := filepath.Glob(filepath.Join(runDir, controlSockets))
	errs := []error{err}
	for _, path := range paths {
		pid, err := kill(path)
		errs = append(errs, err)
		if err != nil {
			continue
		}
		if pid != 0 {
			killed++
		}
		removeSocket(path)
	}
	return killed, errors.Join(errs...)
}

// kill kills the worker behind a control socket, and returns the worker's pid, or 0 if there was no worker.
func kill(path string) (pid int, err error) {
	pid, isWorker, err := processOf(path)
	if pid == 0 {
		return 0, err
	}
	fd, err := unix.PidfdOpen(pid, 0)
	// The worker is gone. ESRCH means that its pid is unused, and the other errors mean that a thread has reused it.
	if err == unix.ESRCH || err == unix.EINVAL || err == unix.ENOENT {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("watch pid %d: %w", pid, err)
	}
	defer unix.Close(fd)
	// Check the process only after opening the pidfd. In the other order, the pid could be reused in between.
	if !isWorker() || exitsWithin(fd, 0) {
		return 0, nil
	}
	if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); err != nil && err != unix.ESRCH {
		return 0, fmt.Errorf("kill pid %d: %w", pid, err)
	}
	if !exitsWithin(fd, control.HelloTimeout) {
		return 0, fmt.Errorf("pid %d does not exit", pid)
	}
	return pid, nil
}

// processOf returns the pid of the worker behind a control socket, or 0. It also returns a function that checks whether
// the pid still belongs to that worker.
//
// Normally the pid comes from the worker's record, and the check compares the process's start time with the recorded
// one. If no start time is available, the pid comes from the socket, and the check looks at the process's user and
// command line. That is less safe, because a worker can tamper with its socket and its command line.
func processOf(path string) (pid int, isWorker func() bool, err error) {
	r, err := recordOf(path)
	if err != nil {
		return 0, nil, err
	}
	if r.Start != "" && startOf(r.PID) != "" {
		return r.PID, func() bool { return startOf(r.PID) == r.Start }, nil
	}
	u, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return 0, nil, nil
	}
	defer u.Close()
	cred, err := control.PeerProcess(u)
	if err != nil {
		return 0, nil, err
	}
	return int(cred.Pid), func() bool {
		text, _ := os.ReadFile("/proc/" + strconv.Itoa(int(cred.Pid)) + "/cmdline")
		return runsAs(cred) && bytes.Contains(text, []byte("\x00worker\x00--"))
	}, nil
}

// exitsWithin reports whether the process of a pidfd has exited before the timeout.
func exitsWithin(pidfd int, timeout time.Duration) bool {
	for end := time.Now().Add(timeout); ; {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, int(max(0, time.Until(end).Milliseconds())))
		if err != unix.EINTR {
			return n > 0
		}
	}
}

// identify asks the kernel for the pid of the process that serves the socket, and opens a pidfd for that process.
// identify then pings the worker once more. The reply proves that the pidfd does not refer to a later process with the
// same pid.
func (sv *Supervisor) identify(ctx context.Context, w *worker, c *control.Conn, h control.HelloReply) error {
	cred, err := control.PeerProcess(c.Unix)
	if err != nil {
		return err
	}
	if cred.Uid != 0 && int(cred.Uid) != os.Geteuid() && os.Geteuid() != 0 {
		return fmt.Errorf("the socket belongs to uid %d", cred.Uid)
	}
	if int(cred.Pid) != h.PID {
		return fmt.Errorf("%w: pid %d serves the socket, but reports pid %d", control.ErrInvalid, cred.Pid, h.PID)
	}
	fd, err := unix.PidfdOpen(int(cred.Pid), 0)
	if err != nil {
		return fmt.Errorf("watch pid %d: %w", cred.Pid, err)
	}
	if !runsAs(cred) {
		unix.Close(fd)
		return fmt.Errorf("%w: pid %d does not run as uid %d", control.ErrInvalid, cred.Pid, cred.Uid)
	}
	if _, err := c.Quick(ctx, control.OpPing, nil, nil, nil); err != nil {
		unix.Close(fd)
		return err
	}
	w.pid, w.pidfd = h.PID, os.NewFile(uintptr(fd), "pidfd")
	return nil
}

// runsAs takes the credentials of a Unix socket's other end, and reports whether the process with that pid still has
// that uid. A socket can outlive its process, so another user's process may have reused the pid. The supervisor must
// not signal such a process.
func runsAs(peer *unix.Ucred) bool {
	var st unix.Stat_t
	// Accept the pid if Stat fails, because /proc mounted with hidepid may hide the worker from a non-root supervisor.
	return unix.Stat("/proc/"+strconv.Itoa(int(peer.Pid)), &st) != nil || st.Uid == peer.Uid
}

// currentSet returns the workers of the newest worker set that has accepted connections. The new set of an interrupted
// upgrade does not qualify, because that set never accepted a connection.
func currentSet(all []foundWorker) []foundWorker {
	newest := -1
	for _, w := range all {
		if w.hello.Active && !w.hello.Draining {
			newest = max(newest, w.hello.Set)
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(w foundWorker) bool {
		return w.hello.Set != newest || w.hello.Draining || w.hello.Generation == 0
	})
}

// dropOthers stops the workers that are not in the current set. It drains the workers that have served, and kills the
// rest. A worker that is already draining keeps its deadline, whatever the configuration says now.
func (sv *Supervisor) dropOthers(all, current []foundWorker) {
	var leaving []*worker
	for _, w := range all {
		if slices.ContainsFunc(current, func(c foundWorker) bool { return c.worker == w.worker }) {
			continue
		}
		if !w.hello.Active {
			w.worker.signal(unix.SIGKILL)
			<-w.worker.exited // wait, because its sockets stay open until it has exited
			continue
		}
		sv.mu.Lock()
		w.worker.phase = draining
		if w.hello.Draining && w.worker.drain.End.IsZero() {
			// No deadline is recorded, because a signal started the drain or the record is missing. Use the time that
			// the worker reports.
			w.worker.drain.End = time.Now().Add(time.Duration(w.hello.Drain) * time.Millisecond)
		}
		sv.mu.Unlock()
		leaving = append(leaving, w.worker)
	}
	sv.listDraining(leaving)
	sv.startHandover(leaving, workersIn(current))
	sv.linger(leaving)
	for _, m := range leaving {
		sv.watch(m)
	}
}

// listDraining adds workers to sv.draining, where they stay until they exit. Workers that have already exited are
// skipped, because handleExit would never remove them.
func (sv *Supervisor) listDraining(leaving []*worker) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for _, w := range leaving {
		if !w.gone() {
			sv.draining = append(sv.draining, w)
		}
	}
}

func workersIn(all []foundWorker) (out []*worker) {
	for _, w := range all {
		out = append(out, w.worker)
	}
	return out
}

// restoreSet rebuilds the current worker set from the adopted workers, putting each at its original index.
func (sv *Supervisor) restoreSet(ctx context.Context, current []foundWorker) error {
	if len(current) == 0 {
		return nil
	}
	recorded := slices.IndexFunc(current, func(w foundWorker) bool { return w.worker.record.PID != 0 })
	r := current[max(recorded, 0)].worker.record
	set := assemble(r.Set, r.Processes, r.Threads, filepath.Base(sv.options.Binary), nil)
	if err := recoverFiles(ctx, set, current); err != nil {
		return err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.cache, sv.limits = set.cache, set.limits
	for _, w := range current {
		if w.hello.Index < len(set.positions) {
			w.worker.set = set
			set.positions[w.hello.Index].worker = w.worker
		}
	}
	sv.current, sv.slots = set, set.slots()
	return nil
}

// synchronize gives all adopted workers the same sockets and configuration, and restarts missing workers. If u is nil,
// each worker keeps its configuration until the next Apply.
func (sv *Supervisor) synchronize(ctx context.Context, current []foundWorker, u *Update) {
	for _, w := range current {
		m, generation, lacksSockets := w.worker, w.hello.Generation, w.hello.Held < len(sv.groups)*sv.slots
		var err error
		switch {
		case u != nil && (lacksSockets || generation != u.Generation):
			generation, err = u.Generation, sv.configure(ctx, m, sv.groups, u)
		case lacksSockets:
			err = sendSockets(ctx, m.conn, sv.groups)
		}
		if err != nil {
			sv.startCatchUp(m, err)
		} else {
			sv.committed(m, generation)
		}
		sv.watch(m)
		sv.event("worker.adopt", m, "")
		sv.options.Log.Info("took over a worker", "worker", m.name(), "pid", m.pid, "generation", generation)
	}
	sv.restartMissing(sv.current)
}

func sizeOf(set *workerSet) config.WorkerSettings {
	return config.WorkerSettings{Processes: set.processes, Threads: set.threads}
}

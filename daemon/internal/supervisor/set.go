package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// workerSet is the group of workers created by one start or upgrade. Thread t of worker w owns slot w*threads+t.
type workerSet struct {
	number    int
	processes int
	threads   int
	name      string   // argv[0]
	binary    *os.File // kept open, so that a restart runs the same binary even if the file was replaced

	// replacedForAccess is set if a reload or a deploy has replaced these workers. Neither may cut downloads, so they do
	// not count towards maxLingeringSets.
	replacedForAccess atomic.Bool

	cache      *os.File // shared cache memory; if nil, each worker has its own
	disks      []proxy.CacheDisk
	diskErrors []string // why the other configured disks are not in use
	limits     *os.File // shared memory for rate limits; if nil, each worker has its own

	positions []*position // Guarded by Supervisor.mu.
}

// position is the place of a worker in its set. A restart puts a new process into the same position.
type position struct {
	worker     *worker // nil while the position is down
	restarts   int
	delay      time.Duration // wait before the next start; grows while starts fail
	detail     string        // why the position is down
	restarting bool          // a replacement is being started
	drained    time.Time     // when an operator drained the position, or zero; a drained position stays empty
}

// vacant reports whether the position needs a new worker. The caller holds Supervisor.mu.
func (s *position) vacant() bool { return s.worker == nil && s.drained.IsZero() }

func (set *workerSet) slots() int { return set.processes * set.threads }

// newSet returns the next set, without workers. c is nil if the configuration is unknown.
func (sv *Supervisor) newSet(binary string, w config.WorkerSettings, c *config.Config) (*workerSet, error) {
	if sv.isOneProcess() {
		w.Processes = 1
		return newWorkerSet(sv.nextSetNumber(), binary, w) // the worker creates its own memory for the cache and for limits
	}
	set, err := newWorkerSet(sv.nextSetNumber(), binary, w)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(sv.setCache(set, c), sv.setLimits(set)); err != nil {
		set.binary.Close()
		return nil, err
	}
	return set, nil
}

// newWorkerSet opens the binary for a new set.
func newWorkerSet(number int, binary string, w config.WorkerSettings) (*workerSet, error) {
	f, err := openBinary(binary)
	if err != nil {
		return nil, err
	}
	processes := max(1, w.Processes)
	return assemble(number, processes, threads(w.Threads, processes), filepath.Base(binaryName(binary)), f), nil
}

func assemble(number, processes, threads int, name string, binary *os.File) *workerSet {
	set := &workerSet{number: number, processes: processes, threads: threads, name: name, binary: binary}
	for range processes {
		set.positions = append(set.positions, &position{})
	}
	return set
}

func openBinary(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open the worker binary: %w", err)
	}
	st, err := f.Stat()
	if err == nil && (!st.Mode().IsRegular() || st.Mode()&0o111 == 0) {
		err = fmt.Errorf("%s is not executable", path)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// start starts all workers of a set, and calls prepare for each. If one worker fails, start kills all of them. The
// caller has called beginChange.
func (sv *Supervisor) start(ctx context.Context, set *workerSet, prepare func(*worker) error) error {
	var all sync.WaitGroup
	errs := make([]error, set.processes)
	for i := range set.processes {
		all.Go(func() {
			w, err := sv.launch(ctx, set, i)
			if err == nil {
				if err = prepare(w); err != nil && !isConfigError(err) {
					err = w.failedStart(err)
				}
			}
			errs[i] = err
		})
	}
	all.Wait()
	if err := firstOf(errs); err != nil {
		sv.killSet(set)
		return err
	}
	return nil
}

// firstOf returns the first configuration error in errs, or else the first error of any kind. One configuration error
// is enough, because all workers report the same one.
func firstOf(errs []error) error {
	for _, err := range errs {
		if isConfigError(err) {
			return err
		}
	}
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// isConfigError reports whether err was caused by the configuration rather than by the worker.
func isConfigError(err error) bool {
	var es config.Errors
	return errors.As(err, &es)
}

// launch starts one worker and connects to it.
func (sv *Supervisor) launch(ctx context.Context, set *workerSet, index int) (*worker, error) {
	as, note, err := sv.nextUser()
	if err != nil {
		return nil, err
	}
	sv.note("user", note)
	w, err := sv.spawn(set, index, as)
	if err != nil {
		return nil, err
	}
	sv.mu.Lock()
	// Store the worker only if it is still alive. Otherwise handleExit may already have run, and nothing would remove
	// the dead worker from its position.
	if !w.gone() {
		set.positions[index].worker = w
	}
	sv.mu.Unlock()
	if err := sv.attach(ctx, w); err != nil {
		err = w.failedStart(err)
		w.signal(unix.SIGKILL)
		return nil, err
	}
	return w, nil
}

// attach connects to a running worker.
func (sv *Supervisor) attach(ctx context.Context, w *worker) error {
	c, h, err := sv.connect(ctx, w)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	w.conn, w.version, w.access, w.generation, w.lastReply = c, h.Version, h.Access, h.Generation, time.Now()
	sv.mu.Unlock()
	flight := w.openFlightRecorder(ctx, h.Flight, w.set.threads)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	w.flight = flight
	// If the worker has exited, handleExit may have run before w.flight was set, so release the recorder here.
	if w.gone() {
		w.closeFlight()
	}
	return nil
}

// configure sends the sockets and the configuration to a worker. A new worker accepts no connections until it has also
// received the state (see sv.register) and its slots (see sv.assignSlots).
func (sv *Supervisor) configure(ctx context.Context, w *worker, groups []*listen.Group, u *Update) error {
	if err := sendSockets(ctx, w.conn, groups); err != nil {
		return err
	}
	if err := sv.prepareConfig(ctx, w.conn, u); err != nil {
		return err
	}
	return commitConfig(ctx, w.conn, u.Generation)
}

// register sends the state to a configured worker, and marks it as ready to accept.
func (sv *Supervisor) register(ctx context.Context, w *worker, generation uint64) {
	if err := sv.sendState(ctx, w); err != nil {
		// Do not mark the worker as ready. Without the state, it would send requests to drained backends.
		sv.startCatchUp(w, err)
		return
	}
	sv.mu.Lock()
	w.phase, w.generation, w.detail = ready, generation, ""
	if w.stateVersion != sv.state.version { // the state has changed in the meantime
		wake(w.stateChanged)
	}
	sv.mu.Unlock()
	sv.redirectLogs(ctx, w)
	sv.watch(w)
	sv.event("worker.start", w, "")
}

// redirectLogs switches a worker's stderr from its start log to the supervisor's stderr.
func (sv *Supervisor) redirectLogs(ctx context.Context, w *worker) {
	if w.startLog == nil {
		return
	}
	if _, err := w.conn.Quick(ctx, control.OpLogs, control.LogsRequest{}, []int{int(sv.stderr.Fd())}, nil); err != nil {
		sv.options.Log.Warn("a worker keeps writing to its startup log", "worker", w.name(), "err", err)
		return
	}
	if text := startOutput(w.startLog); text != "" {
		fmt.Fprintln(sv.stderr, text)
	}
}

// restartMissing fills the vacant positions of a set. A position can be vacant because its worker exited before the set
// began serving.
func (sv *Supervisor) restartMissing(set *workerSet) {
	sv.mu.Lock()
	var empty []int
	for i, s := range set.positions {
		if s.vacant() {
			empty = append(empty, i)
		}
	}
	sv.mu.Unlock()
	for _, i := range empty {
		sv.ensureRestart(set, i, 0)
	}
}

// killSet kills the processes of a set that never served.
func (sv *Supervisor) killSet(set *workerSet) {
	sv.mu.Lock()
	var workers []*worker
	for _, s := range set.positions {
		if s.worker != nil {
			workers = append(workers, s.worker)
			s.worker = nil
		}
	}
	sv.mu.Unlock()
	for _, w := range workers {
		w.signal(unix.SIGKILL)
	}
	for _, w := range workers {
		<-w.exited
	}
	set.binary.Close()
}

// workers returns the connected processes of a set.
func (sv *Supervisor) workers(set *workerSet) []*worker {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	var out []*worker
	if set == nil {
		return nil
	}
	for _, s := range set.positions {
		if s.worker != nil && s.worker.conn != nil {
			out = append(out, s.worker)
		}
	}
	return out
}

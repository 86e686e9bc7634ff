// Package supervisor keeps a node serving through crashes and upgrades. Requests run in worker processes, which the
// supervisor starts, watches and replaces while the listening sockets stay open.
//
// The supervisor runs with the privileges of lbd, and treats every worker as untrusted. records.go, descriptors.go and
// sockets.go check what a worker offers when it is adopted, and package control checks the worker's messages.
//
// A Supervisor owns every listening socket, and sends the workers duplicates of all sockets and one configuration at a
// time. Workers continue without their supervisor, and the next Open adopts them.
//
// All methods of a Supervisor may be called concurrently; Apply, Upgrade and Shutdown wait for each other. Start
// at Open, then Supervisor.Apply.
package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/cpuquota"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Options configures a Supervisor.
type Options struct {
	RunDir string // directory for sockets and the lock; created if missing

	// DataDir is the directory in which the supervisor records which cache disks are up to date. This lets it empty a
	// disk that has missed a cache purge. If DataDir is "", all disks are used without that check.
	DataDir string

	// Binary is the path of lbd, resolved at startup. The command "lbd worker" runs a worker.
	Binary  string
	Version string // this binary's version, for the workers' logs

	Flags  []string // the program's own arguments, which each worker gets too
	Launch Launch   // applies until SetLaunch is called

	// InProcess, if set, runs the worker in this process, and returns its exit code. See in_process.go.
	InProcess func(control.InProcess) int

	// Compiled says that the configuration is part of this binary, see replace.go.
	Compiled bool
	// ReplaceAdopted makes the first Apply always start new workers in place of the adopted ones.
	ReplaceAdopted bool

	// Parse parses the configuration of adopted workers, in the same way as the caller parses a configuration.
	Parse func(file string, document []byte) (*config.Config, error)

	// Tickets are the secrets from which TLS session ticket keys are derived. The first secret is used to encrypt. The
	// nodes of a cluster share these secrets. If Tickets is empty, a secret in the run directory is used.
	Tickets [][]byte

	Log    *slog.Logger
	Stderr *os.File // the workers' stderr; defaults to os.Stderr
	Stdout *os.File // receives the access log if log.access is "stdout"; defaults to os.Stdout

	// ReadyTimeout limits how long a new worker set may take to become ready, on top of config.BuildTime. The default
	// is 15 s. It does not apply to the first set; see firstReady.
	ReadyTimeout time.Duration

	Host func() listen.Host // defaults to listen.ReadHost
}

// Update is a configuration for all workers.
type Update struct {
	Generation uint64
	File       string            // the configuration's file name, used in error messages
	Document   []byte            // the configuration text, which each worker parses itself
	Files      map[string][]byte // contents of the files that the document names
	Config     *config.Config    // the parsed document
	// Drained names the drained listeners. Apply opens no new sockets for them, and leaves their existing sockets open.
	Drained []string
	State   state.State // the state for the first workers, until SetState replaces it

	// Persist, if set, is called after every worker has built the configuration, and before any worker switches to it.
	// An error leaves everything unchanged.
	Persist func() error
	// Rehearsal makes the workers discard the configuration after building it. New addresses are bound, but accept no
	// connections.
	Rehearsal bool
	// Built, if set, receives the result of each worker. Calls may be concurrent.
	Built func(worker string, pid int, took time.Duration, err error)
	// BeforeAccept, if set, is called after the first workers have switched to the configuration and before they accept
	// connections. BeforeAccept is not called for adopted workers, which are already accepting.
	BeforeAccept func()
	// FullState is optional, and is used only when new workers replace adopted ones. It is called after Persist. The
	// new workers then get its result instead of Update.State.
	FullState func() state.State

	packed control.PackedConfig
	digest string // identifies the update in configsFile
}

// ErrClosed is returned by calls after Close or Shutdown.
var ErrClosed = errors.New("the workers are shutting down")

const (
	defaultReady = 15 * time.Second
	// firstReady takes the place of Options.ReadyTimeout for the first workers. No old workers could serve in their
	// place, so giving up early would only repeat the start on a host that is already slow.
	firstReady = time.Minute
)

// Supervisor runs the workers of this node.
type Supervisor struct {
	options Options
	lock    *os.File
	stderr  *os.File
	ctx     context.Context // ends with Close and Shutdown
	cancel  context.CancelFunc
	work    sync.WaitGroup

	changing    chan struct{}          // semaphore held during a change of workers, sockets or configuration
	held        atomic.Bool            // see Hold
	launching   atomic.Pointer[Launch] // overrides Options.Launch if set
	nextBuffers atomic.Bool            // the update that is being applied has a pool that buffers
	reassign    chan struct{}          // signals runAssign that slots may need reassigning
	// assignRequests is for callers that must wait until the slots are reassigned. The caller sends a channel, and
	// runAssign closes that channel when it has finished.
	assignRequests chan chan struct{}
	changed        chan struct{}
	requested      chan struct{}      // see CertificateRequested
	inspections    chan chan struct{} // like assignRequests, for runFolders
	outdated       chan struct{}      // see Outdated
	banReports     chan stats.BanReport
	refusals       chan []terms.BackendID
	events         chan terms.Event

	datagrams []*datagramBind // owned by runAssign, once the adoption is complete
	host      hostCache       // used by runAssign

	saving sync.Mutex // held while the counters file or a drain record is written

	mu           sync.Mutex // guards the fields below, and the workers' fields
	closed       bool
	groups       []*listen.Group
	slots        int // the number of sockets in each group
	heartbeatFD  int // descriptor of the heartbeat array, or 0
	update       *Update
	adopted      *Update
	current      *workerSet
	draining     []*worker // workers that are draining or about to drain
	state        versionedState
	counters     nodeCounters
	notes        map[string]string
	access       *os.File // nil without an access log
	accessName   string
	accessErr    error          // error from opening accessName; if set, the log goes to /dev/null
	cache        *os.File       // shared cache memory for new workers; nil until created
	limits       *os.File       // shared rate limit memory for new workers; nil until created
	nextFolders  folders.Policy // for the update that is being applied
	folderReport folderReport   // see runFolders
	lastSet      int
	dropped      uint64 // events dropped because the queue was full
	user         string
	locality     bool                    // the workers.locality setting
	certificates fairshare.Queue[string] // see CertificateRequests
}

// Open locks the run directory, and adopts the workers that an earlier supervisor
// left in it.
func Open(ctx context.Context, o Options) (*Supervisor, error) {
	sv, err := newSupervisor(o)
	if err != nil {
		return nil, err
	}
	sv.changing <- struct{}{} // delays restarts of workers until the adoption is complete
	err = sv.adopt(ctx)
	sv.endChange()
	if err != nil {
		sv.releaseAll()
		return nil, err
	}
	sv.runAll()
	return sv, nil
}

// newSupervisor locks the run directory.
func newSupervisor(o Options) (*Supervisor, error) {
	if o.Stderr == nil {
		o.Stderr = os.Stderr
	}
	if o.Stdout == nil {
		o.Stdout = os.Stdout
	}
	if o.ReadyTimeout == 0 {
		o.ReadyTimeout = defaultReady
	}
	if o.Host == nil {
		o.Host = listen.ReadHost
	}
	lock, err := Lock(o.RunDir)
	if err != nil {
		return nil, err
	}
	raiseFiles()
	if len(o.Tickets) == 0 {
		secret, err := ownSecret(o.RunDir)
		if err != nil {
			lock.Close()
			return nil, err
		}
		o.Tickets = [][]byte{secret}
	}
	sv := &Supervisor{
		options: o, lock: lock, stderr: o.Stderr,
		changing: make(chan struct{}, 1), reassign: make(chan struct{}, 1), assignRequests: make(chan chan struct{}),
		changed: make(chan struct{}, 1), requested: make(chan struct{}, 1), events: make(chan terms.Event, 256),
		refusals:   make(chan []terms.BackendID, 64),
		banReports: make(chan stats.BanReport, 64), inspections: make(chan chan struct{}), outdated: make(chan struct{}, 1),
		notes: map[string]string{}, state: versionedState{progress: make(chan struct{})},
	}
	sv.ctx, sv.cancel = context.WithCancel(context.Background())
	return sv, nil
}

// runAll starts the goroutines of the supervisor.
func (sv *Supervisor) runAll() {
	sv.run(sv.runAssign)
	sv.run(sv.runFolders)
	if !sv.isOneProcess() { // these watch over what confined workers can read
		sv.run(sv.runRepair)
		sv.run(sv.runResolver)
	}
	sv.run(sv.runSave)
	sv.run(sv.runTickets)
	wake(sv.reassign)
}

// run starts a goroutine that ends with sv.ctx, and for which Close waits. The caller must
// not hold mu.
func (sv *Supervisor) run(what func()) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.ctx.Err() == nil {
		sv.work.Go(what)
	}
}

// wake signals c without blocking. The receiver rechecks everything, so one pending signal is enough.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// beginChange waits until no other change is in progress.
func (sv *Supervisor) beginChange(ctx context.Context) error {
	select {
	case sv.changing <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("another change is in progress: %w", ctx.Err())
	case <-sv.ctx.Done():
		return ErrClosed
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.closed {
		<-sv.changing
		return ErrClosed
	}
	return nil
}

func (sv *Supervisor) endChange() { <-sv.changing }

// Adopted returns the adopted workers' configuration, or nil if no workers were adopted or run_dir has no record of
// their configuration. The result's Config is nil if this binary cannot parse the configuration.
func (sv *Supervisor) Adopted() *Update {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return sv.adopted
}

// Workers returns the worker processes. The current set comes first, in position order, followed by the draining
// workers.
func (sv *Supervisor) Workers() []api.Worker {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	var out []api.Worker
	if sv.current != nil {
		for i, s := range sv.current.positions {
			info := api.Worker{Name: workerName(sv.current, i), State: "down", Detail: s.detail}
			switch {
			case s.worker != nil:
				info = s.worker.info()
			case sv.isDraining(sv.current, i):
				continue // listed below with the draining workers
			case !s.drained.IsZero():
				info.State, info.Detail = "drained", "since "+s.drained.UTC().Format(time.RFC3339)
			}
			info.Restarts = s.restarts
			out = append(out, info)
		}
	}
	for _, w := range sv.draining {
		out = append(out, w.info())
	}
	return out
}

// isDraining reports whether the worker of a drained position still runs; the caller holds
// mu.
func (sv *Supervisor) isDraining(set *workerSet, index int) bool {
	return !set.positions[index].drained.IsZero() &&
		slices.ContainsFunc(sv.draining, func(w *worker) bool { return w.set.number == set.number && w.index == index })
}

// Sockets returns the bound addresses with the listening socket of each slot. The
// descriptors belong to the Supervisor, which closes them when it removes a listener or a
// slot, and in Shutdown and Close.
func (sv *Supervisor) Sockets() []steering.SteeredBind {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	var out []steering.SteeredBind
	unattended := sv.current != nil && len(servingThreads(sv.current.threads, sv.current.readiness())) == 0
	for _, g := range sv.groups {
		live := g.Live
		if live == nil {
			live = slices.Repeat([]bool{true}, len(g.FDs))
		}
		out = append(out, steering.SteeredBind{Bind: g.Actual, Sockets: slices.Clone(g.FDs), Live: slices.Clone(live),
			Unattended: unattended, Congestion: g.Congestion,
			ByQueue: g.ByQueue})
	}
	return out
}

// Notes returns lines for the status, about workers that run in an unexpected way.
func (sv *Supervisor) Notes() []string {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	out := slices.Clone(sv.folderReport.notes)
	for _, line := range sv.notes {
		out = append(out, line)
	}
	if line := sv.spoolNote(); line != "" {
		out = append(out, line)
	}
	slices.Sort(out)
	return out
}

// note sets the status line for a subject. An empty line removes the subject's note.
func (sv *Supervisor) note(about, line string) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if line == "" {
		delete(sv.notes, about)
		return
	}
	if sv.notes[about] != line {
		sv.notes[about] = line
		sv.options.Log.Info(line)
	}
}

// Changed returns a channel that receives a value when the listening sockets or the workers change. Several changes may
// produce only one value.
func (sv *Supervisor) Changed() <-chan struct{} { return sv.changed }

// Events returns events about workers: worker.start, worker.adopt, worker.exit,
// worker.stuck, worker.recover, worker.drain-overdue, worker.empty, slots.change,
// workers.evict, workers.upgrade, workers.upgrade-failed. A full queue drops events.
func (sv *Supervisor) Events() <-chan terms.Event { return sv.events }

// BanReports delivers the workers' reports for the rules in protect.ban. Reports are dropped if the reader is slow.
func (sv *Supervisor) BanReports() <-chan stats.BanReport { return sv.banReports }

func (sv *Supervisor) event(kind string, w *worker, detail string) {
	subject := "workers"
	if w != nil {
		subject = fmt.Sprintf("worker %s (pid %d)", w.name(), w.pid)
	}
	sv.sendEvent(eventOf(kind, subject, detail))
}

func eventOf(kind, subject, detail string) terms.Event {
	return terms.Event{Time: time.Now(), Kind: kind, Subject: subject, Detail: detail}
}

func (sv *Supervisor) sendEvent(e terms.Event) {
	select {
	case sv.events <- e:
	default:
		// The queue is full, so drop the event. The Changed channel still tells readers to fetch the current state.
		sv.mu.Lock()
		sv.dropped++
		sv.mu.Unlock()
	}
}

func (sv *Supervisor) userName() string {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	return sv.user
}

func (sv *Supervisor) drainTimeout() time.Duration { return sv.drainSettings().Timeout }

// drainSettings returns the running configuration's drain settings. If the configuration is unknown, the result is a
// 30-second timeout without lingering.
func (sv *Supervisor) drainSettings() config.DrainSettings {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.update != nil && sv.update.Config != nil {
		return sv.update.Config.Drain
	}
	return config.DrainSettings{Timeout: 30 * time.Second}
}

// threads returns the number of threads per worker. For "auto" (0) it divides the CPUs among the processes.
func threads(configured, processes int) int {
	if configured > 0 {
		return configured
	}
	return max(1, min(cpuquota.CPUs(), steering.MaxSlots)/processes)
}

// Slots returns the number of listening sockets per address under these settings.
func Slots(w config.WorkerSettings) int {
	processes := max(1, w.Processes)
	return processes * threads(w.Threads, processes)
}

// dropGroup removes a group from the list; the caller holds mu.
func (sv *Supervisor) dropGroup(g *listen.Group) {
	sv.groups = slices.DeleteFunc(sv.groups, func(have *listen.Group) bool { return have == g })
}

// group returns the group of an address; the caller holds mu.
func (sv *Supervisor) group(name netip.AddrPort) *listen.Group {
	for _, g := range sv.groups {
		if g.Name == name {
			return g
		}
	}
	return nil
}

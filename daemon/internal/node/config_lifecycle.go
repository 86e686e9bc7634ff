package node

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/collector"
	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// Lifecycle owns the running configuration, and takes a new one from its text to the workers. Each command supplies only the
// next text, in the form of an edit. All edits then go through the same steps, which are in config_change.go:
//
//	build     parses the text, and reads the files that it names
//	preview   compares the result with the running configuration, and rejects harmful changes (config_policy.go)
//	switchTo  has the workers build it, saves it, and hands it to the node
//
// A Lifecycle knows nothing about packets, sockets or health checks, and reaches the rest of the node only through the
// host interface. The exported methods may be called concurrently.
type Lifecycle struct {
	host    host
	origin  Origin
	state   *State
	booted  *config.Config // the configuration with which this process started
	dataDir datadir.Dir
	log     *slog.Logger
	now     func() time.Time

	// These fields are copied from Options. All of them except workers may be nil; Options says when.
	workers   workerFacts
	finder    Discovery
	issuer    Certificates
	calls     Calls
	cluster   Cluster
	store     sharedconfig.Store
	collector *collector.Tuner

	running atomic.Pointer[running] // stored only by the node's loop
	replica *sharedconfig.Replica   // nil on a standalone node
	// changes allows only one change to the configuration or the workers at a time.
	changes     semaphore
	edits       semaphore // held after `changes` by those changes that can remove a backend; see applyShift
	group       sync.WaitGroup
	dryRuns     dryRuns
	fileReloads fileReloads
	following   following
	unsaved     atomic.Pointer[datadir.Record] // the running generation, while data_dir lacks it

	unsavedRegistered atomic.Pointer[error] // why data_dir lacks the running list of registered backends, or nil

	filesChanged chan struct{}       // wakes runSaveFiles
	savedFiles   map[string]api.File // the files saved in data_dir; after boot, owned by runSaveFiles

	// These fields are guarded by the changes semaphore.
	keptFound map[string][]config.Backend // the discovered backends saved in data_dir
	// These caches encode the discovered backends. The workers get them grouped by pool, and data_dir stores them
	// grouped by source.
	foundByPool, foundBySource discovered.Cache

	// Only the node's loop uses these fields.
	reload                Reload
	reversion             reversion
	discovery             discoveryState
	diskCopies            diskCopies // may also be read while holding the `changes` semaphore
	badFiles              []string   // says which files are not in force, and why
	saveErr               error      // why the running generation could not be saved
	certificatesCheckedAt time.Time
}

// host is what a Lifecycle needs from its node.
type host interface {
	Snapshot() *Snapshot
	AwaitServing(context.Context) error
	Wake()
	event(terms.Event)
	doUnlessStopped(func())
	unwritten(error)
	overrideUpcoming(context.Context, running) (done func())
	// overridesAfter returns the overrides that would apply to the addresses of a configuration, once it runs.
	overridesAfter(running) map[terms.BackendID]state.Admin
	withSafetyCheck(ctx context.Context, limit time.Duration, isDryRun bool, command func(*safetyCheck) error) error
	endDrain(ctx context.Context, id terms.BackendID, by string) error

	// updateWorkers adds the drains and the health of backends to an update, and sends the update to the workers.
	updateWorkers(context.Context, Update) error
	// holdSteering stops the loop from updating the datapath's steering until release is called. release may be called
	// more than once.
	holdSteering() (release func())
	// follow makes the node act on a new running configuration. Only the loop may call it.
	follow(r running)
}

// workerFacts is the part of Supervisor that a Lifecycle reads.
type workerFacts interface {
	Adopted() map[string][]byte
	Unapplied(*config.Config) []string
}

func newLifecycle(h host, o Options) *Lifecycle {
	lc := &Lifecycle{
		host: h, origin: o.State.origin, state: o.State, booted: o.State.config, dataDir: o.State.dir,
		log: o.Log, now: o.Now, changes: newSemaphore(), edits: newSemaphore(), collector: o.Collector,
		workers: o.Supervisor, finder: o.Discovery, issuer: o.Certificates, calls: o.Calls, cluster: o.Cluster, store: o.Store,
		filesChanged: make(chan struct{}, 1),
	}
	lc.running.Store(&running{
		source: o.State.source, summary: o.State.source.summarize(), generation: o.State.current.Generation,
		listed: lc.booted, config: lc.booted, trial: o.State.trial, registered: o.State.registered,
	})
	lc.loadFollowed()
	if lc.store != nil {
		lc.openReplica(o.Cluster.FileSecrets)
	}
	if lc.finder != nil {
		lc.keptFound = o.State.found
		lc.finder.Recall(lc.keptFound)
	}
	return lc
}

// current returns the configuration that the workers serve.
func (lc *Lifecycle) current() running { return *lc.running.Load() }

// use makes r the running configuration. Only the node's loop may call it.
func (lc *Lifecycle) use(r running) {
	if before := lc.running.Swap(&r); before.shared != r.shared || before.trial != nil {
		select {
		case lc.following.switched <- struct{}{}:
		default: // a signal is pending
		}
	}
	lc.host.follow(r)
}

// start launches goroutines that watch the files and the store, and run other nodes' dry runs, until ctx ends.
// Lifecycle.wait blocks until they have exited.
func (lc *Lifecycle) start(ctx context.Context) {
	lc.group.Go(func() { lc.runFiles(ctx) })
	if lc.origin.Compiled == nil {
		lc.group.Go(func() { lc.runEdits(ctx) })
		lc.group.Go(func() { lc.runFollowedFiles(ctx) })
	}
	lc.group.Go(func() { lc.runSaveFiles(ctx) })
	if lc.replica != nil {
		lc.group.Go(func() { lc.replica.Run(ctx) })
	}
	if lc.calls != nil {
		lc.group.Go(func() { lc.runRehearsals(ctx) })
	}
}

func (lc *Lifecycle) wait() { lc.group.Wait() }

// tick starts the changes that are due, and reports whether the status needs an update. Called by the node's loop.
func (lc *Lifecycle) tick() bool {
	lc.tickDiscovery()
	lc.tickTrial()
	return lc.tickCertificates()
}

// report adds the configuration's problems and notes to a new snapshot. Called by the node's loop.
func (lc *Lifecycle) report(s *Snapshot) {
	add := func(subject api.Subject, text, do string) {
		s.Problems = append(s.Problems, api.Problem{Subject: subject, Text: text, Do: do})
	}
	s.Reload = lc.reload
	s.Problems = append(s.Problems, lc.reloadProblems(s.running, s.Serving)...)
	s.Problems = append(s.Problems, s.running.refusalProblems()...)
	for _, line := range lc.badFiles {
		add("files", line, "fix the file; lbd reads it again when it changes")
	}
	for _, line := range lc.following.troubles {
		add("files", line, "fix the cause; lbd tries again by itself")
	}
	if names := s.running.blankGrants; len(names) > 0 {
		add("files", "an empty file admits nobody: "+someFiles(names), "fill the file, or "+emptyHint)
	}
	if lc.saveErr != nil {
		add(api.SubjectDataDir, "cannot store the running configuration: "+lc.saveErr.Error(), datadir.WriteHint)
	}
	if err := lc.unsavedRegistered.Load(); err != nil {
		add(api.SubjectDataDir, "cannot store the registered backends: "+(*err).Error(), datadir.WriteHint)
	}
	if err := lc.reversion.err; err != nil {
		add("config", fmt.Sprintf("generation %s was not confirmed, but lbd cannot revert it: %s",
			s.Generation, firstLine(api.Public(err))),
			"fix the cause, and lbd retries automatically; or run `lbctl config confirm`")
	}
	expired, expiring := expiryWarnings(s.running, lc.now())
	s.Problems = slices.Concat(s.Problems, expired, uncertifiedProblems(s.running), sourceProblems(s.Sources, lc.discovery))
	s.Problems = append(s.Problems, lc.poolsProblems()...)
	lc.diskCopies.addTo(s)
	s.Notes = slices.Concat(s.Notes, expiring, sharedFileNotes(s), unusedNotes(s))
}

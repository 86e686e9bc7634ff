// Package worker serves clients in a separate process, so that a crash or an exploit in the proxy does not bring down
// the node. A worker runs the proxy, and executes the requests of a supervisor (requests.go).
//
// A worker parses all traffic, so it has no privileges and binds no listening socket. It also restricts its own file
// access and system calls before reading a byte (confine.go). The only packages shared with the supervisor are control
// and privilege. Start at Program.Main.
package worker

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/journal"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// Server is the proxy that a worker process runs. The methods are implemented and documented by proxy.Proxy.
type Server interface {
	// Prepare builds a configuration, and returns a function that switches to that configuration.
	Prepare(generation uint64, c *config.Config, files map[string][]byte) (commit func(), err error)
	SetState(state.State)
	SetTicketKeys([][32]byte) error
	Accept(thread int, listener string, fd int) error
	AcceptDatagrams(thread int, listener string, fd int, ids proxy.ConnectionIDs) error
	StopAccept(listener string, fd int)
	Run(context.Context) error
	Drain(deadline, end time.Time)
	Done() <-chan struct{}
	Finish(drainBegan time.Time, timeout time.Duration)
	Flush()                      // called once, after the drain
	LastIterations() []time.Time // when each event loop last ran
	Stats() stats.Stats
	Loads(stats.Scope) stats.Stats         // a part of Stats
	FailedRequests() []stats.FailedRequest // the last failed requests
	Connections(context.Context, stats.ConnectionQuery) (stats.Connections, error)
	Clients() stats.Clients
	BanReport() stats.BanReport
	CertificateRequests() []stats.CertificateRequest
	Served(id terms.BackendID, within time.Duration) bool
	PurgeCache(context.Context, api.CachePurge) error
	PurgesRecorded() bool // whether the cache's disks have recorded the purges
	ExplainCache(context.Context, api.CacheQuery) (api.CacheExplanation, error)
	Withheld(context.Context, api.CacheQuery) ([]string, error)
}

// Start holds what a new worker process is given before it has a configuration.
type Start struct {
	Name    string // "set.index"
	Threads int
	Access  *os.File          // nil without an access log
	Flight  []byte            // memory of the flight recorder, which outlives the process
	Cache   *os.File          // cache memory shared by all workers, or nil
	Disks   []proxy.CacheDisk // the disks that extend Cache
	Limits  *os.File          // rate limit memory shared by all workers, or nil
	Spool   *os.File          // the file for buffered bodies, or nil
	Secrets []string          // see folders.Grant
	Log     *slog.Logger
	// KeepProcessors is set if the worker has its own process, with a GOMAXPROCS of proxy.Processors(Threads).
	KeepProcessors bool
}

// Program configures a worker process. Its Main is the command "lbd worker".
type Program struct {
	Version string
	Parse   func(file string, document []byte, previous *config.Config) (*config.Config, error)
	New     func(Start) (Server, error)
	Grants  Grants
	// OneStack leaves the output of a crash to GOTRACEBACK. Otherwise it has the stacks of all goroutines.
	OneStack bool
}

// Timeouts of a worker process.
const (
	// A worker that is not serving yet exits if no supervisor connects within orphanTimeout.
	orphanTimeout = 30 * time.Second
	exitGrace     = 2 * time.Second  // extra time to exit after the drain deadline
	byeTimeout    = 10 * time.Second // wait for the next supervisor, to send it the final counters
	flushTimeout  = time.Second      // wait for the last log lines and spans to be written
)

// arguments holds the worker's command-line arguments, and the descriptors that it keeps for supervisors.
type arguments struct {
	set, index, processes, threads, owner int
	user                                  privilege.User
	access                                bool
	crash                                 int      // descriptor of the start log, where crash output goes
	flight                                int      // descriptor of the flight recorder
	cache                                 int      // descriptor of the cache's memory
	disks                                 string   // the cache disks' timeouts, as in control.DisksVariable
	limits                                int      // descriptor of the memory for limits
	folders                               []string // directories from which the worker may serve files
	secrets                               []string // see folders.Grant
	unconfined                            string   // the error from confine, if any
}

// keeps reports whether fd is one of the descriptors that supervisors may request.
func (i arguments) keeps(fd int) bool {
	isDisk := fd >= control.FDDisks && fd < control.FDDisks+len(strings.Fields(i.disks))
	return isDisk || fd > 0 && slices.Contains([]int{control.FDBinary, i.crash, i.flight, i.cache, i.limits}, fd)
}

func (i arguments) name() string { return fmt.Sprintf("%d.%d", i.set, i.index) }

// process is a running worker process.
type process struct {
	program Program
	args    arguments
	server  Server
	log     *slog.Logger
	level   *slog.LevelVar // the log level, set from the configuration
	started time.Time
	exit    chan int      // receives exit codes; the first one wins
	ended   chan struct{} // closed when the server's Run has returned

	inProcess *control.InProcess // nil unless the worker shares the supervisor's process
	resolver  *savedResolver     // nil if it does

	preparing sync.Mutex // one configuration is built at a time
	profiling sync.Mutex // one profile is recorded at a time
	executing sync.Mutex // held while a request runs, and while a new supervisor takes over

	state state.State // the last state from a supervisor; guarded by executing

	reporter  control.Reporter
	heartbeat atomic.Pointer[heartbeat] // where to record that the event loops run

	mu            sync.Mutex    // guards the fields below
	supervisor    *control.Conn // nil while none is connected
	detaching     bool          // the supervisor has announced that it will disconnect
	orphaned      bool          // the supervisor has gone, and no new supervisor has connected yet
	active        bool          // a supervisor has assigned slots to the worker
	draining      bool          // the worker drains
	sender        *connSender   // hands live connections to a new worker; nil unless a handover is in progress
	drain         time.Duration
	drainDeadline time.Time     // the drain deadline
	overdue       *time.Timer   // fires exitGrace after drainDeadline
	unattended    chan struct{} // closed when the next supervisor adopts the worker; nil while a supervisor is attached
	terminated    bool          // the worker has received SIGTERM
	sockets       socketSet
	assigned      []control.SlotThread
	datagrams     map[netip.AddrPort]datagramGroup // keyed by configured address
	serving       *control.PackedConfig
	config        *config.Config    // the running configuration, parsed
	files         map[string][]byte // its files
	built         *built
}

// built is a configuration that has been prepared but not yet committed.
type built struct {
	document control.PackedConfig
	config   *config.Config
	files    map[string][]byte
	commit   func()
}

// Main runs a worker process, and returns its exit code. It takes the command-line arguments after "worker".
func (pr Program) Main(args []string) int {
	id, err := parseArguments(args)
	if err != nil {
		fmt.Fprintln(os.Stderr, "lbd worker is started by lbd run:", err)
		return 2
	}
	// Discard these signals. signal.Ignore is not used, because programs that the worker starts would then ignore the
	// signals too.
	signal.Notify(make(chan os.Signal, 1), unix.SIGINT, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2, unix.SIGPIPE)
	term := make(chan os.Signal, 2)
	signal.Notify(term, unix.SIGTERM)
	unix.CloseOnExec(control.FDBinary)
	nameThreads()
	if err := privilege.Drop(id.user); err != nil {
		fmt.Fprintln(os.Stderr, "lbd worker:", err)
		return 1
	}
	if err := pr.Grants.Check(); err != nil {
		fmt.Fprintln(os.Stderr, "lbd worker:", err)
		return 1
	}
	// Add the served folders only after Grants.Check, so that a missing folder does not stop the worker from starting.
	pr.Grants.Read = slices.Concat(pr.Grants.Read, id.folders)
	// The kernel or an old systemd unit file may not allow Landlock or seccomp. The worker runs anyway, and the status
	// shows the error.
	resolver := saveResolver(hostsFile, resolverFile)
	if err := confine(pr.Grants, resolver); err != nil {
		id.unconfined = err.Error()
	}
	id.crash = openCrashLog()
	if !pr.OneStack {
		debug.SetTraceback("all") // this level writes no core file
	}
	// Locking the loops to their threads saved nothing, and nearly doubled the p99 latency.
	runtime.GOMAXPROCS(proxy.Processors(id.threads))
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(garbagePercent(0, 0))
	}

	p, err := pr.newProcess(id)
	if err != nil {
		fmt.Fprintln(os.Stderr, "lbd worker:", err)
		return 1
	}
	p.resolver = resolver
	socket, err := controlListener()
	if err != nil {
		fmt.Fprintln(os.Stderr, "lbd worker:", err)
		return 1
	}
	return p.run(socket, term)
}

// nameThreads sets the name that ps, top and perf show. The binary was executed through descriptor 4, so the kernel has
// named the threads "4". Later threads inherit the name.
func nameThreads() {
	all, _ := filepath.Glob("/proc/self/task/*/comm")
	for _, file := range all {
		_ = os.WriteFile(file, []byte("lbd-worker"), 0) // the name is only a convenience
	}
}

func parseArguments(args []string) (arguments, error) {
	var id arguments
	set := flag.NewFlagSet("worker", flag.ContinueOnError)
	privilege.UserFlag(set, &id.user)
	set.IntVar(&id.set, "set", 0, "")
	set.IntVar(&id.index, "index", 0, "")
	set.IntVar(&id.processes, "processes", 1, "")
	set.IntVar(&id.threads, "threads", 1, "")
	set.IntVar(&id.owner, "owner", 0, "")
	set.BoolVar(&id.access, "access", false, "")
	set.Func("folder", "", func(dir string) error {
		id.folders = append(id.folders, dir)
		return nil
	})
	set.Func("secret", "", func(path string) error {
		id.secrets = append(id.secrets, path)
		return nil
	})
	if err := set.Parse(args); err != nil {
		return id, err
	}
	if id.set < 1 || id.threads < 1 {
		return id, fmt.Errorf("set %d, threads %d", id.set, id.threads)
	}
	return id, nil
}

// newIdle returns a process without a server.
func (pr Program) newIdle(id arguments, stderr *os.File) *process {
	level := new(slog.LevelVar)
	log := journal.New(stderr, level).With("worker", id.name(), "pid", os.Getpid())
	return &process{
		program: pr, args: id, log: log, level: level, started: time.Now(), exit: make(chan int, 4),
		drain: 30 * time.Second, sockets: newSocketSet(),
	}
}

func (pr Program) newProcess(id arguments) (*process, error) {
	p := pr.newIdle(id, os.Stderr)
	start := Start{Name: id.name(), Threads: id.threads, Log: p.log, Secrets: id.secrets, KeepProcessors: true}
	start.Flight, p.args.flight = newFlightRecorder(id.threads)
	start.Cache = inheritedCache()
	if start.Cache != nil {
		p.args.cache = control.FDCache
		start.Disks, p.args.disks = inheritedDisks()
	}
	start.Limits, p.args.limits = inheritedFile(control.LimitsVariable, "limits")
	start.Spool, _ = inheritedFile(control.SpoolVariable, "buffer")
	if id.access {
		unix.CloseOnExec(control.FDAccess)
		start.Access = os.NewFile(control.FDAccess, "access log")
	}
	server, err := pr.New(start)
	if err != nil {
		return nil, err
	}
	p.server = server
	return p, nil
}

// run serves until the process has to exit.
func (p *process) run(socket *net.UnixListener, term <-chan os.Signal) int {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	p.ended = make(chan struct{})
	go func() {
		defer close(p.ended)
		if s, ok := p.server.(memoryUser); ok && p.inProcess == nil {
			go paceCollector(ctx, s)
		}
		if s, ok := p.server.(refusalSource); ok {
			go p.runRefusals(ctx, s)
		}
		if err := p.server.Run(ctx); err != nil {
			p.log.Error("the proxy ended", "err", err)
			p.quit(1)
		}
	}()
	go p.runControl(socket)
	unclaimed := time.NewTimer(orphanTimeout)
	defer unclaimed.Stop()
	for {
		select {
		case code := <-p.exit:
			return code
		case s := <-term:
			if s == unix.SIGKILL { // only a worker in the supervisor's process receives it
				return 1
			}
			p.terminate()
		case <-unclaimed.C:
			if p.isOrphan() {
				p.log.Error("exiting: no supervisor connected")
				return 1
			}
			unclaimed.Reset(orphanTimeout)
		}
	}
}

func (p *process) quit(code int) {
	select {
	case p.exit <- code:
	default:
	}
}

// isOrphan reports whether the worker is not serving yet and has no supervisor.
func (p *process) isOrphan() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.active && p.supervisor == nil
}

func (p *process) drainTimeout() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.drain
}

// flush lets the server write its buffered output. A blocked disk or collector does not prevent the exit.
func (p *process) flush() {
	flushed := make(chan struct{})
	go func() {
		defer close(flushed)
		p.server.Flush()
	}()
	select {
	case <-flushed:
	case <-time.After(flushTimeout):
	}
}

// runControl accepts control connections of supervisors.
func (p *process) runControl(l *net.UnixListener) {
	waiting := make(chan struct{}, 4) // limits the connections that have not sent a hello yet
	for {
		u, err := l.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			p.log.Error("accept on the control socket", "err", err)
			time.Sleep(100 * time.Millisecond) // probably out of descriptors
			continue
		}
		cred, err := control.PeerProcess(u)
		if err != nil || (int(cred.Uid) != p.args.owner && cred.Uid != 0 && int(cred.Uid) != os.Geteuid()) {
			p.log.Warn("rejected a control connection", "err", err)
			u.Close()
			continue
		}
		select {
		case waiting <- struct{}{}:
			go p.serve(control.NewConn(u), func() { <-waiting })
		default:
			u.Close()
		}
	}
}

// serve executes one supervisor's requests until that supervisor disconnects.
func (p *process) serve(c *control.Conn, greeted func()) {
	err := p.handshake(c)
	greeted()
	for err == nil {
		var m control.Message
		if m, err = c.Receive(); err == nil {
			p.handle(c, m)
			err = c.Failure()
		}
	}
	p.dropRechecks(c)
	p.supervisorLost(c)
	c.Close()
}

// handshake waits for hello. The newest supervisor replaces the previous one.
func (p *process) handshake(c *control.Conn) error {
	if err := c.Unix.SetReadDeadline(time.Now().Add(control.HelloTimeout)); err != nil {
		return err
	}
	m, err := c.Receive()
	if err != nil {
		return err
	}
	var request control.HelloRequest
	if m.Op != control.OpHello || json.Unmarshal(m.Body, &request) != nil {
		return fmt.Errorf("%q instead of hello", m.Op)
	}
	if err := c.Unix.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	p.executing.Lock()
	p.mu.Lock()
	old := p.supervisor
	p.supervisor, p.detaching = c, false
	reply := p.hello()
	p.mu.Unlock()
	p.executing.Unlock()
	if old != nil {
		old.Close()
	}
	if control.Supports(request.Protocol) {
		reply.Protocol = request.Protocol
	}
	return c.Send(control.Message{ID: m.ID}, reply, nil)
}

func (p *process) hello() control.HelloReply {
	h := control.HelloReply{
		Protocol: control.Protocol, Version: p.program.Version, Set: p.args.set, Index: p.args.index,
		Processes: p.args.processes, Threads: p.args.threads, PID: os.Getpid(), Started: p.started.UnixMilli(),
		Active: p.active, Draining: p.draining, Drain: p.drain.Milliseconds(), Held: len(p.sockets.stored), Access: p.args.access,
		Crash: p.args.crash, Flight: p.args.flight, Cache: p.args.cache, Disks: p.args.disks, Limits: p.args.limits,
		Unconfined: p.args.unconfined,
	}
	for _, g := range p.datagrams {
		h.Datagrams = append(h.Datagrams, g.DatagramSockets)
	}
	if p.serving != nil {
		h.Generation, h.ConfigSize = p.serving.Generation, p.serving.Size()
	}
	return h
}

// expectDetach records that the supervisor is about to disconnect on purpose.
func (p *process) expectDetach() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.detaching = true
	p.markUnattended()
}

// supervisorLost is called when a control connection closes. If the worker is serving, it starts to accept on all
// slots, because it may be the only worker left. If it is not serving yet, it exits. Otherwise it would occupy the
// listening addresses without serving them.
func (p *process) supervisorLost(c *control.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.supervisor != c {
		return
	}
	p.supervisor = nil
	p.orphaned = true
	p.markUnattended()
	switch {
	case p.draining:
	case p.active && p.detaching:
		p.log.Info("the supervisor has detached; still serving")
	case p.active:
		p.log.Warn("lost the supervisor; still serving")
	default:
		p.log.Warn("exiting: lost the supervisor before a configuration was applied")
		p.quit(1)
	}
	if err := p.updateAccepting(); err != nil {
		p.log.Error("cannot accept connections on all listeners", "err", err)
	}
}

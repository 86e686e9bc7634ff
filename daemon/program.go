package daemon

import (
	"context"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
)

// Program is what a Go program adds to the daemon. The configuration comes either from Config, or from a YAML file that
// can refer to the entries of Filters and Checks by name.
//
// # Processes
//
// The executable runs as several processes. Each starts at the beginning of main, with the same flags, environment and
// working directory. So main should only build the Program, and do so in the same way each time. Open connections in
// Start instead. If main builds routes from a file or a database, run lbctl upgrade after each change to that data. If
// the worker crashes before that, the program upgrades itself.
//
//   - The supervisor is the process that you start. It keeps its privileges, owns the listening sockets, and runs
//     health checks and Pools.
//   - The worker runs Start, Run, Stop, filters, handlers and certificate callbacks, which share their variables. A
//     crash or an upgrade replaces it. If root starts the program, the worker runs as workers.user. It can use the
//     network, but it can open only the files listed in Read, Write and Exec, and public ones such as the system's CAs
//     and time zones. Its standard output goes to the log.
//   - An upgrade starts two short-lived helpers, which run none of the program's functions.
//
// With LBD_ONE_PROCESS=1 in the environment, the worker is a goroutine of the supervisor instead, so that a debugger and
// the race detector see it. It is then not confined, keeps its cache only in memory, and cannot be upgraded.
//
// # Metrics
//
// Counters, gauges and histograms that a worker registers in Prometheus's default registry, for example with package
// promauto, appear on /metrics at admin.http. Counters and histograms are summed over all workers, and continue after
// an upgrade. Gauges and the quantiles of summaries get a pid label. A worker can report up to 5 000 series, and its
// collectors must finish within 250 ms. Names that begin with lbd_, go_ or process_ are left out.
type Program struct {
	// Version appears in lbctl status. The default is the main module's version, or else the build's VCS revision.
	Version string

	// Config is the whole configuration. If Config is set, the program reads no configuration file, and runs without a
	// subcommand. To change the configuration without failing a request, rebuild the program and run lbctl upgrade. The
	// lbctl commands that edit the configuration fail, and a reload only rereads certificates and other referenced
	// files.
	//
	// The default directories have the name of the main package in them, as in /run/lbd.edge, so that several programs
	// can run on one host. If the program runs in a terminal, SIGHUP ends it instead of reloading.
	Config *config.Config

	// Pools adds, changes and removes pools while the program runs, and needs a Config. It calls set with all of its
	// pools at once, and again after each change. They are like those in Config.Pools, with health checks, drains and
	// lbctl, and replace any with the same name. A Request phase selects one with Session.PoolNamed, and its route
	// needs no pool. A pool that a route names must also be in Config.Pools, where it may be empty.
	//
	// When set returns nil, all later requests use the new pools, and those in progress finish at their backends. After
	// an error, which names the field, nothing has changed. Any goroutine may call set, which does not retain the map.
	// A change costs as much as a reload.
	//
	// Pools runs in the supervisor, and does not see the worker's variables. Its context ends when an upgrade or the
	// program's end begins, and it then has 2 s to return. So it never runs twice at a time, even in an upgrade.
	//
	// A start or an upgrade fails unless Pools calls set within 10 s. After a later error or panic, its context ends,
	// the last pools stay in use, and lbctl status shows the error. Pools is then called again, after a pause that
	// grows from 1 s to 30 s.
	Pools func(ctx context.Context, set func(map[string]config.Pool) error) error

	// Filters lists, by name, the filters that a configuration file can use in addition to the stock filters.
	Filters map[string]l7.Builder
	// Checks are the health checks that a configuration file can name, as in check: { func: NAME }.
	Checks map[string]config.CheckFunc

	// Start runs once in each worker, before the filters' Start functions and before the worker gets traffic. If Start
	// returns an error or panics, the effect depends on why the worker was started. At the program's start, the program
	// exits with that message. In an upgrade, lbctl upgrade fails and the old worker keeps serving. After a worker's
	// crash, the supervisor logs the error and starts another worker.
	//
	// All Start functions share a time limit of 30 s. The context ends only if that limit is exceeded or a Start
	// function fails, so a long-lived client or goroutine may keep using the context.
	//
	// In an upgrade, the old worker still serves while Start runs. So Start must not wait for a port or a lock that the
	// old worker holds.
	Start func(context.Context) error
	// Run does background work in each worker, after Start. Requests do not wait for it. The context ends when the
	// worker begins to drain, in an upgrade or at the program's end. That is the time to close your own listeners, and
	// to tell long-lived clients to reconnect. Run then has drain.timeout to return. Work that requests depend on, such
	// as refreshing a list, belongs in l7.Filter.Run, which continues during the drain.
	//
	// After an error or a panic, Run is called again after 1 s, and the delay doubles each time up to 1 min.
	Run func(context.Context) error
	// Stop runs once in each worker, after the last request, its Log phases and all Run functions. Use it to save counts
	// and to close files. It gets a drain.timeout of its own, after which the context ends and the worker exits. An error
	// is logged. Stop does not run in a worker that crashes, or whose start fails.
	Stop func(context.Context) error

	// Read lists the files and directory trees that workers may read. A worker does not start if a listed path is
	// missing, or if the worker's user may not read it. If a file is replaced while the program runs, list the file's
	// directory instead.
	Read []string
	// Write is like Read, but workers may also create, change and remove files there.
	Write []string
	// Exec is like Read, but workers may also start the programs there with os/exec, and signal them. For a script,
	// list its interpreter as well. A child process runs as the worker's user, and can access the same files as the
	// worker, plus the system's libraries.
	//
	// Nothing stops the child when the worker exits, and during an upgrade two workers overlap. So check whether the
	// child is already running, or start it under a flock(2) lock on a file in Write. With Exec, workers lose most of
	// their system call filter: see SECURITY.md.
	Exec []string

	// Processes is the number of workers, from 1 to 64, if the configuration does not set workers.processes. The
	// default is one worker, whose threads use all CPUs. Several workers have the advantage that the others keep
	// serving while one restarts, but they share no variables.
	Processes int
	// ClearEnv starts workers in the directory / and with an empty environment, because the environment may hold
	// secrets that only the supervisor needs. Workers still get the Go runtime's variables, and those that begin with
	// LBD_WORKER_.
	ClearEnv bool
}

// Main runs the program, and then exits the process.
//
// A program with a Config owns its arguments, and may parse them in any way, for example with cobra. All of its processes
// get the same ones. To run another command of lbd, name it in the environment: LBD_COMMAND=validate ./edge.
//
// Without a Config, the command line accepts the subcommands of lbd, such as run and validate. Such a program can define
// its own flags: call flag.Parse before Main, and put the flags before the subcommand.
func Main(p Program) { runMain(p) }

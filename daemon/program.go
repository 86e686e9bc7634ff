package daemon

import (
	"context"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
)

// Program is what a Go program adds to the daemon. Its configuration is either Config, or a YAML file that can name the
// entries of Filters, Checks and Discover.
//
// # Processes
//
// The executable runs several times, each time from the beginning of main and with the same flags, environment and working
// directory. So main should only build the Program, and do so in the same way each time. Open connections in Start.
// If main builds routes from a file or a database, run lbctl upgrade after each change: until then, a worker that has
// crashed cannot be replaced.
//
//   - The supervisor is the process that you start. It keeps its privileges, owns the listening sockets, and runs health
//     checks and discovery.
//   - The worker runs Start, filters, handlers and certificate callbacks, which therefore share their variables. A crash or
//     an upgrade replaces it. If root starts the program, it runs as the user of workers.user. It can use the
//     network, but only the files of Read, Write and Exec, and public ones such as the system's CAs and time zones. Its
//     standard output goes to the log.
//   - An upgrade starts two short-lived helpers, which run none of the program's functions.
//
// # Metrics
//
// The counters, gauges and histograms that a worker has in Prometheus's default registry, as by package promauto, appear
// on /metrics of admin.http. Counters and histograms are sums of all workers, and continue after an upgrade. Gauges
// and the quantiles of summaries get the label pid. A worker can report 5 000 series, and its collectors have 250 ms.
// Names that begin with lbd_, go_ or process_ are left out.
type Program struct {
	// Version appears in lbctl status. The default is the revision of the build.
	Version string

	// Config is the whole configuration. The program then reads no configuration file, and runs without a subcommand. To
	// change it without a failed request, build the program again and run lbctl upgrade. The commands of lbctl that
	// edit a configuration fail, and a reload only reads certificates and other named files again.
	Config *config.Config

	// Filters are those that a configuration file can name, besides the stock filters.
	Filters map[string]l7.Builder
	// Checks are the health checks that a configuration file can name, as in check: { func: NAME }.
	Checks map[string]config.CheckFunc
	// Discover has the sources of backends that a configuration file can name, as in discover: { func: NAME }.
	Discover map[string]config.DiscoverFunc

	// Start runs once in each worker, before the Start of its filters and before it gets traffic. An error or a panic
	// ends a starting program with that message. In an upgrade it fails lbctl upgrade, and the old worker keeps serving. After a
	// crash, the supervisor logs it and starts another worker.
	//
	// All Start functions have 30 s together. The context ends only if that time passes or one of them fails, so a client or
	// a goroutine may keep it.
	Start func(context.Context) error

	// Read lists the files, and the directories with all below them, that workers may read. A worker does not start if one
	// is missing or its user lacks the permission. If a file is replaced while the program runs, name its directory.
	Read []string
	// Write is like Read, but workers may also create, change and remove files there.
	Write []string
	// Exec is like Read, but workers may also start the programs there with os/exec, and signal them. A script needs its
	// interpreter as well. Such a program has the worker's user and files, and the system's libraries. Nothing ends it when
	// the worker exits, and in an upgrade two workers overlap. So check whether it runs already, or
	// start it under a lock of flock(2) on a file in Write. With Exec, workers lose most of their filter of system calls: see SECURITY.md.
	Exec []string

	// Processes is the number of workers if the configuration has no workers.processes. The default is 1, whose threads
	// use all CPUs. With more, the others keep serving while one restarts, but each has its own variables.
	Processes int
	// ClearEnv starts workers in the directory / and without the environment, which may have secrets that only the supervisor
	// needs. They keep the variables of the Go runtime, and those that begin with LBD_WORKER_.
	ClearEnv bool
}

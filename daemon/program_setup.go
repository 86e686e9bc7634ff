package daemon

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/supervisor"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/render"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// Main derives these variables from the Program. Nothing reads them before setUp has written them.
var (
	thisProgram Program
	filters     map[string]stock.Builder
	ownFlags    []string // the arguments that the program parsed itself; they are passed on to each of its processes

	compiled *render.Document // Program.Config rendered as YAML; nil if a file holds the configuration
	// compiledFile is the file name that error messages show for Program.Config. Relative paths in the configuration
	// are resolved against its directory.
	compiledFile string
)

const compiledName = "Program.Config"

func setUp(p Program) error {
	if p.Processes < 0 || p.Processes > 64 {
		return fmt.Errorf("daemon.Program.Processes is %d; it must be between 1 and 64", p.Processes)
	}
	if p.Config != nil {
		if len(p.Filters)+len(p.Checks)+len(p.Discover) > 0 {
			return errors.New("a Program with Config has no configuration file that could refer to its Filters, " +
				"Checks or Discover; put the functions into Config")
		}
		if err := compile(p); err != nil {
			return err
		}
		p.Filters, p.Checks, p.Discover = compiled.Builders(), compiled.Checks, compiled.Discover
	}
	thisProgram, filters = p, filter.With(p.Filters)
	config.SetProgram(config.Program{
		Processes: cmp.Or(p.Processes, 1), Checks: slices.Collect(maps.Keys(p.Checks)), Discover: slices.Collect(maps.Keys(p.Discover)),
	})
	if flag.Parsed() {
		ownFlags = slices.Clone(os.Args[1 : len(os.Args)-flag.NArg()])
	}
	return nil
}

// compile renders Program.Config as YAML. To record which build produced the text, it includes the executable's device
// and inode numbers. These are reliable while the program runs: the file cannot be modified, and no other file can get
// its inode number.
func compile(p Program) (err error) {
	var exe unix.Stat_t
	if err := unix.Stat("/proc/self/exe", &exe); err != nil {
		return fmt.Errorf("find the executable in /proc: %w", err)
	}
	if compiledFile, err = filepath.Abs(compiledName); err != nil {
		return err
	}
	compiled, err = render.Config(p.Config, fmt.Sprintf("%x-%x", exe.Dev, exe.Ino))
	return err
}

// commandLine returns the arguments that are meant for the daemon.
func commandLine() []string {
	args := os.Args[1+len(ownFlags):]
	if len(args) == 0 && compiled != nil {
		return []string{"run"}
	}
	return args
}

// workerLaunch returns the settings for starting workers from this executable.
func workerLaunch() supervisor.Launch {
	l := supervisor.Launch{KeepEnv: !thisProgram.ClearEnv}
	if thisProgram.Start != nil || len(thisProgram.Filters) > 0 {
		l.StartTime = proxy.StartTimeout
	}
	return l
}

// originOf returns the source of this program's configuration, together with the functions that validate the
// configuration.
func originOf(file string) node.Origin {
	o := node.Origin{
		File: file, Filters: stock.Check(filters), CheckKeys: checkKeys,
		Probe: func(c *config.Config, files map[string][]byte) (config.Errors, error) {
			return proxy.Bypasses(c, files, filters)
		},
	}
	if compiled != nil {
		o.Compiled = compiled.Text
	}
	return o
}

// located rewrites errors in Program.Config to point at Go fields instead of lines of the rendered YAML.
func located(err error) error {
	if compiled == nil {
		return err
	}
	return compiled.Locate(err, compiledFile)
}

// parseAdopted parses the configuration that adopted workers are running. The text may come from the Program.Config of
// another build. Its filters then refer to Go functions in that build, so parseAdopted does not check them.
func parseAdopted(file string, text []byte) (*config.Config, error) {
	if compiled != nil && !compiled.Owns(text) {
		return config.Parse(text, config.Options{File: file})
	}
	return parse(file, text)
}

var errForeignConfig = errors.New("the worker's Program.Config has different filters from the supervisor's: " +
	"main must build the same routes in each process, in the same order, which a range over a map does not; " +
	"if main reads them from data that has changed, run `lbctl upgrade`")

// parseInWorker parses a configuration in a worker. With a Program.Config, the supervisor's text refers to filters that
// the worker has built for itself in main. If the two processes have built different filters, the references would
// select the wrong ones, so parseInWorker returns an error.
func parseInWorker(file string, text []byte, previous *config.Config) (*config.Config, error) {
	if compiled != nil && !compiled.Owns(text) {
		return nil, errForeignConfig
	}
	return parseAfter(file, text, previous)
}

// Command scale measures what a large configuration costs: the CPU time of a start and of changes, the memory
// of a route, and the wake-ups of an idle node. It compares lbd with nginx, and with an older lbd if -against
// names one. CPU time and counts of the kernel depend little on the load of the host.
//
// With -strict, a missed target is an error. Start at runChanges; subjects.go has the programs, and beside.go the
// configurations with many pools or certificates. hosting.go compares a node with many sites at rest with HAProxy,
// and commands.go the commands that manage its backends.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

func main() {
	builds := driver.BuildFlags()
	routes := flag.Int("routes", 10_000, "host routes; the largest configuration has ten times as many")
	sites := flag.Int("sites", 2000, "sites of the node that is compared with HAProxy")
	rounds := flag.Int("rounds", 0, "repetitions; by default 3 of each change, 5 of the node at rest, and 9 of each command")
	beside := flag.Bool("beside", false, "measure only the changes beside pools, certificates and lists")
	changes := flag.Bool("changes", false, "measure only the changes, and omit the comparisons with HAProxy")
	atRest := flag.Bool("hosting", false, "compare only the node at rest with HAProxy")
	commands := flag.Bool("commands", false, "compare only the commands with HAProxy")
	driver.Main(func() error {
		all := !*beside && !*changes && !*atRest && !*commands
		var tables []*driver.Table
		var failures error
		add := func(table *driver.Table, err error) {
			tables, failures = append(tables, table), errors.Join(failures, err)
			fmt.Println()
		}
		if all || *beside || *changes {
			add(runChanges(builds.LBD, builds.Against, *routes, cmp.Or(*rounds, 3), *beside))
		}
		if all || *atRest {
			add(withHosting(*sites, "2s", func(h hosting) (*driver.Table, error) {
				return h.compareAtRest(builds.LBD, builds.Against, cmp.Or(*rounds, 5))
			}))
		}
		if all || *commands { // frequent checks would hide the time of a command
			add(withHosting(*sites, "1h", func(h hosting) (*driver.Table, error) {
				return h.compareCommands(builds.LBD, builds.Against, cmp.Or(*rounds, 9))
			}))
		}
		if failures != nil {
			return failures
		}
		return driver.Verdict(tables...)
	})
}

// costs are the results of one program. CPU times are those of all its processes, in seconds.
type costs struct {
	start, reload, rewrite, add float64
	resident                    float64 // bytes of the worker after the start
	wakeUps                     float64 // per second
}

func runChanges(binary, against string, routes, rounds int, onlyBeside bool) (*driver.Table, error) {
	origin := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer origin.Close()
	b := bench{origin: origin.Listener.Addr().String(), rounds: rounds}
	rows := b.besideOthers(binary, against, routes)
	if !onlyBeside {
		rows = append(b.besideRoutes(binary, against, routes), rows...)
	}
	if b.err != nil {
		return nil, b.err
	}
	table := driver.NewTable(fmt.Sprintf("%d host routes; CPU time in s", routes), "lbd", "other", "ratio", "target")
	for _, r := range rows {
		ratio := 0.0
		if r.other > 0 {
			ratio = r.own / r.other
		}
		table.Row(r.target == 0 || ratio <= r.target,
			r.what, fmt.Sprintf("%.3f", r.own), driver.Cell("%.3f", r.other), driver.Cell("%.3f", ratio), driver.Cell("%.2f", r.target))
	}
	return table, nil
}

func (b *bench) besideRoutes(binary, against string, routes int) []row {
	first := routes - b.rounds // the reloads add the others
	now, small, large := b.lbd(binary, first, true), b.lbd(binary, 1, false), b.lbd(binary, 10*routes, false)
	now.wakeUps = b.wakeUps(binary)
	nginx := b.nginx(first)
	var old costs
	if against != "" {
		old = b.lbd(against, first, true)
		old.wakeUps = b.wakeUps(against)
	}
	return []row{
		{"reload of one new route, to the older lbd", now.reload, old.reload, driver.AgainstTarget},
		{"reload of one new route, to nginx", now.reload, nginx.reload, 1},
		{"reload of all routes, to the older lbd", now.rewrite, old.rewrite, 0},
		{"reload of all routes, to nginx", now.rewrite, nginx.rewrite, 0},
		{"backend add, to the older lbd", now.add, old.add, driver.AgainstTarget},
		{"start, to the older lbd", now.start, old.start, 0},
		{"start with 10 x the routes, to 1 x", large.start, now.start, 12},
		{"resident KiB of a route in a worker, to 1", (large.resident - small.resident) / float64(10*routes) / 1024, 1, 1},
		{"idle wake-ups per s, to the older lbd", now.wakeUps, old.wakeUps, driver.AgainstTarget},
		{"idle wake-ups per s, to 32", now.wakeUps, 32, 1},
	}
}

// row is a ratio. other is 0 if it was not measured, and target if there is none.
type row struct {
	what               string
	own, other, target float64
}

// idleTime is the duration for which wakeUps counts.
const idleTime = 10 * time.Second

// wakeUps returns how often per second the threads of an lbd with two workers and no traffic go to sleep.
func (b *bench) wakeUps(binary string) float64 {
	r := b.start(lbdOf(binary, 2, 1))
	if r == nil {
		return 0
	}
	defer r.Stop()
	b.note(r.Node().AwaitReady(2))
	time.Sleep(idleTime / 2)
	before := sleeps(r.Pid)
	time.Sleep(idleTime)
	return float64(sleeps(r.Pid)-before) / idleTime.Seconds()
}

// sleeps returns the voluntary context switches of a process and its descendants.
func sleeps(pid int) (sum int) {
	for _, member := range rig.Family(pid) {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", member))
		for _, path := range threads {
			status, _ := os.ReadFile(path)
			if m := voluntary.FindSubmatch(status); m != nil {
				n, _ := strconv.Atoi(string(m[1]))
				sum += n
			}
		}
	}
	return sum
}

var voluntary = regexp.MustCompile(`\nvoluntary_ctxt_switches:\s*(\d+)`)

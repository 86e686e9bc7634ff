// Command report runs the comparisons in bench/README.md, writes their tables there, and draws the README's chart from those
// tables. Run it in the root of the repository, on an idle machine.
//
// The page says what to measure. Each of its code blocks is a command. The tables that follow it, up to the next heading, are
// replaced by the command's tables with the same first heading, and keep their own columns. bench/details.md has further
// tables of the same commands.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

const pageFile, detailsFile, chartFile = "bench/README.md", "bench/details.md", "docs/images/measurements.svg"

var (
	only     = driver.OnlyFlag()
	drawOnly = flag.Bool("chart", false, "measure nothing, and only draw the chart")
	tries    = flag.Int("tries", 3, "run a command up to so many times, until nothing has disturbed it")
)

func main() { driver.Main(run) }

func run() (err error) {
	if !*drawOnly {
		err = measure()
	}
	p, unread := readPage(pageFile)
	all, invalid := comparisons(chartSpec, p)
	if unread != nil || invalid != nil {
		return errors.Join(err, unread, invalid)
	}
	return errors.Join(err, os.WriteFile(chartFile, draw(all), 0o644))
}

func readPage(file string) (page, error) {
	text, err := os.ReadFile(file)
	return parsePage(string(text)), err
}

// measure saves the pages after each command, and goes on if a command prints no result.
func measure() (failures error) {
	machine, err := describeMachine()
	p, unread := readPage(pageFile)
	if err := errors.Join(err, unread); err != nil {
		return err
	}
	machine, otherMachine := p.machines(machine, only)
	for _, command := range p.commands() {
		if !only(command) {
			continue
		}
		r, err := undisturbed(*tries, func() (result, error) { return execute(command) })
		if err != nil {
			return errors.Join(failures, err)
		}
		r.otherMachine = otherMachine
		for _, file := range []string{pageFile, detailsFile} {
			if err := save(file, machine, command, r); err != nil {
				failures = errors.Join(failures, fmt.Errorf("%s: %s: %w", file, command, err))
			}
		}
		if *driver.Strict && r.missed() != "" {
			failures = errors.Join(failures, fmt.Errorf("%s: %s%s", command, driver.MissedLabel, r.missed()))
		}
	}
	return failures
}

func save(file, machine, command string, r result) error {
	p, err := readPage(file)
	if err != nil {
		return err
	}
	p.setMachine(machine)
	if p, err = p.record(command, r); err != nil {
		return err
	}
	return os.WriteFile(file, []byte(p.String()), 0o644)
}

func describeMachine() (string, error) {
	cpus, err := os.ReadFile("/proc/cpuinfo")
	release, unread := os.ReadFile("/proc/sys/kernel/osrelease")
	model := runtime.GOARCH
	if m := regexp.MustCompile(`model name\s*: (.*)`).FindSubmatch(cpus); m != nil {
		model = string(m[1])
	}
	return fmt.Sprintf("%d cores of %s, Linux %s, Go %s.", runtime.NumCPU(), model,
		regexp.MustCompile(`^\d+\.\d+`).Find(release), strings.TrimPrefix(runtime.Version(), "go")), errors.Join(err, unread)
}

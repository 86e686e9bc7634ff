// Command report runs the comparisons in bench/README.md, writes their tables there, and draws the README's chart from those
// tables. Run it in the root of the repository, on an idle machine.
//
// The page says what to measure. Each of its code blocks is a command. The tables that follow it, up to the next heading, are
// replaced by the command's tables with the same first heading, and keep their own columns.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"

	"github.com/cirque-lb/lb/bench/internal/driver"
)

const pageFile, chartFile = "bench/README.md", "docs/images/measurements.svg"

var (
	only     = driver.OnlyFlag()
	drawOnly = flag.Bool("chart", false, "measure nothing, and only draw the chart")
)

func main() { driver.Main(run) }

func run() error {
	text, err := os.ReadFile(pageFile)
	if err != nil {
		return err
	}
	p := parsePage(string(text))
	if !*drawOnly {
		err = measure(p)
	}
	all, invalid := comparisons(chartSpec, p)
	if invalid != nil {
		return errors.Join(err, invalid)
	}
	return errors.Join(err, os.WriteFile(chartFile, draw(all), 0o644))
}

// measure saves the page after each command, and goes on if a command prints no result.
func measure(p page) (failures error) {
	machine, err := describeMachine()
	if err != nil {
		return err
	}
	p.setMachine(machine)
	for at, command := range p.commands() {
		if !only(command) {
			continue
		}
		fmt.Println("$", command)
		var out bytes.Buffer
		c := exec.Command("bash", "-c", command)
		c.Env = append(os.Environ(), "MAKEFLAGS=", "ARGS=") // or a command without ARGS would get those of the report
		c.Stdout, c.Stderr = io.MultiWriter(os.Stdout, &out), os.Stderr
		exit := c.Run() // a suite also fails if it misses a target, and that result belongs on the page
		if err := p.update(at, parsePage(out.String())); err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", command, errors.Join(err, exit)))
		} else if err := os.WriteFile(pageFile, []byte(p.String()), 0o644); err != nil {
			return err
		}
	}
	return failures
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

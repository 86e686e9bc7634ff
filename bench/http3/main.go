// Command http3 measures the cost of HTTP/3 in lbd, nginx, HAProxy and Caddy: CPU time per request,
// per GiB and per handshake, and memory per open connection. The proxies run on the first core,
// and take turns in every round. It fails if lbd misses a target.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	peers       = flag.String("peers", "lbd nginx haproxy caddy", "the proxies; a path is another build of lbd")
	only        = flag.String("only", "", "measure only the rows that contain this text")
	rounds      = flag.Int("rounds", 5, "rounds per row, of which the median counts")
	length      = flag.Duration("length", 2*time.Second, "duration of a round")
	connections = flag.Int("connections", 10000, "open connections in the row of memory")
)

// row is one measurement.
type row struct {
	name    string
	measure func(*rig.Running) (float64, error)
	once    bool               // it needs a new process
	targets map[string]float64 // highest ratio of lbd to a peer
}

var rows = []row{
	{name: "µs per request of 1 KiB", measure: perRequest, targets: map[string]float64{"nginx": 2.2, "caddy": 0.65}},
	{name: "s per GiB of downloads", measure: perDownload, targets: map[string]float64{"nginx": 1.2}},
	{name: "s per GiB of uploads", measure: perUpload},
	{name: "µs per handshake", measure: perHandshake, targets: map[string]float64{"nginx": 1.4}},
	{name: "KB of memory per connection", measure: perConnection, once: true},
}

func main() {
	flag.Parse()
	rig.EndOnInterrupt()
	if err := run(strings.Fields(*peers)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(names []string) error {

	origin, err := startOrigin()
	if err != nil {
		return err
	}
	defer origin.Close()
	fmt.Printf("| | %s | ratios (targets) |\n|---|%s---|\n", strings.Join(names, " | "), strings.Repeat("---|", len(names)))
	var errs []error
	for _, r := range rows {
		if !strings.Contains(r.name, *only) {
			continue
		}
		values, err := r.run(names, origin.Addr)
		if err == nil {
			err = r.report(names, values)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.name, err))
		}
	}
	return errors.Join(errs...)
}

// run returns the values of all rounds by proxy.
func (r row) run(names []string, origin string) ([][]float64, error) {
	var proxies []*rig.Running
	for _, name := range names {
		p, err := start(name, origin)
		if err != nil {
			return nil, err
		}
		defer p.Stop()
		proxies = append(proxies, p)
	}
	values := make([][]float64, len(names))
	for round := 0; round == 0 || round < *rounds && !r.once; round++ {
		for i, p := range proxies {
			v, err := r.measure(p)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", names[i], err)
			}
			values[i] = append(values[i], v)
		}
	}
	return values, nil
}

// start runs a proxy on the first core, and waits for its first response.
func start(name, origin string) (*rig.Running, error) {
	kind := name
	if strings.Contains(name, "/") {
		kind = "lbd"
	}
	p, err := rig.HTTP3(kind, 1, "{dir}/cert")
	if err != nil {
		return nil, err
	}
	command := p.Command
	p.Command = func(dir, config string) *exec.Cmd {
		c := command(dir, config)
		if kind != name {
			c.Args[0] = name
		}
		return rig.Pin(0, c)
	}
	running, err := p.Start(origin)
	if err != nil {
		return nil, err
	}
	if err := visit(running.Addr); err != nil {
		running.Stop()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return running, nil
}

// report prints the row, and returns the targets that the first proxy has missed.
func (r row) report(names []string, values [][]float64) error {
	var ratios []string
	var missed []error
	fmt.Printf("| %s |", r.name)
	for i, v := range values {
		fmt.Printf(" %.4g |", rig.Median(v))
		if target, ok := r.targets[names[i]]; ok && i > 0 {
			ratio := rig.Median(values[0]) / rig.Median(v)
			ratios = append(ratios, fmt.Sprintf("%.2f × %s (%g)", ratio, names[i], target))
			if ratio > target {
				missed = append(missed, fmt.Errorf("missed the target of %g × %s", target, names[i]))
			}
		}
	}
	fmt.Printf(" %s |\n", strings.Join(ratios, ", "))
	return errors.Join(missed...)
}

// Command http3 measures the cost of HTTP/3 in lbd, nginx, HAProxy and Caddy: CPU time per request,
// per MiB and per handshake, and memory per open connection. A server of quic-go without any logic
// shows the limit. The proxies run on the first core, write an access log, and take turns in every
// round. It fails if lbd misses a target.
package main

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	peers       = flag.String("peers", strings.Join([]string{"nginx", wide, "haproxy", "caddy", bare, traced}, " "), "the columns beside lbd")
	against     = flag.String("against", "", "an older lbd binary, for the column \"older\"")
	only        = flag.String("only", "", "measure only the rows that contain this text")
	rounds      = flag.Int("rounds", 5, "rounds per row, of which the median counts")
	length      = flag.Duration("length", time.Second, "duration of a round")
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
	{name: "µs per download of 1 MiB", measure: perSegment, targets: map[string]float64{"nginx": 1}},
	{name: "µs per MiB of long downloads", measure: perDownload, targets: map[string]float64{"nginx": 1}},
	{name: "µs per MiB of long uploads", measure: perUpload},
	{name: "µs per handshake", measure: perHandshake, targets: map[string]float64{"nginx": 1.4}},
	{name: "KB of memory per connection", measure: perConnection, once: true},
}

// olderTarget is the highest ratio of lbd to the build of -against, in every row.
const olderTarget = 1.03

func main() {
	flag.Parse()
	var err error
	if flag.Arg(0) == "serve" {
		err = serveBare(flag.Arg(2), flag.Arg(1) == traced)
	} else {
		err = run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	rig.EndOnInterrupt()
	names := append([]string{"lbd"}, strings.Fields(*peers)...)
	if *against != "" {
		names = slices.Insert(names, 1, older)
	}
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
		for _, i := range rand.Perm(len(proxies)) { // no proxy always inherits the caches of the same other one
			v, err := r.measure(proxies[i])
			if err != nil {
				return nil, fmt.Errorf("%s: %w", names[i], err)
			}
			values[i] = append(values[i], v)
		}
	}
	return values, nil
}

// report prints the row, and returns the targets that lbd has missed.
func (r row) report(names []string, values [][]float64) error {
	var ratios []string
	var missed []error
	fmt.Printf("| %s |", r.name)
	for i, v := range values {
		fmt.Printf(" %.0f |", rig.Median(v))
		target := r.targets[names[i]]
		if names[i] == older {
			target = olderTarget
		}
		if target > 0 {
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

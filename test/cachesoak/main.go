// Command cachesoak verifies the HTTP cache of bin/lbd with real traffic. Each part ends with a
// verdict:
//
//   - cold: 1 000 clients request an object that is not stored and that the origin sends slowly.
//   - steady: a load that exceeds the memory continues during upgrades, crashes and purges.
//   - purge: 100 000 objects are removed by their tag.
//   - ratio: the hit ratio for a trace of requests, beside Varnish and nginx.
//
// Run it with varnishd, nginx and haproxy installed:
//
//	make cache-soak
//	make cache-soak QUICK=1 ONLY=steady
//
// The limits are counts and comparisons within the run, because a busy machine changes all times.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// plan is the extent of a run.
type plan struct {
	rounds             int // of the part cold
	objects, warmUp    int // of the part steady; warmUp is a number of requests
	upgrades, kills    int
	purged             int // objects
	traced, traceSteps int // objects and requests of the part ratio
}

var (
	full  = plan{rounds: 5, objects: 10000, warmUp: 30000, upgrades: 50, kills: 20, purged: 100000, traced: 40000, traceSteps: 80000}
	quick = plan{rounds: 1, objects: 5000, warmUp: 10000, upgrades: 5, kills: 3, purged: 10000, traced: 10000, traceSteps: 20000}
)

var parts = []struct {
	name string
	run  func(plan) (verdict, error)
}{{"cold", cold}, {"steady", steady}, {"purge", purge}, {"ratio", ratio}}

// verdict is the result of a part in one line.
type verdict struct {
	ok   bool
	text string
}

func main() {
	small := flag.Bool("quick", false, "about a minute instead of ten")
	only := flag.String("only", "", "a part: cold, steady, purge or ratio; all by default")
	flag.Parse()
	rig.EndOnInterrupt()
	p := full
	if *small {
		p = quick
	}
	if !run(p, *only) {
		os.Exit(1)
	}
}

// run reports whether all parts met their limits.
func run(p plan, only string) bool {
	ok, found := true, false
	var verdicts []string
	for _, part := range parts {
		if only != "" && part.name != only {
			continue
		}
		found = true
		fmt.Printf("\n%s\n", part.name)
		v, err := part.run(p)
		if err != nil {
			v = verdict{text: err.Error()}
		}
		word := "ok"
		if !v.ok {
			word, ok = "NOT OK", false
		}
		verdicts = append(verdicts, fmt.Sprintf("%-6s %-6s %s", part.name, word, v.text))
	}
	if !found {
		fmt.Fprintf(os.Stderr, "cachesoak: no part %q: use cold, steady, purge or ratio\n", only)
		return false
	}
	fmt.Printf("\n%s\n", strings.Join(verdicts, "\n"))
	return ok
}

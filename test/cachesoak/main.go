// Command cachesoak compares the HTTP cache of bin/lbd with Varnish, nginx and HAProxy under load.
// Each part ends with a verdict:
//
//   - cold: 1 000 clients request an object that is not stored and that the origin sends slowly.
//   - ratio: the hit ratio for a trace of requests, also during upgrades and crashes.
//
// Purges, and the correctness of responses, are the subject of test/cachemodel.
//
// The limits are counts and comparisons within the run, because a busy machine changes all times.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// plan is the extent of a run.
type plan struct {
	rounds                             int // for the part "cold"
	objects, requests, upgrades, kills int // for the part "ratio"
}

var (
	full  = plan{rounds: 5, objects: 40000, requests: 80000, upgrades: 50, kills: 20}
	quick = plan{rounds: 1, objects: 10000, requests: 20000, upgrades: 5, kills: 3}
)

const (
	host     = "soak.example"
	patience = 30 * time.Second // for a response
)

var parts = []struct {
	name string
	run  func(plan) (verdict, error)
}{{"cold", cold}, {"ratio", ratio}}

// verdict is the result of a part in one line.
type verdict struct {
	ok   bool
	text string
}

func main() {
	small := flag.Bool("quick", false, "about a minute instead of ten")
	only := flag.String("only", "", "a part: cold or ratio; all by default")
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
		fmt.Fprintf(os.Stderr, "cachesoak: no part %q: use cold or ratio\n", only)
		return false
	}
	fmt.Printf("\n%s\n", strings.Join(verdicts, "\n"))
	return ok
}

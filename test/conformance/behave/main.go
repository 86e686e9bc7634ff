// Command behave sends unusual, malformed and hostile requests and responses through a proxy,
// and prints the outcomes.
//
//	go run ./test/conformance/behave               lbd, nginx and HAProxy, as far as they are here, side by side
//	go run ./test/conformance/behave -peer nginx   only that one
//
// The behaviours are rows of a table (cases_*.go) with the correct outcomes, that of Cirque
// first. The test of this package requires this first outcome from the proxy of this repository.
package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

func main() {
	peer := flag.String("peer", "", "start only this one: lbd, nginx or haproxy")
	only := flag.String("only", "", "only behaviours whose name contains this")
	flag.Parse()
	rig.EndOnInterrupt()
	chosen = slices.DeleteFunc(all(), func(b behaviour) bool { return !strings.Contains(b.name, *only) })
	if len(chosen) == 0 {
		fmt.Fprintf(os.Stderr, "behave: no behaviour has %q in its name\n", *only)
		os.Exit(1)
	}
	if err := comparePeers(*peer); err != nil {
		fmt.Fprintln(os.Stderr, "behave:", err)
		os.Exit(1)
	}
}

// chosen returns the selected behaviours.
var chosen []behaviour

// all runs every behaviour and returns the outcomes.
func (w *world) all() []string {
	var out []string
	for _, b := range chosen {
		out = append(out, w.run(&b))
	}
	return out
}

// run provokes one behaviour.
func (w *world) run(b *behaviour) string {
	if b.only && !w.second {
		return "skipped: needs our lab's routes"
	}
	w.begin(b.origin)
	got := b.timed(w)
	// A request whose client has left may still be on its way to the origin, which counts those of the next case.
	if got == "-" || strings.HasPrefix(got, "- close") ||
		slices.ContainsFunc(b.want, func(want string) bool { return strings.Contains(want, "up *") }) {
		w.waitFor(time.Second, func() bool { return len(w.requests()) > 0 })
	}
	return got
}

func skipped(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(" (%d skipped)", n)
}

var cell = strings.NewReplacer("|", "/", "\r", "", "\n", " ")

// report prints a table with a column per proxy. It returns an error if an outcome of the first
// proxy is wrong.
func report(names []string, outcomes [][]string) error {
	fmt.Printf("| behaviour | %s |\n|---%s|\n", strings.Join(names, " | "), strings.Repeat("|---", len(names)))
	wrong, asked := make([]int, len(names)), make([]int, len(names))
	for i, b := range chosen {
		row := []string{b.name}
		for k := range names {
			mark := ""
			skip := strings.HasPrefix(outcomes[k][i], "skipped")
			if !skip {
				asked[k]++
			}
			if !skip && b.met(outcomes[k][i]) < 0 {
				mark = "**differs** "
				wrong[k]++
			}
			row = append(row, mark+cell.Replace(outcomes[k][i]))
		}
		fmt.Printf("| %s |\n", strings.Join(row, " | "))
	}
	var held []string
	for k, name := range names {
		held = append(held, fmt.Sprintf("%s %d of %d%s", name, asked[k]-wrong[k], asked[k], skipped(len(chosen)-asked[k])))
	}
	fmt.Printf("\nheld: %s\n", strings.Join(held, "; "))
	if asked[0] == 0 {
		return fmt.Errorf("all behaviours were skipped for %s", names[0])
	}
	if wrong[0] > 0 {
		return fmt.Errorf("%s differs in %d of %d", names[0], wrong[0], len(chosen))
	}
	return nil
}

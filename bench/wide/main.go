// Command wide measures the CPU time of each feature of lbd, beside nginx and HAProxy with the same feature.
//
// Each proxy has one thread on core 0, an access log, and otherwise its defaults. Clients and origins run in this process, which
// the suite pins to core 1. Requests have the header fields of a browser, and every response is checked. The ratio is the median
// of the rounds' ratios to the better peer. With -strict, a missed target is an error. Start at rows, then measure.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	builds  = driver.BuildFlags()
	only    = driver.OnlyFlag()
	rounds  = driver.RoundFlags(5, 500*time.Millisecond)
	profile = flag.String("profile", "", "also write a CPU profile of lbd's worker to this `file`; select one row with -only")
)

func main() { driver.Main(run) }

func run() error {
	dir, err := os.MkdirTemp("", "lbd-wide-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	site, err := newSite(dir)
	if err != nil {
		return err
	}
	table := driver.NewTable("µs of CPU", "lbd", "nginx", "HAProxy", "lbd / better peer", "target", "lbd / older")
	for _, r := range rows() {
		if !only(r.name) {
			continue
		}
		subjects, err := r.measure(site)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		r.report(table, subjects)
	}
	return driver.Verdict(table)
}

// measure starts the row's proxies, and returns them by name with the results of their rounds.
func (r row) measure(site *site) (map[string]*subject, error) {
	origin, err := startOrigin(site, r)
	defer origin.close()
	if err != nil {
		return nil, err
	}
	if err := site.write("list", each("%s\n", r.haproxy.list)); err != nil {
		return nil, err
	}
	subjects, names := map[string]*subject{}, r.subjects()
	for _, name := range names {
		s, err := start(name, r, site, origin)
		if err != nil {
			return nil, err
		}
		defer s.Kill()
		if err := s.warmUp(); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		subjects[name] = s
	}
	time.Sleep(r.settle)
	if err := driver.Alternate(rounds.Count, names, func(i int) error { return subjects[names[i]].round() }); err != nil {
		return nil, err
	}
	if r.sideRequests && origin.sideRequests.Load() == 0 {
		return nil, errors.New("no subrequest, copy or trace has reached the origin")
	}
	if *profile != "" {
		err = subjects[lbd].profile(*profile)
	}
	return subjects, err
}

func (r row) report(table *driver.Table, subjects map[string]*subject) {
	costs := func(name string) []float64 {
		if s := subjects[name]; s != nil {
			return s.costs
		}
		return nil
	}
	cells := driver.Compare(costs(lbd), costs(nginx), costs(haproxy))
	for i, name := range []string{lbd, nginx, haproxy} {
		if s := subjects[name]; s != nil && s.note != "" {
			cells[i] += "; " + s.note
		}
	}
	toPeer, toOlder := driver.Ratio(costs(lbd), costs(r.reference(subjects))), driver.Ratio(costs(lbd), costs(older))
	shown := driver.Cell("%.2f", toPeer)
	if subjects[plainLBD] != nil {
		shown += " of lbd without it"
	}
	table.Row((r.target == 0 || toPeer <= r.target) && toOlder <= driver.NoisyAgainstTarget,
		slices.Concat([]string{r.name}, cells, []string{shown, driver.Cell("%.2f", r.target), driver.Cell("%.2f", toOlder)})...)
}

// reference names the peer with the lowest median. A peer does not count if its bodies are over a tenth larger than lbd's, because
// it has then saved time by compressing less.
func (r row) reference(subjects map[string]*subject) (best string) {
	for _, name := range []string{plainLBD, nginx, haproxy} {
		s := subjects[name]
		if s == nil || r.compressed && s.bodySize > 1.1*subjects[lbd].bodySize {
			continue
		}
		if best == "" || rig.Median(s.costs) < rig.Median(subjects[best].costs) {
			best = name
		}
	}
	return best
}

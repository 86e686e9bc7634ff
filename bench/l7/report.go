package main

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// quantity is the measured quantity of a target.
type quantity string

const (
	total quantity = "total CPU"
	calls quantity = "system calls"
)

// best means the better one of nginx and HAProxy.
const best = "the better peer"

// target is a limit: a multiple of another proxy's result plus, for system calls, a constant.
type target struct {
	what  quantity
	of    string
	times float64
	plus  float64
}

// verdict is a target with its measurement.
type verdict struct {
	row, what string
	measured  string
	target    string // empty: published without a target
	held      bool
}

// report prints a row's table and judges its targets.
func report(r row, results map[string][]cost) []verdict {
	subject := cmp.Or(r.subject, "lbd")
	fmt.Printf("\n%s: CPU per request, median [spread] of %d rounds\n", r.name, len(results[subject]))
	fmt.Printf("  %-16s %10s %18s %10s %8s %12s\n", "", "total us", "[least .. most]", "user us", "calls", subject+" is")
	own := typical(results[subject])
	for _, name := range r.who {
		costs := results[name]
		if len(costs) == 0 {
			continue
		}
		m := typical(costs)
		counted := "-"
		if m.calls > 0 {
			counted = fmt.Sprintf("%.2f", m.calls)
		}
		least, most := slices.MinFunc(costs, byTotal).total, slices.MaxFunc(costs, byTotal).total
		fmt.Printf("  %-16s %10.2f   [%5.2f .. %5.2f] %10.2f %8s %12.2f\n", name,
			us(m.total), us(least), us(most), us(m.user), counted, us(own.total)/us(m.total))
	}
	if r := results["relay"]; len(r) > 0 {
		spread := us(slices.MaxFunc(r, byTotal).total)/us(slices.MinFunc(r, byTotal).total) - 1
		if spread > 0.05 {
			fmt.Printf("  the relay's spread is %.0f %%: this machine is noisy now, trust the ratios only so far\n", spread*100)
		}
	}
	return judge(r, results, subject)
}

func judge(r row, results map[string][]cost, subject string) (verdicts []verdict) {
	if len(r.targets) == 0 {
		return []verdict{{row: r.name, what: string(total), measured: ratio(results, subject, "nginx")}}
	}
	targets := r.targets
	if len(results[older]) > 0 {
		targets = append(slices.Clone(targets), target{total, older, driver.NoisyAgainstTarget, 0})
	}
	for _, t := range targets {
		v := verdict{row: r.name, what: string(t.what)}
		v.measured, v.target, v.held = t.judge(results, subject)
		verdicts = append(verdicts, v)
	}
	return verdicts
}

func ratio(results map[string][]cost, subject, of string) string {
	if len(results[of]) == 0 {
		return "no " + of
	}
	return driver.RatioInterval(totals(results[subject]), totals(results[of])) + " x " + of
}

func (t target) judge(results map[string][]cost, subject string) (measured, wanted string, held bool) {
	of := t.of
	if of == best {
		of = better(results)
	}
	if t.what == total || len(results[of]) == 0 {
		times := driver.Ratio(totals(results[subject]), totals(results[of]))
		return ratio(results, subject, of), fmt.Sprintf("<= %.2f x %s", t.times, t.of), times > 0 && times <= t.times
	}
	have, peer := typical(results[subject]).calls, typical(results[of]).calls
	wanted = fmt.Sprintf("<= %s's + %.1f", of, t.plus)
	if have == 0 || peer == 0 {
		return "not counted: needs root and perf", wanted, false
	}
	return fmt.Sprintf("%.2f, %s's %.2f", have, of, peer), wanted, have <= peer*t.times+t.plus
}

// better returns the peer with the lower cost.
func better(results map[string][]cost) string {
	name := "nginx"
	if h := results["haproxy"]; len(h) > 0 && (len(results[name]) == 0 || typical(h).total < typical(results[name]).total) {
		name = "haproxy"
	}
	return name
}

// totals returns the µs of CPU time of each round.
func totals(costs []cost) (all []float64) {
	for _, c := range costs {
		all = append(all, us(c.total))
	}
	return all
}

// The columns of the tables that compare lbd with its peers. A peer that did not run has an empty cell.
var (
	columns      = []string{"lbd", "nginx", "haproxy", "h2o", "pingora"}
	columnTitles = []string{"lbd", "nginx", "HAProxy", "h2o", "Pingora"}
	ratioTitles  = []string{"lbd / better of nginx and HAProxy", "lbd / h2o"}
)

// besidePeers returns the cells that compare the CPU times.
func besidePeers(name string, results map[string][]cost) []string {
	var all [][]float64
	for _, proxy := range columns {
		all = append(all, totals(results[proxy]))
	}
	to := func(peer string) string { return driver.RatioInterval(totals(results["lbd"]), totals(results[peer])) }
	return slices.Concat([]string{name}, driver.Compare(all...), []string{to(better(results)), to("h2o")})
}

// peakRates returns the cells that compare the rates. A proxy that does not fill its core has waited for the load or the origin.
func peakRates(name string, results map[string][]cost) []string {
	cells := []string{name}
	for _, proxy := range columns {
		var busy []float64
		for _, c := range results[proxy] {
			busy = append(busy, 100*c.rate*c.total.Seconds())
		}
		cell := ""
		if len(busy) > 0 {
			cell = fmt.Sprintf("%.1f (%.0f %%)", typical(results[proxy]).rate/1000, rig.Median(busy))
		}
		cells = append(cells, cell)
	}
	return cells
}

// printTable prints rows, if there are any. It fills short ones with empty cells.
func printTable(rows [][]string, heading string, titles []string) {
	if len(rows) == 0 {
		return
	}
	fmt.Println()
	table := driver.NewTable(append([]string{heading}, titles...)...)
	for _, cells := range rows {
		table.Row(true, append(cells, make([]string, 1+len(titles)-len(cells))...)...)
	}
}

// conclude prints all verdicts, and returns the missed targets.
func conclude(verdicts []verdict) error {
	fmt.Println()
	table := driver.NewTable("result", "", "measured", "target", "")
	for _, v := range verdicts {
		word := "MISSED"
		if v.target == "" {
			word = "published"
		} else if v.held {
			word = "held"
		}
		table.Row(v.held || v.target == "", v.row, v.what, v.measured, v.target, word)
	}
	return driver.Verdict(table)
}

func us(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

func byTotal(a, b cost) int { return cmp.Compare(a.total, b.total) }

// typical returns the median of each field.
func typical(costs []cost) cost {
	var times, users []time.Duration
	var calls, rates []float64
	for _, c := range costs {
		times, users, calls, rates = append(times, c.total), append(users, c.user), append(calls, c.calls), append(rates, c.rate)
	}
	return cost{rig.Median(times), rig.Median(users), rig.Median(calls), rig.Median(rates)}
}

// Package driver keeps the benchmarks alike. A shared machine changes its speed by the minute, so each of them must compare
// its subjects in alternating rounds, and a reader should not need other flags and another table for each.
//
//	var builds, only = driver.BuildFlags(), driver.OnlyFlag()
//
//	func main() { driver.Main(run) }
//
// For each selected row, run calls Alternate and adds the result to a Table. It returns the Verdict of that table.
package driver

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Main parses the flags and calls run. An error sets the exit status 1, and Ctrl-C ends all started programs.
func Main(run func() error) {
	log.SetFlags(0)
	flag.Parse()
	rig.EndOnInterrupt()
	if err := run(); err != nil {
		log.Fatalf("bench: %v", err)
	}
}

// AgainstTarget is the highest ratio of a cost to that of Builds.Against, unless a row has its own.
const AgainstTarget = 1.03

// NoisyAgainstTarget replaces AgainstTarget in rows whose rounds cannot resolve less.
const NoisyAgainstTarget = 1.05

// Builds are the binaries to measure. They only run side by side, so their formats may differ.
type Builds struct {
	LBD     string
	Against string // "": none
}

// BuildFlags declares -lbd and -against.
func BuildFlags() *Builds {
	b := new(Builds)
	flag.StringVar(&b.LBD, "lbd", "bin/lbd", "the lbd binary")
	flag.Func("against", "compare with an older build: the `path` of its lbd, or of the directory with it", b.setAgainst)
	return b
}

func (b *Builds) setAgainst(path string) (err error) {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, "lbd")
	}
	if path, err = filepath.Abs(path); err == nil {
		b.Against, err = exec.LookPath(path)
	}
	return err
}

// OnlyFlag declares -only. The result reports whether it selects a row.
func OnlyFlag() func(row string) bool {
	text := flag.String("only", "", "run only the rows whose name contains this; separate several texts by |")
	return func(row string) bool {
		return slices.ContainsFunc(strings.Split(*text, "|"), func(part string) bool { return strings.Contains(row, part) })
	}
}

// ErrNoRow keeps a mistyped flag from passing as a success.
var ErrNoRow = errors.New("the flags select no row; run without -only to see their names")

// Rounds is the extent of a measurement.
type Rounds struct {
	Count  int
	Length time.Duration // for one subject
}

// RoundFlags declares -rounds and -length with their defaults.
func RoundFlags(count int, length time.Duration) *Rounds {
	r := new(Rounds)
	flag.IntVar(&r.Count, "rounds", count, "alternating rounds per row")
	flag.DurationVar(&r.Length, "length", length, "of one round for one proxy")
	return r
}

// Alternate calls measure with the index of each subject in each round, at least one, until the first error.
// The order within a round is random, so that no subject always inherits the CPU caches of the same other one.
func Alternate(rounds int, subjects []string, measure func(subject int) error) error {
	for range max(1, rounds) {
		for _, i := range rand.Perm(len(subjects)) {
			if err := measure(i); err != nil {
				return fmt.Errorf("%s: %w", subjects[i], err)
			}
		}
	}
	return nil
}

// A Table prints each row at once, in Markdown, and collects the missed targets.
type Table struct {
	rows           int
	missed, faults []string
}

// NewTable prints the headings.
func NewTable(headings ...string) *Table {
	fmt.Printf("| %s |\n%s|\n", strings.Join(headings, " | "), strings.Repeat("|---", len(headings)))
	return new(Table)
}

// Row prints a row. If a target has not held, Verdict names the row by its first cell.
func (t *Table) Row(held bool, cells ...string) {
	fmt.Printf("| %s |\n", strings.Join(cells, " | "))
	t.rows++
	if !held {
		t.missed = append(t.missed, cells[0])
	}
}

// Fault records that lbd has misbehaved in a row. Unlike a missed target, that fails the run on every host.
func (t *Table) Fault(row string) { t.faults = append(t.faults, row) }

// Cell formats a value. The cell is empty for 0, which stands for "not measured".
func Cell(format string, value float64) string {
	if value == 0 {
		return ""
	}
	return fmt.Sprintf(format, value)
}

// Verdict prints the last line of a run. It returns ErrNoRow, the faults, or what Missed returns.
func Verdict(tables ...*Table) error {
	var all Table
	for _, t := range tables {
		all.rows, all.missed, all.faults = all.rows+t.rows, append(all.missed, t.missed...), append(all.faults, t.faults...)
	}
	switch {
	case all.rows == 0:
		return ErrNoRow
	case len(all.faults) > 0:
		return errors.New("lbd has misbehaved in: " + strings.Join(slices.Compact(all.faults), "; "))
	case len(all.missed) > 0:
		return Missed(slices.Compact(all.missed)...)
	}
	fmt.Println("all targets held")
	return nil
}

// Strict is the flag -strict. Targets of time and memory depend on the host, so by default a miss is no error.
var Strict = flag.Bool("strict", false, "fail if a target of time or memory is missed")

// MissedLabel begins the line that lists the missed targets.
const MissedLabel = "targets missed: "

// Missed prints the missed targets, if there are any. With -strict, it also returns an error.
func Missed(targets ...string) error {
	if len(targets) == 0 {
		return nil
	}
	fmt.Println(MissedLabel + strings.Join(targets, "; "))
	if *Strict {
		return errors.New("-strict is set, and a target was missed")
	}
	return nil
}

package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const checkTime = 10 * time.Minute

// end is an operation after all others. The writes that never took effect are linearized after it.
const end kind = "end"

// document is the state of the model: one register with a set of backends.
type document struct {
	backends   []string // sorted
	generation uint64   // the last one that an operation has shown; 0: no read has shown the first state yet
	ended      bool
}

// model has the generations that acknowledged writes created, sorted. Other generations come from writes with an
// unknown outcome, or from a recovery of the store, which keeps the text. Limiting those writes to the other
// generations keeps the search short.
type model struct{ created []uint64 }

// reaches reports whether the document can have a generation without another acknowledged write.
func (m model) reaches(d document, generation uint64) bool {
	i, _ := slices.BinarySearch(m.created, d.generation+1)
	return generation >= d.generation && (i == len(m.created) || m.created[i] > generation)
}

// step returns the document after an operation, and whether the operation can come next.
func (m model) step(d document, op operation) (next document, possible bool) {
	switch {
	case d.ended || op.Kind == end:
		return document{ended: true}, true
	case op.Kind == read:
		next = document{backends: op.Backends, generation: op.Generation}
		return next, d.generation == 0 || slices.Equal(d.backends, op.Backends) && m.reaches(d, op.Generation)
	case op.Outcome == mismatch:
		return d, op.Match != d.generation || m.reaches(d, d.generation+1)
	case op.Match != 0 && !m.reaches(d, op.Match):
		return d, false
	}
	d.generation = max(d.generation, op.Match)
	next = document{backends: op.appliedTo(d.backends), generation: d.generation + 1}
	changes := !slices.Equal(next.backends, d.backends)
	switch {
	case op.Changed:
		next.generation = op.Generation
		return next, changes && op.Generation > d.generation && m.reaches(d, op.Generation-1)
	case !changes:
		return d, op.Outcome == done
	}
	return next, m.reaches(d, next.generation)
}

func (op operation) appliedTo(backends []string) []string {
	i, present := slices.BinarySearch(backends, op.Address)
	switch {
	case op.Kind == replace:
		return op.Backends
	case op.Kind == add && !present:
		return slices.Insert(slices.Clone(backends), i, op.Address)
	case op.Kind == remove && present:
		return slices.Delete(slices.Clone(backends), i, i+1)
	}
	return backends
}

// result is the verdict of Porcupine.
type result struct {
	verdict porcupine.CheckResult
	stuck   []operation // the first ones that the longest linearization lacks
	model   porcupine.Model
	info    porcupine.LinearizationInfo
}

// check searches for a linearization of a history that begins with a read.
func check(all []operation) result {
	var m model
	for _, op := range all {
		if op.Changed {
			m.created = append(m.created, op.Generation)
		}
	}
	slices.Sort(m.created)
	r := result{model: porcupine.Model{
		Init: func() any { return document{} },
		Step: func(d, op, _ any) (bool, any) {
			next, possible := m.step(d.(document), op.(operation))
			return possible, next
		},
		Equal: func(a, b any) bool {
			x, y := a.(document), b.(document)
			return x.generation == y.generation && x.ended == y.ended && slices.Equal(x.backends, y.backends)
		},
		DescribeOperation: func(op, _ any) string { return op.(operation).String() },
	}}
	operations := relevant(all)
	r.verdict = porcupine.CheckOperationsTimeout(r.model, operations, checkTime)
	if r.verdict == porcupine.Illegal {
		_, r.info = porcupine.CheckOperationsVerbose(r.model, operations, checkTime)
		r.stuck = firstMissing(operations, r.info)
	}
	return r
}

// relevant omits the operations without an effect: rejected ones, and additions with an unknown outcome that no read
// has shown. If one of them has an effect after all, the model rejects the read that shows it. It also omits unknown
// removals that an earlier one can replace, because each of them would double the search for a violation.
func relevant(all []operation) (operations []porcupine.Operation) {
	shown, last := map[string]bool{}, time.Duration(0)
	for _, op := range all {
		last = max(last, op.Return)
		if op.Kind == read && op.Outcome == done {
			for _, address := range op.Backends {
				shown[address] = true
			}
		}
	}
	all = slices.SortedFunc(slices.Values(all), func(a, b operation) int { return cmp.Compare(a.Call, b.Call) })
	removable := map[string]bool{} // at any time, by an unknown removal
	for _, op := range append(all, operation{Kind: end, Call: last + 1, Return: last + 2}) {
		if op.Outcome == rejected || op.Outcome == unknown && (!shown[op.Address] || op.Kind == remove && removable[op.Address]) {
			continue
		}
		if op.Outcome == unknown && op.Kind == remove && op.Match == 0 {
			removable[op.Address] = true
		}
		one := porcupine.Operation{ClientId: op.Client, Input: op, Call: int64(op.Call), Return: int64(op.Return)}
		if op.Outcome == unknown {
			one.Return = int64(last + 3)
		}
		operations = append(operations, one)
	}
	return operations
}

func firstMissing(operations []porcupine.Operation, info porcupine.LinearizationInfo) (missing []operation) {
	placed := map[int]bool{}
	if found := info.PartialLinearizations(); len(found) > 0 && len(found[0]) > 0 {
		for _, i := range slices.MaxFunc(found[0], func(a, b []int) int { return cmp.Compare(len(a), len(b)) }) {
			placed[i] = true
		}
	}
	for i, one := range operations {
		if op := one.Input.(operation); !placed[i] && op.Outcome != unknown && op.Kind != end {
			missing = append(missing, op)
		}
	}
	slices.SortFunc(missing, func(a, b operation) int { return cmp.Compare(a.Return, b.Return) })
	return missing[:min(len(missing), 3)]
}

func (r result) linearizable() bool { return r.verdict == porcupine.Ok }

func (r result) String() string {
	switch r.verdict {
	case porcupine.Ok:
		return "linearizable"
	case porcupine.Illegal:
		return "not linearizable"
	}
	return fmt.Sprint("no linearization within ", checkTime)
}

// save writes the history, and Porcupine's drawing of one that is not linearizable.
func (r result) save(dir string, all []operation) error {
	var lines bytes.Buffer
	err := os.MkdirAll(dir, 0o755)
	for _, op := range all {
		err = errors.Join(err, json.NewEncoder(&lines).Encode(op))
	}
	if r.verdict == porcupine.Illegal {
		err = errors.Join(err, porcupine.VisualizePath(r.model, r.info, filepath.Join(dir, "history.html")))
	}
	return errors.Join(err, os.WriteFile(filepath.Join(dir, "history.json"), lines.Bytes(), 0o644))
}

// lostWrites returns the acknowledged writes that a later read contradicts, also if a still later one has them.
// It does not use the model or generations.
func lostWrites(all []operation) (lost []operation) {
	var reads []operation
	removal := map[string]time.Duration{} // the first attempt
	for _, op := range all {
		if op.Kind == read && op.Outcome == done {
			reads = append(reads, op)
		}
		if op.Kind == remove && (op.Outcome == done || op.Outcome == unknown) {
			removal[op.Address] = min(op.Call, cmp.Or(removal[op.Address], math.MaxInt64))
		}
	}
	for _, op := range all {
		contradicts := func(r operation) bool {
			if r.Call <= op.Return || op.Kind != remove && r.Return >= cmp.Or(removal[op.Address], math.MaxInt64) {
				return false
			}
			_, present := slices.BinarySearch(r.Backends, op.Address)
			return present == (op.Kind == remove)
		}
		if op.Changed && slices.ContainsFunc(reads, contradicts) {
			lost = append(lost, op)
		}
	}
	return lost
}

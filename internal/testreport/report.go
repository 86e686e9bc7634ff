package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
)

// event is a line of `go test -json`; see `go doc test2json`.
type event struct {
	Action, Package, Test, Output string
}

// report collects the events of each package until its result is known.
type report struct {
	mu      sync.Mutex // guards the fields below while progress is printed
	out     io.Writer
	running map[string]*results // by package
	skips   skips

	passed, failed, skipped int // tests and subtests
}

// results holds a package's output. The output of tests that passed or were skipped is dropped.
type results struct {
	tests  []string            // in the order of their start
	output map[string][]string // output lines by test name; the key "" holds lines that belong to no test
}

func newReport(out io.Writer) *report {
	return &report{out: out, running: map[string]*results{}, skips: skips{}}
}

// read handles events until the stream ends. It prints other lines unchanged.
func (r *report) read(events io.Reader) error {
	for lines := bufio.NewReader(events); ; {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Output: string(line)}
		}
		r.handle(e)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// printProgress writes a line per interval until done is closed, because a cold build and the large packages
// are silent for a minute or more.
func (r *report) printProgress(interval time.Duration, done <-chan struct{}) {
	for elapsed := interval; ; elapsed += interval {
		select {
		case <-done:
			return
		case <-time.After(interval):
		}
		r.mu.Lock()
		activity := "compiling"
		if len(r.running) > 0 {
			activity = "running"
			for _, pkg := range slices.Sorted(maps.Keys(r.running)) {
				activity += " " + path.Base(pkg)
			}
		}
		fmt.Fprintf(r.out, "... %v: %s; %s\n", elapsed, r.counts(), activity)
		r.mu.Unlock()
	}
}

func (r *report) counts() string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped", r.passed, r.failed, r.skipped)
}

func (r *report) handle(e event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.Package == "" { // from the compiler
		fmt.Fprint(r.out, e.Output)
		return
	}
	p := r.running[e.Package]
	if p == nil {
		p = &results{output: map[string][]string{}}
		r.running[e.Package] = p
	}
	switch e.Action {
	case "run":
		p.tests = append(p.tests, e.Test)
	case "output":
		if !isProgress(e.Output) {
			p.output[e.Test] = append(p.output[e.Test], e.Output)
		}
	case "pass", "skip", "fail":
		r.finish(p, e)
	}
}

func isProgress(line string) bool {
	word, _, _ := strings.Cut(strings.TrimPrefix(line, "=== "), " ")
	return strings.HasPrefix(line, "=== ") && slices.Contains([]string{"RUN", "PAUSE", "CONT", "NAME"}, word)
}

// finish handles the result of a test or a package.
func (r *report) finish(p *results, e event) {
	switch {
	case e.Test == "":
		if e.Action == "fail" {
			r.failed += p.failures()
		}
		p.print(r.out, e.Action == "fail")
		delete(r.running, e.Package)
	case e.Action != "fail":
		before, _, after := cutResult(p.output[e.Test])
		if e.Action == "skip" {
			r.skips.add(e.Package, e.Test, before)
			r.skipped++
		} else {
			r.passed++
		}
		// Later output belongs to no test. It may be the panic of a goroutine.
		p.output[""] = append(p.output[""], after...)
		delete(p.output, e.Test)
	}
}

// failures returns how many tests in a failed package either failed or never finished. It returns at least 1, so that a
// package that does not build, for example, still counts as a failure.
func (p *results) failures() (n int) {
	for test := range p.output {
		if test != "" {
			n++
		}
	}
	return max(1, n)
}

// cutResult splits a test's output at its result line. result is "" if the test did not finish.
func cutResult(lines []string) (before []string, result string, after []string) {
	for i, line := range slices.Backward(lines) {
		word, _, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if word == "--- PASS" || word == "--- SKIP" || word == "--- FAIL" {
			return lines[:i], line, lines[i+1:]
		}
	}
	return lines, "", nil
}

// print writes a package's summary line. If the package failed, it first writes the output of the tests that failed or
// never finished.
func (p *results) print(out io.Writer, failed bool) {
	own := p.output[""]
	if !failed {
		fmt.Fprint(out, strings.Join(own[max(0, len(own)-1):], ""))
		return
	}
	for _, test := range p.tests {
		before, result, after := cutResult(p.output[test])
		if result == "" && len(before) > 0 {
			result = "--- UNFINISHED: " + test + "\n"
		}
		fmt.Fprint(out, result, strings.Join(before, ""), strings.Join(after, ""))
		delete(p.output, test) // print it only once, although -count lists a test several times
	}
	fmt.Fprint(out, strings.Join(own, ""))
}

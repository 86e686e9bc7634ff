// Command testselect prints the arguments with which go test repeats only the tests that can behave differently in another run.
//
//	testselect -seen PATTERNS thorough PACKAGES    those that a short run skips or shortens; the amounts must be the same
//	testselect -seen PATTERNS rights PACKAGES      those that ask for a right, or start another process
//
// PATTERNS names the packages of the earlier run. All tests of the other packages are selected.
//
// It follows the names that a test mentions through the test files of its package, and through the packages of helpers. It does
// not check types, so it can select a test too many.
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

const testenv = "github.com/cirque-lb/lb/internal/testing/testenv"

// reasons has the declarations whose use selects a test.
var reasons = map[string][]symbol{
	"thorough": {{"testing", "Short"}, {testenv, "Thorough"}},
	"rights":   {{testenv, "Need"}, {testenv, "Has"}, {testenv, "Binary"}, {"os/exec", "Command"}, {"os/exec", "CommandContext"}},
}

func main() {
	seen := flag.String("seen", "./...", "the `patterns` of the packages whose tests have run")
	flag.Parse()
	if flag.NArg() < 2 || reasons[flag.Arg(0)] == nil {
		fmt.Fprintln(os.Stderr, "usage: testselect [-seen PATTERNS] thorough|rights PACKAGES")
		os.Exit(2)
	}
	args, err := arguments(".", reasons[flag.Arg(0)], strings.Fields(*seen), flag.Args()[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "testselect:", err)
		os.Exit(1)
	}
	fmt.Println(strings.Join(args, " "))
}

// arguments returns the flag -run, and those of the packages that have a selected test, in their order.
func arguments(dir string, reasons []symbol, seenPatterns, patterns []string) ([]string, error) {
	seen, err := list(dir, seenPatterns...)
	if err != nil {
		return nil, err
	}
	tested, err := list(dir, patterns...)
	if err != nil {
		return nil, err
	}
	all, err := list(dir, "./...")
	if err != nil {
		return nil, err
	}
	helpers := slices.DeleteFunc(all, func(p listed) bool { return !slices.Contains(p.Deps, "testing") })
	g, err := readGraph(tested, helpers)
	if err != nil {
		return nil, err
	}
	names := map[string]bool{}
	var packages []string
	for _, p := range tested {
		isSeen := slices.ContainsFunc(seen, func(s listed) bool { return s.ImportPath == p.ImportPath })
		differs := func(name string) bool { return g.reaches(symbol{p.ImportPath, name}, reasons) }
		isWhole := !isSeen || differs("TestMain") || differs("init")
		for _, test := range g.tests[p.ImportPath] {
			if isWhole || differs(test) {
				names[test] = true
				packages = append(packages, p.ImportPath)
			}
		}
	}
	run := `-run=^(` + strings.Join(slices.Sorted(maps.Keys(names)), "|") + `)$`
	return append([]string{run}, slices.Compact(packages)...), nil
}

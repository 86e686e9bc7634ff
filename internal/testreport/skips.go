package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// skips maps each reason for skipping to the names of the tests that gave it.
type skips map[string][]string

// logLine matches the first line of a message of t.Log or t.Skip.
var logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// scriptSkip matches the command with which a testscript skips itself. Such a test logs its whole script as one message.
var scriptSkip = regexp.MustCompile(`^\s+> .*\bskip '(.*)'`)

// add records a skipped test. The reason is the last message that the test logged.
func (s skips) add(pkg, test string, output []string) {
	message := "no message"
	for _, line := range output {
		if m := logLine.FindStringSubmatch(line); m != nil && m[1] != "" {
			message = m[1]
		} else if m := scriptSkip.FindStringSubmatch(line); m != nil {
			message = m[1]
		}
	}
	s[message] = append(s[message], path.Base(pkg)+"."+test)
}

// maxReasons is how many reasons for skipping get their own line in the summary.
const maxReasons = 4

// printSummary writes the most frequent reasons for skipping, and counts the rest in one line.
func (s skips) printSummary(out io.Writer) {
	if len(s) == 0 {
		return
	}
	fmt.Fprintln(out, "skipped:")
	s = s.printRights(out)
	reasons := slices.SortedFunc(maps.Keys(s), func(a, b string) int {
		return cmp.Or(len(s[b])-len(s[a]), strings.Compare(a, b))
	})
	others := 0
	for i, reason := range reasons {
		if i < maxReasons {
			fmt.Fprintf(out, "%5d  %s\n", len(s[reason]), reason)
		} else {
			others += len(s[reason])
		}
	}
	if others > 0 {
		fmt.Fprintf(out, "%5d  for other reasons; `make test SKIPS=.ci/skips` lists what is missing\n", others)
	}
}

// printRights writes one line for all tests that testenv.Need has skipped, because they share one fix. It returns the other skips.
func (s skips) printRights(out io.Writer) (others skips) {
	others = skips{}
	var rights []string
	count := 0
	for reason, tests := range s {
		if list, found := strings.CutPrefix(reason, "needs rights: "); found {
			rights = append(rights, strings.Split(list, ", ")...)
			count += len(tests)
		} else {
			others[reason] = tests
		}
	}
	if count > 0 {
		slices.Sort(rights)
		fmt.Fprintf(out, "%5d  needs rights (%s): run `make test ARGS=-count=1` as root on a host, or in a container with --privileged\n",
			count, strings.Join(slices.Compact(rights), ", "))
	}
	return others
}

// printRejected writes each reason that is not accepted, with one of its tests, and returns the number of such tests.
func (s skips) printRejected(out io.Writer, accepted func(reason string) bool) (rejected int) {
	for _, reason := range slices.Sorted(maps.Keys(s)) {
		if tests := s[reason]; !accepted(reason) {
			rejected += len(tests)
			fmt.Fprintf(out, "%5d  NOT LISTED: %s (%s)\n", len(tests), reason, slices.Min(tests))
		}
	}
	return rejected
}

// readAccepted reads a list of skips. Without a file, every skip is accepted.
func readAccepted(file string) (func(message string) bool, error) {
	if file == "" {
		return func(string) bool { return true }, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read the accepted skips: %w", err)
	}
	return func(message string) bool {
		for line := range strings.Lines(string(text)) {
			line = strings.TrimSpace(line)
			if line != "" && line[0] != '#' && strings.HasPrefix(message, line) {
				return true
			}
		}
		return false
	}, nil
}

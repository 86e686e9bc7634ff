package main

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// skips has the names of the skipped tests, by their message.
type skips map[string][]string

// logLine matches the first line of a message of t.Log or t.Skip.
var logLine = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// add records a skipped test. Its last message is that of t.Skip.
func (s skips) add(pkg, test string, output []string) {
	message := "no message"
	for _, line := range output {
		if m := logLine.FindStringSubmatch(line); m != nil && m[1] != "" {
			message = m[1]
		}
	}
	s[message] = append(s[message], path.Base(pkg)+"."+test)
}

// print writes a line per message, with its number of tests. It returns the number of skips
// that are not accepted.
func (s skips) print(out io.Writer, accepted func(message string) bool) (rejected int) {
	if len(s) > 0 {
		fmt.Fprintln(out, "skipped:")
	}
	for _, message := range slices.Sorted(maps.Keys(s)) {
		tests, mark := s[message], ""
		names := slices.Min(tests)
		if len(tests) > 1 {
			names += ", ..."
		}
		if !accepted(message) {
			rejected += len(tests)
			mark = "NOT LISTED: "
		}
		fmt.Fprintf(out, "%5d  %s%s (%s)\n", len(tests), mark, message, names)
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
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' && strings.HasPrefix(message, line) {
				return true
			}
		}
		return false
	}, nil
}

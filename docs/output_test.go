package docs_test

import (
	"encoding/base64"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// checkOutput compares the console blocks of one page with the results of the function run in testdata/world.
// With UPDATE=1 it rewrites the blocks that differ, and no others, so that new times alone change no page.
func checkOutput(t *testing.T, running []block, results []string) {
	t.Helper()
	for i, b := range slices.Backward(running) { // a rewritten block moves those below it
		output, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(results[i], b.place()+" "))
		if err != nil {
			t.Fatalf("%s: %v", b.place(), err)
		}
		got := b.shown(string(output))
		switch {
		case b.language != "console" || b.matches(got):
		case strings.Count("\n"+got, "\n$ ") != strings.Count("\n"+b.text, "\n$ "):
			t.Errorf("%s: a command did not run, or its output lacks the final newline:\n%s", b.place(), got)
		case os.Getenv("UPDATE") != "":
			b.rewrite(t, got)
		default:
			t.Errorf("%s: the output has changed; UPDATE=1 records it. Got:\n%s\nThe page has:\n%s", b.place(), got, b.text)
		}
	}
}

// hostNote matches the notes about the machine of the test, which lacks the user and the limits of the package.
var hostNote = regexp.MustCompile(`^note: (a worker can open|workers run as)`)

// shown returns output as a page shows it.
func (b block) shown(output string) string {
	var s strings.Builder
	for line := range strings.Lines(output) {
		line = strings.TrimRight(line, " \r\n")
		if !hostNote.MatchString(line) && (b.omit == "" || !regexp.MustCompile(b.omit).MatchString(line)) {
			s.WriteString(line + "\n")
		}
	}
	return strings.Trim(s.String(), "\n") + "\n"
}

// volatile matches what differs between any two runs. Configured durations, counts, addresses and states are not
// among it; a block in which they vary has the directive "varies".
var volatile = regexp.MustCompile(strings.Join([]string{
	`\b(bbr|cubic|reno)$`, // depends on the kernel
	`\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)?)?`,
	`\w{3}, \d\d \w{3} \d{4} \d\d:\d\d:\d\d GMT`,
	`\bup (\d+[hms])+\b`,
	`\b[0-9a-f]{12,}\b`,
	`on \d+ workers?`, // follows the number of CPUs
}, "|"))

// matches reports whether the block shows this output. It ignores the widths of columns, which follow masked values.
func (b block) matches(output string) bool {
	mask := func(text string) (lines []string) {
		for line := range strings.Lines(text) {
			line = volatile.ReplaceAllString(strings.Join(strings.Fields(line), " "), "*")
			if b.varies != "" {
				line = regexp.MustCompile(b.varies).ReplaceAllString(line, "*")
			}
			if line != "" {
				lines = append(lines, line)
			}
		}
		return lines
	}
	return slices.Equal(mask(b.text), mask(output))
}

// rewrite replaces the text of the block in its page.
func (b block) rewrite(t *testing.T, text string) {
	t.Helper()
	page, err := os.ReadFile(b.page)
	if err != nil {
		t.Fatal(err)
	}
	lines := slices.Replace(strings.SplitAfter(string(page), "\n"), b.line, b.line+strings.Count(b.text, "\n"), text)
	if err := os.WriteFile(b.page, []byte(strings.Join(lines, "")), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyTimesAndIDsMayDifferFromAPage(t *testing.T) {
	t.Parallel()
	b := block{varies: `row \d+`, text: "serving  up 4s\n10.0.1.2:80  down  1/2  every 2s  2026-12-27T13:06:18Z\nrow 7  0123456789abcdef\n"}
	for _, c := range []struct {
		from, to string
		want     bool
	}{
		{"up 4s", "up 1m10s", true},
		{"13:06:18Z", "09:00:00+01:00", true},
		{"0123456789abcdef", "fedcba9876543210", true},
		{"row 7  ", "row 7364 ", true},
		{"down", "up", false},
		{"1/2", "2/2", false},
		{"every 2s", "every 3s", false},
		{"10.0.1.2", "10.0.1.3", false},
		{"serving  up 4s\n", "", false},
		{"\nrow", "\nproblem: new\nrow", false},
	} {
		if got := b.matches(strings.Replace(b.text, c.from, c.to, 1)); got != c.want {
			t.Errorf("%q instead of %q: matches is %v, want %v", c.to, c.from, got, c.want)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// goTest runs the tests of a package in testdata. list is the text of the accepted skips; "": no list.
func goTest(t *testing.T, pkg, list string) (string, error) {
	t.Helper()
	file := ""
	if list != "" {
		file = filepath.Join(t.TempDir(), "skips")
		if err := os.WriteFile(file, []byte(list), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var out strings.Builder
	err := run(&out, file, []string{"go", "test", "-json", "-vet=off", "./testdata/" + pkg})
	return out.String(), err
}

func TestTheOutputEndsWithTheSkippedTestsAndTheCounts(t *testing.T) {
	out, err := goTest(t, "skips", "")
	want := regexp.MustCompile(`^ok  \t\S+/skips\t.*
skipped:
    2  needs root
    1  needs pebble: not found
2 passed, 0 failed, 3 skipped
$`)
	if err != nil || !want.MatchString(out) {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestRareReasonsShareOneLine(t *testing.T) {
	var out strings.Builder
	skips{"a": {"1"}, "b": {"2"}, "c": {"3"}, "d": {"4"}, "e": {"5"}, "f": {"6", "7"}}.printSummary(&out)
	if want := "skipped:\n    2  f\n    1  a\n    1  b\n    1  c\n    2  for other reasons"; !strings.HasPrefix(out.String(), want) {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
}

func TestMissingRightsShareOneLineWithTheirFix(t *testing.T) {
	var out strings.Builder
	skips{"needs rights: BPF, mounts": {"1", "2"}, "needs rights: BPF": {"3"}, "a": {"4"}}.printSummary(&out)
	want := regexp.MustCompile(`^skipped:\n    3  needs rights \(BPF, mounts\): .*--privileged\n    1  a\n$`)
	if !want.MatchString(out.String()) {
		t.Errorf("got\n%s", &out)
	}
}

func TestASkipThatIsNotListedFails(t *testing.T) {
	out, err := goTest(t, "skips", "# needs pebble\n\nneeds root\n")
	if err == nil || !strings.Contains(out, "NOT LISTED: needs pebble") || strings.Contains(out, "NOT LISTED: needs root") {
		t.Errorf("%v\n%s", err, out)
	}
	if out, err := goTest(t, "skips", "needs pebble\nneeds root\n"); err != nil {
		t.Errorf("with a complete list: %v\n%s", err, out)
	}
}

func TestFailuresKeepTheirOutput(t *testing.T) {
	testenv.SkipIfShort(t)
	for pkg, want := range map[string]string{
		"fails":  `(?s)^--- FAIL: TestFails .*got 1, want 2\n--- UNFINISHED: TestCrashes\npanic: in a goroutine.*\nFAIL\t\S+/fails\t.*\n1 passed, 2 failed, 0 skipped\n$`,
		"broken": `(?s)undefined: missing.*\nFAIL\t\S+/broken \[build failed\].*\n0 passed, 1 failed, 0 skipped\n$`,
	} {
		out, err := goTest(t, pkg, "")
		if err == nil || !regexp.MustCompile(want).MatchString(out) || strings.Contains(out, "noise") {
			t.Errorf("%s: %v\n%s", pkg, err, out)
		}
	}
}

func TestASkippedScriptCountsUnderItsReason(t *testing.T) {
	s := skips{}
	s.add("cmd/lbctl", "TestRealDaemon/adopt", []string{"    testscript.go:609: WORK=/tmp/adopt\n", "        > [short] skip 'needs root'\n"})
	if len(s["needs root"]) != 1 {
		t.Errorf("got %q", s)
	}
}

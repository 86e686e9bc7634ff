package repo

import (
	"errors"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A suite whose directory was renamed would never be due again.
func TestEachSuiteHasAnOccasion(t *testing.T) {
	t.Parallel()
	table, err := os.ReadFile("test/suite")
	rows := regexp.MustCompile(`(?m)^(e2e|bench) +\|.*`).FindAllString(string(table), -1)
	if len(rows) == 0 {
		t.Fatalf("test/suite has no rows (%v)", err)
	}
	for _, row := range rows {
		cells := strings.Split(row, "|")
		if len(cells) != 7 || strings.TrimSpace(cells[5]) == "" {
			t.Errorf("no occasion in: %s", row)
			continue
		}
		for occasion := range strings.FieldsSeq(cells[5]) {
			if _, err := os.Stat(occasion); err != nil && !slices.Contains([]string{"ci", "release", "weekly"}, occasion) {
				t.Errorf("suite %s: %q is neither ci, release, weekly nor a directory", strings.TrimSpace(cells[1]), occasion)
			}
		}
	}
}

// suiteWords runs a query of test/suite about the suites that pass or fail.
func suiteWords(t *testing.T, query ...string) []string {
	t.Helper()
	out, err := exec.Command("test/suite", append([]string{"e2e"}, query...)...).Output()
	if err != nil {
		t.Fatalf("test/suite e2e %v: %v", query, err)
	}
	return strings.Fields(string(out))
}

// A suite that runs only by hand stops working without anybody noticing.
func TestEachSuiteThatPassesOrFailsRunsOnASchedule(t *testing.T) {
	t.Parallel()
	scheduled := slices.Concat(suiteWords(t, "due", "ci"), suiteWords(t, "due", "release"), suiteWords(t, "due", "weekly"))
	for _, suite := range submatches(t, "test/suite", `(?m)^e2e +\| (\S+)`) {
		if !slices.Contains(scheduled, suite) {
			t.Errorf("the suite %s has none of the occasions ci, release and weekly", suite)
		}
	}
	for _, occasion := range []string{"release", "weekly"} {
		submatches(t, ".github/workflows/"+occasion+".yml", `with: \{ occasion: (`+occasion+`) \}`)
	}
}

func TestAShortFormNeedsThePackagesOfItsSuite(t *testing.T) {
	t.Parallel()
	if got := suiteWords(t, "packages", "busy-cluster-short"); !slices.Equal(got, []string{"bird2", "nftables", "e2fsprogs"}) {
		t.Errorf("the packages are %q", got)
	}
}

// A suite that drew its own seed would make the release gate search again.
func TestSuitesTakeTheirSeedFromTheGate(t *testing.T) {
	t.Parallel()
	out, _ := exec.Command("grep", "-rhE", "--include=*.go", `flag\.Uint64(Var)?\(.*"seed"`, "test").Output()
	flags := slices.Collect(strings.Lines(string(out)))
	if len(flags) == 0 {
		t.Fatal("no suite has the flag -seed")
	}
	for _, line := range flags {
		if !strings.Contains(line, "testenv.Seed()") && !strings.Contains(line, "grep") {
			t.Errorf("the default is not testenv.Seed() in: %s", line)
		}
	}
}

// The gate also runs all tests, so the same holds for them.
func TestTestsTakeTheirSeedFromTheGate(t *testing.T) {
	t.Parallel()
	const ownSeed = `(\bseed :?= (.*, )?|NewPCG\()(uint64\(time\.Now|rand\.Uint64\()`
	out, err := exec.Command("grep", "-rnE", "--include=*_test.go", "--exclude-dir=.git", ownSeed, ".").Output()
	if exit, _ := errors.AsType[*exec.ExitError](err); exit == nil || exit.ExitCode() != 1 { // 1: no line matches
		t.Errorf("call testenv.Seed() in these lines (error: %v):\n%s", err, out)
	}
}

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

func TestTheWeeklyWorkflowRunsTheWeeklySuites(t *testing.T) {
	t.Parallel()
	due, err := exec.Command("test/suite", "e2e", "due", "weekly").Output()
	workflow, unread := os.ReadFile(".github/workflows/weekly.yml")
	if err := errors.Join(err, unread); err != nil {
		t.Fatal(err)
	}
	var scheduled []string
	for _, match := range regexp.MustCompile(`\{ suite: ([\w-]+)`).FindAllSubmatch(workflow, -1) {
		scheduled = append(scheduled, string(match[1]))
	}
	if want := strings.Fields(string(due)); !slices.Equal(scheduled, want) {
		t.Errorf("the workflow runs %v, but test/suite lists %v", scheduled, want)
	}
}

package repo

import (
	"os"
	"regexp"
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
			if _, err := os.Stat(occasion); err != nil && occasion != "ci" && occasion != "release" {
				t.Errorf("suite %s: %q is neither ci, release nor a directory", strings.TrimSpace(cells[1]), occasion)
			}
		}
	}
}

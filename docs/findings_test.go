package docs_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestTheListOfFindingsHasOneLinePerScript(t *testing.T) {
	page, err := os.ReadFile("../findings/README.md")
	if err != nil {
		t.Fatal(err)
	}
	var listed []string
	for _, line := range regexp.MustCompile(`(?m)^- \[.+\]\((.+\.sh)\): \S`).FindAllSubmatch(page, -1) {
		listed = append(listed, "../findings/"+string(line[1]))
	}
	slices.Sort(listed)
	scripts, _ := filepath.Glob("../findings/*.sh")
	if diff := cmp.Diff(scripts, listed); diff != "" {
		t.Errorf("findings/README.md differs from its directory (-scripts +lines):\n%s", diff)
	}
}

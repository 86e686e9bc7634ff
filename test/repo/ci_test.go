package repo

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// submatches returns the first group of each match in a file, and fails if there is none.
func submatches(t *testing.T, file, pattern string) (all []string) {
	t.Helper()
	text, err := os.ReadFile(file)
	for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
		all = append(all, string(match[1]))
	}
	if all == nil {
		t.Fatalf("nothing in %s matches %s (%v)", file, pattern, err)
	}
	return all
}

func TestHostedCIRunsEveryPart(t *testing.T) {
	t.Parallel()
	defined := submatches(t, ".ci/run", `(?m)^part_(\w+)\(\)`)
	lists := submatches(t, ".ci/run", `(?m)^(?:named_)?parts=\(([^)]*)\)`)
	if local := strings.Fields(strings.Join(lists, " ")); !slices.Equal(local, defined) {
		t.Errorf(".ci/run lists %v, but defines %v", local, defined)
	}
	if hosted := strings.Split(submatches(t, ".github/workflows/ci.yml", `part: \[(.*)\]`)[0], ", "); !slices.Equal(hosted, defined) {
		t.Errorf("ci.yml runs %v, but .ci/run defines %v", hosted, defined)
	}
}

// The first process of a hosted container is tail, which reaps no orphans. Tests would take them for live processes.
func TestHostedContainersHaveAnInitProcess(t *testing.T) {
	t.Parallel()
	workflows, _ := filepath.Glob(".github/workflows/*.yml")
	for _, file := range workflows {
		if text, _ := os.ReadFile(file); !strings.Contains(string(text), "runs-on:") {
			continue // it only calls another workflow
		}
		for _, container := range submatches(t, file, `(?m)^ +container:(.*)`) {
			if !strings.Contains(container, "--init") {
				t.Errorf("%s: add --init to the options of%s", file, container)
			}
		}
	}
}

func TestDependabotUpdatesEveryModule(t *testing.T) {
	t.Parallel()
	var files []string
	for depth := range 4 {
		found, _ := filepath.Glob(strings.Repeat("*/", depth) + "go.mod")
		files = append(files, found...)
	}
	patterns := strings.Split(submatches(t, ".github/dependabot.yml", `directories: \[(.*)\]`)[0], ", ")
	for _, file := range files {
		if strings.HasPrefix(file, "bin/") || strings.HasPrefix(file, "dist/") { // the suites download sources there
			continue
		}
		dir := path.Dir("/" + file)
		if !slices.ContainsFunc(patterns, func(pattern string) bool {
			matches, _ := path.Match(pattern, dir)
			return matches
		}) {
			t.Errorf("add %s to the directories in .github/dependabot.yml", dir)
		}
	}
}

package repo

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

// The limits of a package, without its tests.
const (
	packageLines = 9000
	packageFiles = 55
)

func TestNoPackageExceedsItsSize(t *testing.T) {
	lines, files := map[string]int{}, map[string]int{}
	for file, text := range goFiles(t) {
		if !strings.HasSuffix(file, "_test.go") {
			lines[filepath.Dir(file)] += bytes.Count(text, []byte("\n"))
			files[filepath.Dir(file)]++
		}
	}
	for pkg := range files {
		if lines[pkg] > packageLines || files[pkg] > packageFiles {
			t.Errorf("%s has %d lines in %d files, at most %d in %d: give a part of it a package of its own",
				pkg, lines[pkg], files[pkg], packageLines, packageFiles)
		}
	}
}

// columns is the limit of a line of Go. A tab counts as one.
const columns = 140

// wideLimit is how many lines may exceed it. It only falls: a change that lowers the count lowers the limit.
const wideLimit = 1415

func TestWideLinesOnlyBecomeFewer(t *testing.T) {
	found := 0
	for file, text := range goFiles(t) {
		for n, line := range bytes.Split(text, []byte("\n")) {
			if width := utf8.RuneCount(line); width > columns {
				found++
				if os.Getenv("LIST") != "" {
					t.Logf("%s:%d: %d columns", file, n+1, width)
				}
			}
		}
	}
	if found > wideLimit {
		t.Errorf("%d lines have more than %d columns, at most %d may: LIST=1 go test ./test/repo -run Wide lists them", found, columns, wideLimit)
	}
	t.Logf("%d lines have more than %d columns, at most %d may", found, columns, wideLimit)
}

// goFiles maps the tracked Go files to their content, without generated ones.
func goFiles(t *testing.T) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	for _, file := range trackedText(t) {
		if filepath.Ext(file) != ".go" {
			continue
		}
		text, err := os.ReadFile(file)
		if os.IsNotExist(err) { // removed, and not committed yet
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		files[file] = text
	}
	return files
}

func TestTheMakefileHasFewTargetsAndBeginsWithRunAndTest(t *testing.T) {
	text, err := os.ReadFile("Makefile")
	if err != nil {
		t.Fatal(err)
	}
	var targets []string
	for _, rule := range regexp.MustCompile(`(?m)^(\w[\w ./-]*):(?:[^=]|$)`).FindAllSubmatch(text, -1) {
		targets = append(targets, strings.Fields(string(rule[1]))...)
	}
	targets = slices.Compact(targets) // a target with variables of its own has several lines
	if len(targets) > 15 {
		t.Errorf("the Makefile has the %d targets %v, at most 15: add a row to test/suite instead", len(targets), targets)
	}
	if len(targets) < 2 || targets[0] != "run" || targets[1] != "test" {
		t.Errorf("the targets are %v, want run and test first", targets)
	}
}

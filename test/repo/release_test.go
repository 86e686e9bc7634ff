package repo

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestAReleasePassesOnlyIfItsSuitesPassedWithItsFiles(t *testing.T) {
	t.Parallel()
	testenv.NeedPrograms(t, "git")
	// The go command needs the user's environment for its cache, but git must ignore the user's settings.
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "GIT_") })
	env = append(env, "GIT_CONFIG_GLOBAL=/dev/null")
	const lists = `[ "$2" != due ] || exec echo one 1; `
	for _, c := range []struct {
		name, suite string
		passes      bool
	}{
		{"the suite passes", lists, true},
		{"ci passes", `[ "$2" != due ] || exec echo ci 1`, true},
		{"the suite is skipped", lists + "exit 77", false},
		{"the list of suites fails", "exit 1", false},
		{"a file is edited meanwhile", lists + "echo >>test/suite", false},
		{"a change of the product is committed meanwhile", lists + "echo var x int >>main.go; git commit -qam later", false},
		{"a comment is committed meanwhile", lists + "echo // why >>main.go; git commit -qam later", true},
		{"a directive is committed meanwhile", lists + "echo //go:build never >>main.go; git commit -qam later", false},
		{"an old form of directive is committed meanwhile", lists + "echo // +build never >>main.go; git commit -qam later", false},
		{"a string that looks like a comment changes meanwhile", lists + "sed -i s/old/new/ main.go; git commit -qam later", false},
		{"a BPF object is committed meanwhile", lists + "echo >>xdp.o; git commit -qam later", false},
		{"a change of a suite is committed meanwhile", lists + "echo >>test/suite; git commit -qam later", true},
		{"a change of a suite is committed during ci",
			`[ "$2" != due ] || exec echo ci 1; echo >>test/suite; git commit -qam later`, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			script, err := os.ReadFile("test/release")
			err = errors.Join(err, os.CopyFS(filepath.Join(dir, "internal/testing/codehash"), os.DirFS("internal/testing/codehash")),
				os.WriteFile(filepath.Join(dir, "release"), script, 0o644),
				os.WriteFile(filepath.Join(dir, "suite"), []byte("#!/bin/sh\n"+c.suite+"\n"), 0o644))
			if err != nil {
				t.Fatal(err)
			}
			run := exec.Command("sh", "-ec", `install -Dt test release suite; echo bin >.gitignore; touch xdp.o
				echo 'const s = "// old"' >main.go
				git init -q; git config user.name test; git config user.email test@example.org; git add .; git commit -qm first
				test/release || true; git reset -q --hard "$(git rev-list --max-parents=0 HEAD)"
				git add .; git commit --allow-empty -qm results; git clone -q . bin/elsewhere; bin/elsewhere/test/release -table`)
			run.Dir, run.Env = dir, env
			out, err := run.CombinedOutput()
			if (err == nil) != c.passes || !strings.Contains(string(out), "release: ") {
				t.Errorf("test/release: %v\n%s", err, out)
			}
		})
	}
}

// A change to such a file would alter the programs, and yet leave the recorded results valid.
func TestTheProgramsContainNoFileThatAReleaseIgnores(t *testing.T) {
	t.Parallel()
	script, err := os.ReadFile("test/release")
	if err != nil {
		t.Fatal(err)
	}
	_, pattern, _ := strings.Cut(string(script), "not_product=$'")
	pattern, _, _ = strings.Cut(pattern, "'")
	ignored := regexp.MustCompile(strings.ReplaceAll(pattern, `\\`, `\`))
	const format = `{{range .GoFiles}}{{$.ImportPath}}/{{.}} {{end}}{{range .EmbedFiles}}{{$.ImportPath}}/{{.}} {{end}}`
	files, err := exec.Command("go", "list", "-deps", "-f", format, "./cmd/...").Output()
	if err != nil {
		t.Fatal(err)
	}
	for file := range strings.FieldsSeq(string(files)) {
		if path, isOurs := strings.CutPrefix(file, module); isOurs && ignored.MatchString("\t"+path) {
			t.Errorf("%s is part of a program, but test/release does not count it as part of the product", path)
		}
	}
}

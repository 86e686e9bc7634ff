package docs_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var goVersion = regexp.MustCompile(`(?m)^go \S+$`)

// The programs of the guide on filters are a module that builds and whose test
// passes, as they are written there.
func TestTheFilterOfTheGuideWorks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(file, text string) {
		t.Helper()
		path := filepath.Join(dir, file)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	files := map[string]string{
		"package greet\n": "greet/greet.go", "package main\n": "main.go", "package greet_test\n": "greet/greet_test.go",
	}
	for _, b := range blocks(t, "../examples/README.md") {
		for begin, file := range files {
			if b.language == "go" && strings.HasPrefix(b.text, begin) {
				write(file, b.text)
				delete(files, begin)
			}
		}
	}
	if len(files) > 0 {
		t.Fatalf("the guide lacks %v", files)
	}
	mod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	sum, err := os.ReadFile("../go.sum")
	if err != nil {
		t.Fatal(err)
	}
	// The filter is a module of its own, so it cannot import internal packages. This tree stays the main module, with
	// another go.mod: go then reuses the packages of the other tests, and needs no module that they do not need.
	write("go.mod", "module example.com/edge\n\n"+goVersion.FindString(string(mod))+"\n")
	write("tree.mod", fmt.Sprintf("%s\nrequire example.com/edge v0.0.0\nreplace example.com/edge => %q\n", mod, dir))
	write("tree.sum", string(sum))
	// The flags come from the environment of this test. vet would analyze all dependencies again.
	c := exec.Command("go", "test", "-vet=off", "-modfile", filepath.Join(dir, "tree.mod"), "example.com/edge", "example.com/edge/greet")
	c.Env = append(os.Environ(), "GOWORK=off")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", c, err, out)
	}
}

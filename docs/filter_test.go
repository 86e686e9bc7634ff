package docs_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var goVersion = regexp.MustCompile(`(?m)^go (\S+)$`)

// The programs of the guide on filters are a module that builds and whose test
// passes, as they are written there.
func TestTheFilterOfTheGuideWorks(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it builds an lbd")
	}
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
	files := map[string]string{"package greet\n": "greet/greet.go", "package main\n": "main.go", "package greet_test\n": "greet/greet_test.go"}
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
	repo, _ := filepath.Abs("..")
	mod, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	sum, err := os.ReadFile("../go.sum")
	if err != nil {
		t.Fatal(err)
	}
	// A module of its own, with the dependencies of this tree. In a workspace, go uses the
	// packages that it has already compiled for the other tests.
	write("go.mod", strings.Replace(string(mod), "module github.com/cirque-lb/lb\n", "module example.com/edge\n", 1))
	write("go.sum", string(sum))
	write("go.work", "go "+goVersion.FindStringSubmatch(string(mod))[1]+"\nuse (\n\t.\n\t"+repo+"\n)\n")
	// The flags come from the environment of this test. vet would analyze all dependencies again.
	c := exec.Command("go", "test", "-vet=off", "-ldflags=-s", "./...")
	c.Dir, c.Env = dir, append(os.Environ(), "GOPROXY=off", "GOWORK="+filepath.Join(dir, "go.work"))
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", c, err, out)
	}
}

package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A new dependency of lbd breaks these modules. This test says so without building them, which the suite filters does.
func TestTheExampleModulesRequireWhatLbdNeeds(t *testing.T) {
	const format = "{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}{{end}}{{end}}"
	needed, err := exec.Command("go", "list", "-deps", "-f", format, "./cmd/lbd").Output()
	if err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob("examples/*/go.mod")
	if len(files) == 0 || len(needed) == 0 {
		t.Fatalf("found the modules %v, and %d bytes of dependencies", files, len(needed))
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(needed)) {
			if want := strings.TrimSpace(line); !strings.Contains(string(text), want) {
				t.Errorf("%s lacks %s: run go -C %s mod tidy", file, want, filepath.Dir(file))
				break
			}
		}
	}
}

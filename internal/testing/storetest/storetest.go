// Package storetest builds lbd-store for the tests that need it.
package storetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// Install builds lbd-store once, and puts it into the PATH of this process and its children.
func Install(t testing.TB) {
	t.Helper()
	if err := install(); err != nil {
		t.Fatal(err)
	}
}

// The tests of all packages share bin/test of the repository, so that go links the program only after a change.
var install = sync.OnceValue(func() error {
	list := exec.Command("go", "list", "-m", "-f", "{{.Dir}}")
	list.Dir = source
	root, err := list.Output()
	if err != nil {
		return fmt.Errorf("find the repository: %w", err)
	}
	dir := filepath.Join(strings.TrimSpace(string(root)), "bin", "test")
	build := exec.Command("go", "build", "-buildvcs=false", "-o", dir+"/", "./cmd/lbd-store")
	build.Dir = filepath.Dir(filepath.Dir(dir))
	build.Env = append(os.Environ(), "CGO_ENABLED=0") // as in the packages, also under the race detector
	unlock, err := lock(dir)
	if err != nil {
		return err
	}
	defer func() { _ = unlock() }()
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build lbd-store: %w\n%s", err, out)
	}
	return os.Setenv("PATH", dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
})

// source is the directory of the package under test, which the test may leave.
var source, _ = os.Getwd()

// lock excludes the tests of other packages.
func lock(dir string) (unlock func() error, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	return f.Close, syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
}

package testenv

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// Binary returns the absolute path of lbd, lbctl, lbd-signer or lbd-store. Without LBD_TEST_BIN, the first call builds them.
func Binary(t testing.TB, name string) string {
	t.Helper()
	dir, err := binaries()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, name)
	// go test records the files that a test examines, so another binary invalidates its cached result.
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%v: run `make build`, or unset LBD_TEST_BIN", err)
	}
	return path
}

// Install copies binaries to a directory that is removed after the test, and returns it. Unlike a checkout in a home
// directory, every user can reach it and only its owner can change it, as workers and upgrades require.
func Install(t testing.TB, names ...string) (dir string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "lbd") // t.TempDir is private, and too long for the path of a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if err := CopyProgram(Binary(t, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// CopyProgram copies a file, and lets every user execute the copy.
func CopyProgram(from, to string) error {
	// A child of another test would inherit the open file, and the kernel starts no program that is open for writing (ETXTBSY).
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Chmod(0o755), out.Close())
}

var binaries = sync.OnceValues(func() (string, error) {
	if dir := os.Getenv("LBD_TEST_BIN"); dir != "" {
		return dir, nil
	}
	return build()
})

// build writes to bin/test of the repository. The tests of all packages share it, so that go links only after a change.
func build() (dir string, err error) {
	root, unlock, err := lockModule()
	if err != nil {
		return "", err
	}
	defer unlock()
	dir = filepath.Join(root, "bin", "test")
	if _, err := runGo(root, "build", "-buildvcs=false", "-ldflags=-s", "-o", dir+"/", "./cmd/..."); err != nil {
		return "", err
	}
	return dir, dependOnSources(root)
}

var tools sync.Map // the name of a tool to the function that returns its path

// Tool returns the absolute path of a tool of go.mod. The first call builds it.
func Tool(t testing.TB, name string) string {
	t.Helper()
	once, _ := tools.LoadOrStore(name, sync.OnceValues(func() (string, error) {
		root, unlock, err := lockModule()
		if err != nil {
			return "", err
		}
		defer unlock()
		return runGo(root, "tool", "-n", name)
	}))
	path, err := once.(func() (string, error))()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// lockModule excludes the builds of other test processes. go writes a binary in place, so a second build would keep the
// file open while the first caller starts it (ETXTBSY).
func lockModule() (root string, unlock func() error, err error) {
	if root, err = runGo(source, "list", "-m", "-f", "{{.Dir}}"); err != nil {
		return "", nil, err
	}
	lock, err := os.Open(root)
	if err != nil {
		return "", nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", nil, errors.Join(fmt.Errorf("lock %s: %w", root, err), lock.Close())
	}
	return root, lock.Close, nil
}

// dependOnSources reads the directories of the binaries' packages, so that an edit there invalidates the cached result of the test.
func dependOnSources(root string) error {
	dirs, err := runGo(root, "list", "-buildvcs=false", "-deps", "-f", "{{if and .Module .Module.Main}}{{.Dir}}{{end}}", "./cmd/...")
	if err != nil {
		return err
	}
	for dir := range strings.SplitSeq(dirs, "\n") {
		if _, err := os.ReadDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// source is the directory of the package under test, which the test may leave.
var source, _ = os.Getwd()

func runGo(dir string, args ...string) (string, error) {
	var stderr strings.Builder
	c := exec.Command("go", args...)
	c.Dir, c.Stderr = dir, &stderr
	c.Env = append(os.Environ(), "CGO_ENABLED=0") // as in the packages, also under the race detector
	out, err := c.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", c, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}

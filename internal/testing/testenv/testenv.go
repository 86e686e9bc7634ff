// Package testenv gives tests the binaries that they run, and decides which tests a run includes. There are three lengths:
//
//   - `make test` passes -short, which keeps the quick unit tests and one test with real daemons for each feature.
//   - A plain `go test` adds the slower variations, which call SkipIfShort.
//   - LBD_TEST_THOROUGH=1 adds the long scenarios, which call NeedThorough, and makes the random tests longer.
//
// A test calls Need for the rights that a host may deny, and NeedPrograms for other software.
//
// Binary and Install share one build of lbd, lbctl and lbd-store. `make test` names its directory in LBD_TEST_BIN.
package testenv

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"testing"
)

// Thorough reports whether this is the long run.
func Thorough() bool { return os.Getenv("LBD_TEST_THOROUGH") != "" }

// Amount returns a number of rounds, a size or a duration: the first one in the long run, else the second one.
func Amount[T any](thorough, short T) T {
	if Thorough() {
		return thorough
	}
	return short
}

// Seed returns the seed for a test or suite with random events: LBD_TEST_SEED if that is set, and otherwise a new one
// below a million. The release gate sets it, so that it confirms a build instead of searching for bugs.
func Seed() uint64 {
	text := os.Getenv("LBD_TEST_SEED")
	if text == "" {
		return rand.Uint64N(1e6)
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		panic(fmt.Sprintf("LBD_TEST_SEED=%s is not a whole number", text))
	}
	return seed
}

// SkipIfShort leaves a slow test out of `make test`. A quicker test should cover the same feature.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("needs LBD_TEST_THOROUGH=1")
	}
}

// NeedThorough skips a long scenario unless this is the thorough run. instead names a shorter test of the same feature.
func NeedThorough(t testing.TB, instead string) {
	t.Helper()
	if !Thorough() {
		t.Logf("a shorter test is %s", instead)
		t.Skip("needs LBD_TEST_THOROUGH=1")
	}
}

// MemoryDir is t.TempDir for a simulation that saves thousands of files. On a disk, their syncs would take minutes, and
// delay the other tests. A container has only 64 MiB there.
func MemoryDir(t testing.TB) string {
	dir, err := os.MkdirTemp("/dev/shm", "lbd")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// NeedPrograms skips the test unless all these programs are in PATH.
func NeedPrograms(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("needs the program %s", name)
		}
	}
}

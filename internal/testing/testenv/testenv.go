// Package testenv gives tests the binaries that they run, and decides which tests a run includes. There are four lengths:
//
//   - `make test` passes -short, which keeps the quick unit tests and one test with real daemons for each feature.
//   - A plain `go test` adds the slower variations, which call SkipIfShort.
//   - LBD_TEST_THOROUGH=once adds the long scenarios, which call NeedThorough. So every test runs, as in CI.
//   - LBD_TEST_THOROUGH=1 also gives the tests more rounds, more random cases and larger inputs, as before a release.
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

const thoroughVariable = "LBD_TEST_THOROUGH"

// Thorough reports whether this run includes every test and every case of a table.
func Thorough() bool { return os.Getenv(thoroughVariable) != "" }

// Longest reports whether the tests also get their large amounts.
func Longest() bool {
	length := os.Getenv(thoroughVariable)
	return length != "" && length != "once"
}

// Amount returns a number of rounds, a size or a duration: the first one in the longest run, else the second one.
func Amount[T any](longest, usual T) T {
	if Longest() {
		return longest
	}
	return usual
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

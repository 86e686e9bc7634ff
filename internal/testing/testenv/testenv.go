// Package testenv saves each test of a whole program from linking it again: Binary and Install share one build. NeedPrograms and
// NeedThorough skip the tests that a machine or a short run cannot afford.
//
// LBD_TEST_BIN names a directory with lbd, lbctl and lbd-store, as `make test` sets it. LBD_TEST_THOROUGH=1 selects the long run.
package testenv

import (
	"os"
	"os/exec"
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

// NeedThorough skips a long scenario in the short run. instead names the test that covers its feature there.
func NeedThorough(t testing.TB, instead string) {
	t.Helper()
	if !Thorough() {
		t.Logf("the short run has %s", instead)
		t.Skip("needs LBD_TEST_THOROUGH=1")
	}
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

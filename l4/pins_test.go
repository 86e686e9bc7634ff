package l4

import (
	"errors"
	"os"
	"testing"
)

// A daemon may start its workers and crash while a second one waits for the lock.
func TestTheOwnerOfThePinsIsCheckedAgainUnderTheLock(t *testing.T) {
	p := pinsIn(t.TempDir())
	if err := errors.Join(os.Mkdir(p.dir, 0o700), p.setOwner(t.TempDir())); err != nil {
		t.Fatal(err)
	}
	first, err := p.lock(Options{})
	if err != nil {
		t.Fatal(err)
	}
	crashed := false
	hasWorkers := func(string) bool {
		had := crashed
		first.Close()
		crashed = true
		return had
	}
	if second, err := p.lock(Options{RunDir: t.TempDir(), HasWorkers: hasWorkers}); !errors.Is(err, errPinsInUse) {
		second.Close()
		t.Errorf("got %v, want %v", err, errPinsInUse)
	}
}

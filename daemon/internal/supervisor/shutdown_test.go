package supervisor

import (
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// A supervisor may be replaced during a change. Its workers complete the change, and the
// next supervisor finds it complete.
func TestCloseWaitsForAChangeInProgress(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	workers := pids(sv.Workers())
	closed := make(chan error, 1)
	u := update(2, documentOn(port))
	u.Persist = func() error { // every worker has built the update, and none has switched
		go func() { closed <- sv.Close() }()
		select {
		case err := <-closed:
			closed <- err
		case <-time.After(pingTimeout / 2): // it waits
		}
		return nil
	}
	apply(t, sv, u)
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	sv = openSupervisor(t, dir)
	if got := pids(sv.Workers()); !slices.Equal(got, workers) {
		t.Errorf("adopted %v, want %v", got, workers)
	}
	if a := sv.Adopted(); a == nil || a.Generation != 2 {
		t.Errorf("adopted %+v, want generation 2", a)
	}
}

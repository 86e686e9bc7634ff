package supervisor

import (
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// A worker that misses a change receives it again, and keeps its connections.
func TestAWorkerCatchesUpWithAMissedChange(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	ports := []int{porttest.Free(t), porttest.Free(t)}
	sv := openSupervisor(t, shortDir(t))
	apply(t, sv, update(1, documentOn(ports...)))
	workers := pids(sv.Workers())
	late := workers[1]
	resume := func() {
		t.Helper()
		if err := unix.Kill(late, unix.SIGCONT); err != nil {
			t.Fatal(err)
		}
	}
	serves := func(what, addr string) {
		t.Helper()
		until(t, what, func() bool { return request(t, addr).PID == late })
		if got := pids(sv.Workers()); !slices.Equal(got, workers) {
			t.Fatalf("%s: workers %v, want %v", what, got, workers)
		}
	}
	u := update(2, documentOn(ports...))
	u.Persist = func() error { stop(t, late); return nil } // every worker has built the update, and this one will not switch
	apply(t, sv, u)
	resume()
	until(t, "it has switched", func() bool { return sv.Workers()[1].Generation == 2 })
	serves("it serves", sv.Sockets()[1].Bind.String())

	if _, err := sv.CloseListener(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	stop(t, late)
	if err := sv.OpenListener(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	resume()
	serves("it has the sockets", sv.Sockets()[1].Bind.String())
}

package supervisor

import (
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A drained listener has no sockets: new connections are rejected, and open ones stay.
// Reloads, restarts, upgrades and other supervisors keep it closed.
func TestAClosedListenerStaysClosedUntilItIsOpened(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	ports := []int{porttest.Free(t), porttest.Free(t)}
	dir := shortDir(t)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(ports...)))
	addr, other := sv.Sockets()[0].Bind.String(), sv.Sockets()[1].Bind.String()
	held := dial(t, addr)
	held.send("hold")
	first := held.receive()

	closes := func(want bool) {
		t.Helper()
		if closed, err := sv.CloseListener(t.Context(), "a"); err != nil || closed != want {
			t.Fatalf("closed %v, %v", closed, err)
		}
	}
	refused := func(when string) {
		t.Helper()
		until(t, when+": new connections are rejected", func() bool {
			c, err := net.Dial("tcp", addr)
			if err == nil {
				c.Close()
			}
			return errors.Is(err, syscall.ECONNREFUSED)
		})
		if request(t, other).Listener != "b" {
			t.Errorf("%s: the other listener does not serve", when)
		}
	}
	drained := func(generation uint64) Update {
		u := update(generation, documentOn(ports...))
		u.Drained = []string{"a"}
		return u
	}
	closes(true)
	closes(false)
	refused("closed")
	held.send("hold")
	if got := held.receive(); got.PID != first.PID {
		t.Errorf("pid %d answers who was there, want %d", got.PID, first.PID)
	}

	apply(t, sv, drained(2))
	refused("reloaded")
	for i, w := range sv.Workers() {
		if w.PID != first.PID {
			syscall.Kill(w.PID, syscall.SIGKILL)
			until(t, "it is replaced", func() bool { now := sv.Workers()[i]; return now.PID != w.PID && isReady(now) })
		}
	}
	refused("a worker was replaced")
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	refused("upgraded")
	if err := sv.Close(); err != nil {
		t.Fatal(err)
	}
	refused("without a supervisor")
	sv = openSupervisor(t, dir)
	apply(t, sv, drained(2))
	refused("another supervisor came")

	if err := sv.OpenListener(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	for range 2 { // a second call has no effect
		if err := sv.OpenListener(t.Context(), "a"); err != nil {
			t.Fatal(err)
		}
	}
	workers := map[int]bool{}
	until(t, "all workers serve it", func() bool { workers[request(t, addr).PID] = true; return len(workers) == 2 })
	apply(t, sv, drained(3)) // open sockets stay open
	request(t, addr)

	closes(true)
	thief, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer thief.Close()
	if err := sv.OpenListener(t.Context(), "a"); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("another program has the port, and the error is %v", err)
	}
	thief.Close()
	if err := sv.OpenListener(t.Context(), "a"); err != nil {
		t.Error(err)
	}
	request(t, addr)
}

// A first configuration with drained listeners never opens these.
func TestADrainedListenerStaysClosedAtTheStart(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	ports := []int{porttest.Free(t), porttest.Free(t)}
	sv := openSupervisor(t, shortDir(t))
	u := update(1, documentOn(ports...))
	u.Drained = []string{"a"}
	apply(t, sv, u)
	if got := sv.Sockets(); len(got) != 1 || int(got[0].Bind.Port()) != ports[1] {
		t.Errorf("sockets %v", got)
	}
}

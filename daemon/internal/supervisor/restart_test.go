package supervisor

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A worker may exit at any point of its start: after it was configured but before it is
// registered, during a check for vacant positions, or while it tests a new configuration
// because all others are down. Its position gets a new worker each time.
func TestAWorkerThatDiesAtAnyPointOfItsStartIsReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	replaced := func(when string, pid int) {
		t.Helper()
		until(t, when, func() bool {
			c := sv.Workers()
			return isReady(c[0]) && isReady(c[1]) && c[0].PID != pid && len(c[0].Slots) == 2
		})
		request(t, addr)
	}
	seat := func() *worker {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		return sv.current.positions[0].worker
	}

	victim := seat()
	sv.mu.Lock()
	victim.phase = starting
	sv.mu.Unlock()
	victim.signal(unix.SIGKILL)
	replaced("one that died before it was enlisted is replaced", victim.pid)

	victim = seat()
	sv.ensureRestart(sv.current, 0, 0) // the position is taken
	sv.ensureRestart(sv.current, 0, 0)
	victim.signal(unix.SIGKILL)
	sv.ensureRestart(sv.current, 0, 0) // the ended worker may still have the position
	replaced("one that died while its place was looked at is replaced", victim.pid)
}

// If all workers are down, one is started to test a new configuration. It ends if it
// rejects the configuration.
func TestAWorkerThatOnlyTestedAConfigurationEndsIfItIsRejected(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	t.Setenv("LBD_WORKER_TEST", "exit")
	for _, w := range sv.Workers() {
		unix.Kill(w.PID, unix.SIGKILL)
	}
	until(t, "no worker is left", func() bool {
		return len(sv.workers(sv.current)) == 0 && sv.Workers()[0].PID == 0 && sv.Workers()[1].PID == 0
	})
	t.Setenv("LBD_WORKER_TEST", "refuse")
	u := update(2, documentOn(porttest.Free(t)))
	err := sv.Apply(t.Context(), u)
	if !isConfigError(err) {
		t.Errorf("error %v, want the document's", err)
	}
	t.Setenv("LBD_WORKER_TEST", "")
	until(t, "both workers serve the previous configuration", func() bool { return isReady(sv.Workers()[0]) && isReady(sv.Workers()[1]) })
	if got := request(t, addr); got.Generation != 1 {
		t.Errorf("generation %d is served", got.Generation)
	}
}

// The panic and the stacks of a worker are kept, although the worker writes no file and no
// core.
func TestThePanicOfAWorkerIsKeptWithItsStacks(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	victim := dial(t, addr)
	victim.send("hello")
	pid := victim.receive().PID
	victim.send("panic")
	until(t, "its crash is kept", func() bool { return len(sv.Crashes()) == 1 })
	c := sv.Crashes()[0]
	if c.PID != pid || !strings.HasPrefix(c.Output, "panic: panic on request") ||
		!strings.Contains(c.Output, "(*echo).talk") || c.How != "exit status 2" {
		t.Errorf("pid %d, %s, output %.300q", c.PID, c.How, c.Output)
	}
	until(t, "a replacement runs", func() bool {
		c := sv.Workers()
		return isReady(c[0]) && isReady(c[1]) && c[0].PID != pid && c[1].PID != pid
	})
}

// Workers may exit between their hello and the request for their configuration. The
// remaining ones reply instead. Without any, the next configuration starts new workers.
func TestWorkersThatEndWhileTheyAreAdoptedAreReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	for _, victims := range []int{1, 2} {
		t.Run(fmt.Sprint(victims, " of 2"), func(t *testing.T) {
			dir, port := shortDir(t), porttest.Free(t)
			s := startSupervisor(t, dir, documentOn(port))
			before := pids(s.report(t, bothReady).Workers)
			s.cmd.Process.Kill()
			s.cmd.Wait()

			sv, err := newSupervisor(testOptions(dir, testLog()))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { sv.Shutdown(t.Context()) })
			sv.changing <- struct{}{}
			all, err := sv.find(t.Context())
			if err != nil || len(all) != 2 {
				t.Fatalf("%d found, %v", len(all), err)
			}
			for _, w := range all[:victims] {
				unix.Kill(w.worker.pid, unix.SIGKILL)
			}
			err = sv.adoptWorkers(t.Context(), all)
			sv.endChange()
			if err != nil {
				t.Fatal(err)
			}
			sv.runAll()
			apply(t, sv, update(1, documentOn(port)))
			until(t, "all workers serve", func() bool {
				c := sv.Workers()
				return len(c) == 2 && isReady(c[0]) && isReady(c[1]) && c[0].PID != before[0] && (c[1].PID == before[1]) == (victims == 1)
			})
			request(t, fmt.Sprintf("127.0.0.1:%d", port))
		})
	}
}

// A worker that exits during a change does not make the change fail.
func TestAWorkerThatExitsDoesNotRejectAConfiguration(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	port := sv.Sockets()[0].Bind.Port()
	for n := range uint64(4) {
		c := sv.Workers()
		for _, w := range c[:1+n%2] {
			unix.Kill(w.PID, unix.SIGKILL)
		}
		apply(t, sv, update(2+n, documentOn(int(port))))
		if got := request(t, addr); got.Generation != 2+n {
			t.Errorf("generation %d is served, want %d", got.Generation, 2+n)
		}
		until(t, "all are back", func() bool { c := sv.Workers(); return isReady(c[0]) && isReady(c[1]) })
	}
}

// An upgrade also replaces the supervisor. The new one must not shorten the drain that the
// previous one started, whether or not any worker has the configuration.
func TestTheNextSupervisorKeepsTheDeadlineOfDrainingWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	for _, c := range []struct {
		name   string
		killed int // workers of the new set
	}{{"a set serves", 0}, {"no set serves", 2}} {
		t.Run(c.name, func(t *testing.T) {
			dir, port := shortDir(t), porttest.Free(t)
			sv := openSupervisor(t, dir)
			apply(t, sv, update(1, "drain: {timeout: 1h}\n"+documentOn(port)))
			held := dial(t, fmt.Sprintf("127.0.0.1:%d", port))
			held.send("hold")
			old := held.receive().PID
			if err := sv.Upgrade(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			workers := pids(sv.Workers())[:2]
			sv.Close()
			for _, pid := range workers[:c.killed] {
				unix.Kill(pid, unix.SIGKILL)
			}

			sv = openSupervisor(t, dir)
			sv.mu.Lock()
			i := slices.IndexFunc(sv.draining, func(w *worker) bool { return w.pid == old })
			if i < 0 {
				t.Error("the old worker is not known to drain")
			} else if left := time.Until(sv.draining[i].drain.End); left < 50*time.Minute {
				t.Errorf("the old worker is killed in %v, of an hour", left)
			}
			sv.mu.Unlock()
			held.send("hold")
			held.receive()
			held.conn.Close()
		})
	}
}

// The extra sockets of a larger set are closed some time after the upgrade. If another
// supervisor starts before that, no new connection may wait in their queues forever.
func TestExtraSlotsOfAnUpgradeAreServedUntilTheyAreClosed(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	apply(t, sv, update(2, strings.Replace(documentOn(port), "processes: 2", "processes: 1", 1)))
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	sv.Close()

	sv = openSupervisor(t, dir)
	answered := func() {
		t.Helper()
		for range 40 {
			request(t, addr)
		}
	}
	answered()
	until(t, "as many sockets as slots", func() bool {
		s := sv.Sockets()[0]
		return len(s.Sockets) == 2 && !slices.Contains(s.Live, false)
	})
	answered()
}

func TestAWorkerThatExitsBeforeItsAdoptionIsNotListed(t *testing.T) {
	exited := make(chan struct{})
	close(exited)
	gone, drains := &worker{exited: exited}, &worker{exited: make(chan struct{})}
	var sv Supervisor
	sv.listDraining([]*worker{gone, drains})
	if len(sv.draining) != 1 || sv.draining[0] != drains {
		t.Errorf("%d workers drain, want the one that runs", len(sv.draining))
	}
}

package supervisor

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestEveryWorkerServesTheSocketsOfTheSupervisor(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	workers := sv.Workers()
	if len(workers) != 2 || !isReady(workers[0]) || !isReady(workers[1]) {
		t.Fatalf("workers %+v, want two that are ready", workers)
	}
	if got := slices.Concat(workers[0].Slots, workers[1].Slots); !slices.Equal(got, []int{0, 1, 2, 3}) {
		t.Errorf("slots %v, want each of 0 to 3 once", got)
	}
	seen := map[int]int{}
	for range 64 {
		a := request(t, addr)
		seen[a.PID]++
		if testenv.Has(testenv.OtherUsers) && a.UID == 0 {
			t.Fatal("a worker runs as root")
		}
	}
	if len(seen) != 2 {
		t.Errorf("64 connections went to %v, want both workers", seen)
	}
}

func TestASecondSupervisorGetsThePIDOfTheFirst(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir := shortDir(t)
	openSupervisor(t, dir)
	_, err := Open(t.Context(), testOptions(dir, testLog()))
	var locked *LockedError
	if !errors.As(err, &locked) || locked.PID != os.Getpid() || !strings.Contains(err.Error(), dir) {
		t.Errorf("error %v, want one that names pid %d and %s", err, os.Getpid(), dir)
	}
}

func TestTheErrorOfABusyPortNamesItsOwner(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	sv := openSupervisor(t, shortDir(t))
	err = sv.Apply(t.Context(), update(1, documentOn(l.Addr().(*net.TCPAddr).Port)))
	if err == nil || !strings.Contains(err.Error(), fmt.Sprintf("(pid %d)", os.Getpid())) || !strings.Contains(err.Error(), "listener a") {
		t.Errorf("error %v, want the listener's name and our pid", err)
	}
	if n := len(sv.Workers()); n != 0 {
		t.Errorf("%d workers after a refusal", n)
	}
	apply(t, sv, update(2, documentOn(porttest.Free(t)))) // later updates work
}

func TestAPortOfAnotherSupervisorIsBusyDespiteREUSEPORT(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	_, addr := started(t)
	_, port, _ := net.SplitHostPort(addr)
	var n int
	fmt.Sscan(port, &n)
	other := openSupervisor(t, shortDir(t))
	if err := other.Apply(t.Context(), update(1, documentOn(n))); err == nil || !strings.Contains(err.Error(), "in use by") {
		t.Errorf("error %v, want in use", err)
	}
}

func TestAnUpdateOpensAndClosesListeners(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	a, b := porttest.Free(t), porttest.Free(t)
	sv := openSupervisor(t, shortDir(t))
	apply(t, sv, update(1, documentOn(a)))
	apply(t, sv, update(2, documentOn(a, b)))
	for _, port := range []int{a, b} {
		if got := request(t, fmt.Sprintf("127.0.0.1:%d", port)); got.Generation != 2 {
			t.Errorf("port %d answers with generation %d, want 2", port, got.Generation)
		}
	}
	apply(t, sv, update(3, documentOn(b)))
	if got := request(t, fmt.Sprintf("127.0.0.1:%d", b)); got.Generation != 3 || got.Listener != "a" {
		t.Errorf("%+v, want generation 3 of a listener that was renamed to a", got)
	}
	if c, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", a)); err == nil {
		c.Close()
		t.Error("a listener that was taken away still takes connections")
	}
}

func TestAnUpdateThatCannotBePersistedChangesNothing(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	a, b := porttest.Free(t), porttest.Free(t)
	sv := openSupervisor(t, shortDir(t))
	apply(t, sv, update(1, documentOn(a)))
	u := update(2, documentOn(b))
	full := errors.New("disk full")
	u.Persist = func() error { return full }
	if err := sv.Apply(t.Context(), u); !errors.Is(err, full) {
		t.Fatalf("error %v, want %v", err, full)
	}
	if got := request(t, fmt.Sprintf("127.0.0.1:%d", a)); got.Generation != 1 {
		t.Errorf("generation %d, want 1", got.Generation)
	}
	if c, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", b)); err == nil {
		c.Close()
		t.Error("the refused listener takes connections")
	}
}

func TestOurOwnWildcardDoesNotHideAnAddress(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	port := porttest.Free(t)
	sv := openSupervisor(t, shortDir(t))
	one := documentOn(port)
	apply(t, sv, update(1, strings.Replace(one, "127.0.0.1:"+fmt.Sprint(port), ":"+fmt.Sprint(port), 1)))
	request(t, fmt.Sprintf("127.0.0.1:%d", port))
	apply(t, sv, update(2, one))
	if got := request(t, fmt.Sprintf("127.0.0.1:%d", port)); got.Generation != 2 {
		t.Errorf("generation %d, want 2", got.Generation)
	}
}

// The connections of a stopped worker wait in its accept queues. If the worker owned these,
// its death would reset them.
func TestAKilledWorkersAcceptQueueIsServed(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	victim := sv.Workers()[0].PID
	stop(t, victim)
	var clients []*client
	for range 40 {
		c := dial(t, addr)
		c.send("hello")
		clients = append(clients, c)
	}
	if err := unix.Kill(victim, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for _, c := range clients {
		if got := c.receive(); got.PID == victim {
			t.Fatalf("pid %d answered after its death", victim)
		}
	}
	until(t, "a successor is ready", func() bool {
		c := sv.Workers()[0]
		return isReady(c) && c.PID != victim && slices.Equal(c.Slots, []int{0, 1})
	})
	if got := sv.Workers()[0].Restarts; got != 1 {
		t.Errorf("%d restarts, want 1", got)
	}
	until(t, "the successor answers", func() bool { return request(t, addr).PID == sv.Workers()[0].PID })
}

// stop returns after every thread of the process has stopped, because threads accept until
// then.
func stop(t *testing.T, pid int) {
	t.Helper()
	if err := poll.Stop(pid); err != nil {
		t.Fatal(err)
	}
}

func TestAStuckWorkersSlotsAreServedByOthersAndReturned(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	victim := sv.Workers()[1].PID
	stop(t, victim)
	until(t, "the other worker accepts on all slots", func() bool { return len(sv.Workers()[0].Slots) == 4 })
	until(t, "no slot of the stuck worker is live", func() bool { return !slices.Contains(sv.Sockets()[0].Live[2:], true) })
	for range 20 {
		if got := request(t, addr); got.PID == victim {
			t.Fatal("a stopped worker answered")
		}
	}
	if err := unix.Kill(victim, unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	until(t, "it has its slots back", func() bool {
		c := sv.Workers()
		return c[1].PID == victim && len(c[1].Slots) == 2 && len(c[0].Slots) == 2 && !slices.Contains(sv.Sockets()[0].Live, false)
	})
}

func TestCountersSurviveTheirWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	for range 30 {
		request(t, addr)
	}
	lines := func() float64 {
		for _, s := range sv.Stats().Samples {
			if s.Name == "lines" {
				return s.Value
			}
		}
		return 0
	}
	if got := lines(); got != 30 {
		t.Fatalf("%v lines, want 30", got)
	}
	victim := sv.Workers()[0].PID
	unix.Kill(victim, unix.SIGKILL)
	until(t, "a successor is ready", func() bool { c := sv.Workers()[0]; return isReady(c) && c.PID != victim })
	if got := lines(); got != 30 {
		t.Errorf("%v lines after a worker's death, want 30", got)
	}
}

// supervisor is a supervisor in a process of its own.
type supervisor struct {
	cmd     *exec.Cmd
	reports *bufio.Scanner
}

func startSupervisor(t *testing.T, dir, document string) *supervisor {
	t.Helper()
	binary, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary, "supervise", dir, document)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return &supervisor{cmd, bufio.NewScanner(out)}
}

// report waits for a report for which ok is true.
func (s *supervisor) report(t *testing.T, ok func(report) bool) report {
	t.Helper()
	for s.reports.Scan() {
		var r report
		if err := json.Unmarshal(s.reports.Bytes(), &r); err != nil {
			t.Fatalf("the supervisor says %s", s.reports.Text())
		}
		if ok(r) {
			t.Cleanup(func() { killWorkers(pids(r.Workers)) })
			return r
		}
	}
	t.Fatal("the supervisor ended")
	return report{}
}

// killWorkers kills the processes that a failed test would leave.
func killWorkers(pids []int) {
	for _, pid := range pids {
		if text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(text), "worker\x00--set") {
			unix.Kill(pid, unix.SIGKILL)
		}
	}
}

func bothReady(r report) bool {
	return len(r.Workers) == 2 && isReady(r.Workers[0]) && isReady(r.Workers[1])
}

func TestWorkersOutliveTheirSupervisorAndTheNextOneAdoptsThem(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	s := startSupervisor(t, dir, documentOn(port))
	first := s.report(t, bothReady)
	held := dial(t, addr)
	held.send("hold")
	before := held.receive()

	s.cmd.Process.Kill()
	s.cmd.Wait()
	for range 20 {
		request(t, addr)
	}
	held.send("hold")
	if got := held.receive(); got.PID != before.PID {
		t.Errorf("pid %d, want %d", got.PID, before.PID)
	}

	sv := openSupervisor(t, dir)
	if got := pids(sv.Workers()); !slices.Equal(got, pids(first.Workers)) {
		t.Errorf("adopted %v, want %v", got, pids(first.Workers))
	}
	if a := sv.Adopted(); a == nil || a.Generation != 1 || a.Config == nil {
		t.Errorf("adopted configuration %+v, want generation 1", a)
	}
	until(t, "the slots are shared out again", func() bool {
		c := sv.Workers()
		return len(c) == 2 && len(c[0].Slots) == 2 && len(c[1].Slots) == 2
	})
	apply(t, sv, update(2, documentOn(port)))
	if got := request(t, addr); got.Generation != 2 {
		t.Errorf("generation %d, want 2", got.Generation)
	}
	held.send("hold")
	held.receive()

	// An adopted worker is no child of this process. Its end is detected nevertheless.
	victim := sv.Workers()[0].PID
	unix.Kill(victim, unix.SIGKILL)
	until(t, "a successor is ready", func() bool { c := sv.Workers()[0]; return isReady(c) && c.PID != victim })
}

// If a worker dies while no supervisor runs, its sibling serves its queues.
func TestWithoutASupervisorASiblingServesADeadWorkersSlots(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	s := startSupervisor(t, dir, documentOn(port))
	first := s.report(t, bothReady)
	s.cmd.Process.Kill()
	s.cmd.Wait()
	unix.Kill(first.Workers[0].PID, unix.SIGKILL)
	for range 20 {
		if got := request(t, fmt.Sprintf("127.0.0.1:%d", port)); got.PID != first.Workers[1].PID {
			t.Fatalf("pid %d answered", got.PID)
		}
	}
	sv := openSupervisor(t, dir)
	until(t, "the position has a worker again", func() bool {
		c := sv.Workers()
		return isReady(c[0]) && c[1].PID == first.Workers[1].PID && len(c[0].Slots) == 2
	})
}

// A request that fails because the supervisor ends says nothing about the worker. The
// supervisor must not replace it, because the next one would find no worker to adopt.
func TestASupervisorThatEndsReplacesNoWorker(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	until(t, "both are ready", func() bool { c := sv.Workers(); return len(c) == 2 && isReady(c[0]) && isReady(c[1]) })
	workers := pids(sv.Workers())
	stop(t, workers[1])
	unix.Kill(workers[0], unix.SIGKILL)
	until(t, "the supervisor has replaced the killed worker", func() bool { return sv.Workers()[0].PID != workers[0] })
	time.Sleep(pingTimeout / 10) // the first ping is sent at once
	if err := sv.Close(); err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(workers[1], unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	g := openSupervisor(t, dir)
	if got := pids(g.Workers()); !slices.Contains(got, workers[1]) {
		t.Errorf("adopted %v, want %d among them", got, workers[1])
	}
	request(t, fmt.Sprintf("127.0.0.1:%d", port))
}

func TestAnUpgradeSwitchesToNewWorkersAndDrainsTheOld(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	old := pids(sv.Workers())
	held := dial(t, addr)
	held.send("hold")
	held.receive()
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	for range 40 {
		if got := request(t, addr); slices.Contains(old, got.PID) {
			t.Fatalf("pid %d of the old set took a new connection", got.PID)
		}
	}
	held.send("hold")
	if got := held.receive(); !slices.Contains(old, got.PID) {
		t.Errorf("pid %d answered a connection of the old set", got.PID)
	}
	held.conn.Close()
	until(t, "the old workers have exited", func() bool { return len(sv.Workers()) == 2 })
	var sum float64
	for _, s := range sv.Stats().Samples {
		if s.Name == "lines" {
			sum += s.Value
		}
	}
	if sum != 42 {
		t.Errorf("%v lines counted, want 42", sum)
	}
}

func TestAFailedUpgradeKeepsTheOldWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	for _, c := range []struct{ kind, says string }{
		{"exit", "this program is broken"},
		{"hang", "no response"},
		{"refuse", "this program knows better"},
		{"foreign", "version 99 of the control protocol"},
	} {
		t.Run(c.kind, func(t *testing.T) {
			sv, addr := started(t)
			if c.kind == "hang" {
				sv.options.ReadyTimeout = time.Second
			}
			old := pids(sv.Workers())
			t.Setenv("LBD_WORKER_TEST", c.kind)
			err := sv.Upgrade(t.Context(), "")
			if err == nil || !strings.Contains(err.Error(), c.says) {
				t.Fatalf("error %v, want %q", err, c.says)
			}
			if got := pids(sv.Workers()); !slices.Equal(got, old) {
				t.Errorf("workers %v, want %v", got, old)
			}
			for range 10 {
				request(t, addr)
			}
		})
	}
}

var generations = flag.Int("generations", testenv.Amount(10, 3), "how many worker sets follow each other")

func TestUpgradesLeaveNothingBehind(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	upgrade := func() {
		if err := sv.Upgrade(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		until(t, "the old workers have exited", func() bool { return len(sv.Workers()) == 2 })
	}
	upgrade() // creates what exists once per process
	fds, goroutines := countFiles(t), runtime.NumGoroutine()
	for range *generations {
		upgrade()
		request(t, addr)
	}
	until(t, "as many descriptors and goroutines as before", func() bool {
		return countFiles(t) <= fds && runtime.NumGoroutine() <= goroutines
	})
	until(t, "two control sockets", func() bool {
		left, _ := filepath.Glob(filepath.Join(sv.options.RunDir, "*.sock"))
		return len(left) == 2
	})
	until(t, "two processes", func() bool { return len(descendants(t)) == 2 })
}

// descendants returns the child processes, including ended ones whose status was not read.
func descendants(t *testing.T) (all []string) {
	t.Helper()
	tasks, _ := filepath.Glob("/proc/self/task/*/children")
	for _, path := range tasks {
		text, _ := os.ReadFile(path)
		all = append(all, strings.Fields(string(text))...)
	}
	return all
}

// A program that no longer starts (here because of its environment) is tried again with
// increasing delays, while its sibling serves.
func TestAFailedStartIsRepeated(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	t.Setenv("LBD_WORKER_TEST", "exit")
	unix.Kill(sv.Workers()[0].PID, unix.SIGKILL)
	until(t, "the reason is known", func() bool { return strings.Contains(sv.Workers()[0].Detail, "this program is broken") })
	other := sv.Workers()[1].PID
	for range 20 {
		if got := request(t, addr); got.PID != other {
			t.Fatalf("pid %d answered", got.PID)
		}
	}
	t.Setenv("LBD_WORKER_TEST", "")
	until(t, "it runs again", func() bool { return isReady(sv.Workers()[0]) && len(sv.Workers()[0].Slots) == 2 })
}

func TestAnUpgradeNeedsAProgram(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	text := filepath.Join(t.TempDir(), "notes.txt")
	if err := os.WriteFile(text, []byte("#!/nonexistent\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := sv.Upgrade(t.Context(), text); err == nil || !strings.Contains(err.Error(), "not executable") {
		t.Errorf("error %v", err)
	}
	os.Chmod(text, 0o755)
	if err := sv.Upgrade(t.Context(), text); err == nil || !strings.Contains(err.Error(), "start a worker") {
		t.Errorf("error %v", err)
	}
}

func TestAnUpgradeMayChangeTheNumberOfSlots(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	port := porttest.Free(t)
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	sv := openSupervisor(t, shortDir(t))
	apply(t, sv, update(1, documentOn(port)))
	for generation, size := range []string{"processes: 3, threads: 3", "processes: 1, threads: 2", "processes: 2, threads: 2"} {
		apply(t, sv, update(uint64(generation+2), strings.Replace(documentOn(port), "processes: 2, threads: 2", size, 1)))
		if err := sv.Upgrade(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		for range 40 {
			request(t, addr)
		}
		want := sv.current.slots()
		until(t, "as many sockets as slots: "+size, func() bool {
			s := sv.Sockets()
			return len(s[0].Sockets) == want && !slices.Contains(s[0].Live, false)
		})
		for range 40 {
			request(t, addr)
		}
	}
	if keys := sv.Unapplied(sv.update.Config); keys != nil {
		t.Errorf("the workers do not apply %q", keys)
	}
}

// duplicateSockets keeps the listening sockets open, as a worker does whose event loop is busy.
func duplicateSockets(t *testing.T, sv *Supervisor) (fds []int) {
	t.Helper()
	for _, fd := range sv.Sockets()[0].Sockets {
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Close(dup) })
		fds = append(fds, dup)
	}
	return fds
}

func TestARemovedListenerFreesItsPortBeforeASlowWorkerClosesIt(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	a, b := porttest.Free(t), porttest.Free(t)
	sv := openSupervisor(t, shortDir(t))
	apply(t, sv, update(1, documentOn(a)))
	duplicateSockets(t, sv)
	apply(t, sv, update(2, documentOn(b)))
	if c, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", a)); err == nil {
		c.Close()
		t.Error("the port still takes connections")
	}
	apply(t, sv, update(3, documentOn(a)))
	request(t, fmt.Sprintf("127.0.0.1:%d", a))
}

func TestAnUpgradeToFewerSlotsLosesNoConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	apply(t, sv, update(2, strings.Replace(string(sv.update.Document), "processes: 2", "processes: 1", 1)))
	duplicateSockets(t, sv)
	// With this option, the kernel ignores the last segment of a handshake until the client sends data. The clients below
	// thus look as if that segment were still on its way.
	for _, fd := range sv.Sockets()[0].Sockets {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_DEFER_ACCEPT, 60); err != nil {
			t.Fatal(err)
		}
	}
	var distant []*client
	for range 20 {
		distant = append(distant, dial(t, addr))
	}
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	time.Sleep(300 * time.Millisecond) // a round trip between continents
	for _, c := range distant {
		c.send("hello")
	}
	for _, c := range distant {
		c.receive()
	}
	until(t, "two sockets are left", func() bool {
		s := sv.Sockets()[0]
		return len(s.Sockets) == 2 && !slices.Contains(s.Live, false)
	})
	for range 40 {
		request(t, addr)
	}
}

func TestSurplusSocketsThatTheLastSupervisorStoppedCastNoSuspicion(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	apply(t, sv, update(2, strings.Replace(string(sv.update.Document), "processes: 2", "processes: 1", 1)))
	fds := duplicateSockets(t, sv)
	if err := errors.Join(sv.Upgrade(t.Context(), ""), sv.Close()); err != nil {
		t.Fatal(err)
	}
	unix.Shutdown(fds[3], unix.SHUT_RD)
	unix.Shutdown(fds[2], unix.SHUT_RD)
	if line := openSupervisor(t, sv.options.RunDir).repairSockets(); line != "" {
		t.Error(line)
	}
}

func TestWorkersRejectABadConfigurationWithTheLineOfTheError(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	u := update(2, documentOn(porttest.Free(t)))
	u.Document = []byte("listeners: 7\n") // workers parse other bytes than the supervisor did
	err := sv.Apply(t.Context(), u)
	var es config.Errors
	if !errors.As(err, &es) || es[0].Line != 1 {
		t.Errorf("error %v, want the document's", err)
	}
	request(t, addr)
}

func TestShutdownEndsAllWorkersAndRejectsNewConnections(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	workers := pids(sv.Workers())
	if err := sv.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, pid := range workers {
		if err := unix.Kill(pid, 0); err != unix.ESRCH {
			t.Errorf("pid %d is still there: %v", pid, err)
		}
	}
	if c, err := net.Dial("tcp", addr); err == nil {
		c.Close()
		t.Error("the port still takes connections")
	}
	left, _ := filepath.Glob(filepath.Join(sv.options.RunDir, "*.sock"))
	if len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// A new worker must not share the path of its control socket with an ended one whose end
// has not been handled. Handling it would remove the path, and later supervisors would not
// find the new worker.
func TestNoWorkerTakesAnothersControlSocket(t *testing.T) {
	dir := t.TempDir()
	seen := map[string]bool{}
	for range 3 {
		path := socketPath(dir, 1, 0)
		if seen[path] {
			t.Fatalf("%s is given twice", path)
		}
		seen[path] = true
		f, err := listenControl(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
	}
	found, err := filepath.Glob(filepath.Join(dir, controlSockets))
	if err != nil || len(found) != len(seen) {
		t.Errorf("a supervisor finds %v (%v), want %d", found, err, len(seen))
	}
}

// A worker that crashes repeatedly restarts with increasing delays. Meanwhile the other one
// accepts on its slots.
func TestAWorkerThatCrashesRepeatedlyRestartsLater(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	var down time.Duration
	for i := range 5 {
		victim := sv.Workers()[1].PID
		began := time.Now()
		if err := unix.Kill(victim, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		spread := false
		until(t, "a replacement runs", func() bool {
			c := sv.Workers()
			spread = spread || c[1].State == "down" && len(c[0].Slots) == 4
			return isReady(c[1]) && c[1].PID != victim
		})
		down = time.Since(began)
		if i > 1 && !spread {
			t.Errorf("crash %d: the other worker never had all slots in %v", i+1, down)
		}
		if got := request(t, addr); got.PID == victim {
			t.Error("a dead worker answered")
		}
	}
	if least := 8 * firstDelay; down < least {
		t.Errorf("after five crashes it was away for %v, want %v at least", down, least)
	}
	if n := sv.Workers()[1].Restarts; n != 5 {
		t.Errorf("%d restarts are counted", n)
	}
}

func countFiles(t *testing.T) int {
	t.Helper()
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}

func TestALargeConfigurationExtendsTheTimeOfWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	sv.options.ReadyTimeout = 1 // ns
	u := update(1, documentOn(porttest.Free(t)))
	u.Files = map[string][]byte{"certificates": make([]byte, 12<<20)}
	apply(t, sv, u)
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Error(err)
	}
}

func TestTheFirstWorkersMayTakeLongerThanThoseOfAnUpgrade(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	u := update(1, documentOn(porttest.Free(t)))
	sv.options.ReadyTimeout = -u.buildTime() // leaves no time at all
	apply(t, sv, u)
	if err := sv.Upgrade(t.Context(), ""); err == nil {
		t.Error("an upgrade has no time limit")
	}
}

func TestANewWorkerMayUseAllOfItsTimeBeforeItsHello(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	sv.options.ReadyTimeout = time.Minute
	t.Setenv("LBD_WORKER_TEST", "slow")
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Error(err)
	}
}

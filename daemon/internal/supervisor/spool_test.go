package supervisor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestADeadWorkerThatCannotExitIsReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	needRoot(t)
	sv, _ := started(t)
	pid := sv.Workers()[0].PID
	if isExiting(pid) {
		t.Fatal("a running worker counts as exiting")
	}
	defer preventExit(t, pid)()
	unix.Kill(pid, unix.SIGKILL)
	until(t, "the worker is replaced", func() bool {
		w := sv.Workers()[0]
		return isReady(w) && w.PID != pid
	})
}

func TestAShutdownDoesNotWaitForeverForAWorkerThatCannotExit(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	needRoot(t)
	sv, _ := started(t)
	defer preventExit(t, sv.Workers()[0].PID)()
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // skips the drain
	ended := make(chan error, 1)
	go func() { ended <- sv.Shutdown(ctx) }()
	until(t, "Shutdown has returned", func() bool { return len(ended) > 0 })
	if err := <-ended; err == nil {
		t.Error("Shutdown reports no error")
	}
}

// preventExit lets a tracer stand in for a hanging disk. The tracer keeps one thread of the dead process, and so all its
// sockets, in the kernel.
func preventExit(t *testing.T, pid int) (release func()) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	thread := pid
	for i := 0; thread == pid; i++ {
		thread, _ = strconv.Atoi(threads[i].Name())
	}
	runtime.LockOSThread()
	if _, _, err := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_SEIZE, uintptr(thread), 0, unix.PTRACE_O_TRACEEXIT, 0, 0); err != 0 {
		t.Fatal(err)
	}
	return func() {
		defer runtime.UnlockOSThread()
		unix.PtraceDetach(thread)
		unix.Wait4(thread, nil, unix.WALL, nil)
	}
}

func TestTheNoteAboutAMissingBufferFileLastsAsLongAsItsWorker(t *testing.T) {
	testenv.SkipIfShort(t)
	dir := shortDir(t)
	data := filepath.Join(dir, "missing")
	sv := openSupervisor(t, dir, func(o *Options) { o.DataDir = data })
	apply(t, sv, update(1, strings.Replace(documentOn(porttest.Free(t)), "p: {", "p: { buffer: true,", 1)))
	if err := os.Mkdir(data, 0o700); err != nil {
		t.Fatal(err)
	}
	for i, w := range sv.Workers() {
		if notes := sv.Notes(); !strings.Contains(strings.Join(notes, "\n"), "cannot buffer") {
			t.Errorf("after %d of 2 workers got a file, the notes are %q", i, notes)
		}
		unix.Kill(w.PID, unix.SIGKILL)
		until(t, "the worker is replaced", func() bool {
			next := sv.Workers()[i]
			return isReady(next) && next.PID != w.PID
		})
	}
	if notes := sv.Notes(); strings.Contains(strings.Join(notes, "\n"), "cannot buffer") {
		t.Errorf("all workers have a file, but the notes are %q", notes)
	}
}

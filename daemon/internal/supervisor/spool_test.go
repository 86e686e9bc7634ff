package supervisor

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A tracer stands in for a hanging disk: it keeps one thread of the dead worker, and so all its sockets, in the kernel.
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
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	thread := pid
	for i := 0; thread == pid; i++ {
		thread, _ = strconv.Atoi(threads[i].Name())
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if _, _, err := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_SEIZE, uintptr(thread), 0, unix.PTRACE_O_TRACEEXIT, 0, 0); err != 0 {
		t.Fatal(err)
	}
	defer func() {
		unix.PtraceDetach(thread)
		unix.Wait4(thread, nil, unix.WALL, nil)
	}()
	unix.Kill(pid, unix.SIGKILL)
	until(t, "the worker is replaced", func() bool {
		w := sv.Workers()[0]
		return isReady(w) && w.PID != pid
	})
}

package worker

import (
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// openCrashLog arranges for crash output to reach the supervisor. When a worker starts, its stderr is the start log: a
// fixed-size memory file that the supervisor reads after the worker has exited. openCrashLog makes the runtime write
// crash output there even after stderr has been redirected.
//
// It returns a descriptor of the start log, which a later supervisor can request. On failure it returns 0.
func openCrashLog() int {
	fd, err := unix.FcntlInt(os.Stderr.Fd(), unix.F_DUPFD_CLOEXEC, 10)
	if err != nil {
		return 0
	}
	if debug.SetCrashOutput(os.Stderr, debug.CrashOptions{}) != nil { // the runtime duplicates the descriptor
		unix.Close(fd)
		return 0
	}
	return fd // not an os.File, which would be closed when garbage collected
}

// newFlightRecorder creates the flight recorder's memory, which exists as long as any process has it open. Supervisors
// open the memory through the returned descriptor.
func newFlightRecorder(threads int) ([]byte, int) {
	size := proxy.RecorderSize(threads)
	fd, err := unix.MemfdCreate("lbd-worker-flight", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, 0
	}
	err = unix.Ftruncate(fd, int64(size))
	if err == nil {
		// Seal the size, because readers map the memory and must not access a truncated
		// part.
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL)
	}
	var memory []byte
	if err == nil {
		memory, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		unix.Close(fd)
		return nil, 0
	}
	return memory, fd
}

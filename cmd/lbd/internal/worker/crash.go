package worker

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// openCrashLog lets the runtime also write crashes to the start log: memory of a fixed size
// that the supervisor reads after the end of the process. It returns the descriptor, by
// which a later supervisor can open it; 0: there is none.
func openCrashLog() int {
	fd, err := unix.FcntlInt(os.Stderr.Fd(), unix.F_DUPFD_CLOEXEC, 10)
	if err != nil {
		return 0
	}
	if debug.SetCrashOutput(os.Stderr, debug.CrashOptions{}) != nil { // the runtime duplicates the descriptor
		unix.Close(fd)
		return 0
	}
	debug.SetTraceback("all") // include the stacks of the other loops; this writes no core file
	return fd                 // an os.File would close it at garbage collection
}

// openStartLog opens the start log of an adopted worker; nil: not available.
func (w *worker) openStartLog(ctx context.Context, fd int) *os.File {
	f := w.openFile(ctx, fd, os.O_RDONLY, memoryName("lbd-worker-start"))
	if f == nil {
		return nil
	}
	if st, err := f.Stat(); err != nil || st.Size() != startLogSize {
		f.Close()
		return nil
	}
	return f
}

// newFlightRecorder creates the memory of the flight recorder. It exists as long as any
// process has it open. The descriptor lets supervisors open it.
func newFlightRecorder(threads int) ([]byte, int) {
	size := l7.RecorderSize(threads)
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

// openFlightRecorder maps the flight recorder of a worker; nil: not available.
func (w *worker) openFlightRecorder(ctx context.Context, fd, threads int) []byte {
	f := w.openFile(ctx, fd, os.O_RDONLY, memoryName("lbd-worker-flight"))
	if f == nil {
		return nil
	}
	defer f.Close()
	size := l7.RecorderSize(threads)
	seals, err := unix.FcntlInt(f.Fd(), unix.F_GET_SEALS, 0)
	if st, bad := f.Stat(); err != nil || bad != nil || seals&unix.F_SEAL_SHRINK == 0 || st.Size() != int64(size) {
		return nil
	}
	memory, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return nil
	}
	return memory
}

func (w *worker) closeFlight() {
	if w.flight != nil {
		_ = unix.Munmap(w.flight)
		w.flight = nil
	}
}

// crashOutput returns what the runtime wrote about a crash; "": nothing. Call it after the
// process has ended.
func (w *worker) crashOutput() string {
	first := -1
	for _, begin := range []string{"panic: ", "fatal error: ", "SIGABRT: ", "SIGQUIT: ", "SIGSEGV: ", "SIGBUS: ", "unexpected fault address "} {
		if at := strings.Index(w.startOutput, begin); at >= 0 && (first < 0 || at < first) {
			first = at
		}
	}
	if first < 0 {
		return ""
	}
	return w.startOutput[first:]
}

// Bounds for crash reports in the run directory. The newest ones stay.
const (
	crashFiles  = "crash-*.json"
	keptCrashes = 16
)

// writeCrashReport saves what is known about a worker that exited unexpectedly, and returns
// a summary in one line. It needs no core file.
func (sv *Supervisor) writeCrashReport(w *worker) string {
	sv.mu.Lock()
	recording := l7.ReadRecorder(w.flight)
	sv.mu.Unlock()
	c := stats.Crash{Time: time.Now().UTC(), Worker: w.name(), PID: w.pid, Version: w.version, Started: w.started.UTC(), How: w.exitStatus,
		Said: w.crashOutput(), Recording: recording}
	text, err := json.MarshalIndent(c, "", "  ")
	path := filepath.Join(sv.options.RunDir, fmt.Sprintf("crash-%d-%d.json", c.Time.UnixMilli(), w.pid))
	if err == nil {
		err = renameio.WriteFile(path, text, 0o600, renameio.WithTempDir(sv.options.RunDir))
	}
	if err != nil {
		sv.options.Log.Warn("save a worker's crash report", "err", err)
		return w.exitStatus
	}
	if all := sv.crashReports(); len(all) > keptCrashes {
		for _, old := range all[keptCrashes:] {
			_ = os.Remove(old)
		}
	}
	line, _, _ := strings.Cut(c.Said, "\n")
	if line != "" {
		line = ": " + line[:min(len(line), 200)]
	}
	return w.exitStatus + line + " (" + path + ")"
}

// crashReports returns the paths of the reports, newest first.
func (sv *Supervisor) crashReports() []string {
	all, _ := filepath.Glob(filepath.Join(sv.options.RunDir, crashFiles))
	slices.Sort(all)
	slices.Reverse(all)
	return all
}

// Crashes returns the last workers that exited unexpectedly, newest first, including those
// of earlier supervisors.
func (sv *Supervisor) Crashes() []stats.Crash {
	var out []stats.Crash
	for _, path := range sv.crashReports() {
		var c stats.Crash
		text, err := os.ReadFile(path)
		if err == nil && json.Unmarshal(text, &c) == nil {
			out = append(out, c)
		}
	}
	return out
}

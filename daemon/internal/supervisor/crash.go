package supervisor

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/stats"
)

// openStartLog opens an adopted worker's start log, or returns nil if the log is unavailable.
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

// openFlightRecorder maps a worker's flight recorder into memory, or returns nil if the recorder is unavailable.
func (w *worker) openFlightRecorder(ctx context.Context, fd, threads int) []byte {
	f := w.openFile(ctx, fd, os.O_RDONLY, memoryName("lbd-worker-flight"))
	if f == nil {
		return nil
	}
	defer f.Close()
	size := proxy.RecorderSize(threads)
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

// crashOutput returns what the Go runtime wrote about a crash, or "". Call it after the process has exited.
func (w *worker) crashOutput() string {
	if w.exitStatus == "exit status 0" { // the output may mention a panic from which the program has recovered
		return ""
	}
	first := -1
	for _, begin := range []string{"panic: ", "fatal error: ", "SIGABRT: ", "SIGQUIT: ", "SIGSEGV: ",
		"SIGBUS: ", "unexpected fault address "} {
		if at := strings.Index(w.startOutput, begin); at >= 0 && (first < 0 || at < first) {
			first = at
		}
	}
	if first < 0 {
		return ""
	}
	return w.startOutput[first:]
}

// Crash reports are kept in the run directory. Only the newest keptCrashes stay.
const (
	crashFiles  = "crash-*.json"
	keptCrashes = 16
)

// writeCrashReport saves what is known about a worker that exited unexpectedly, and returns a one-line summary. The
// report needs no core file.
func (sv *Supervisor) writeCrashReport(w *worker) string {
	sv.mu.Lock()
	recording := proxy.ReadRecorder(w.flight)
	sv.mu.Unlock()
	c := stats.Crash{Time: time.Now().UTC(), Worker: w.name(), PID: w.pid, Version: w.version, Started: w.started.UTC(), How: w.exitStatus,
		Output: w.crashOutput(), Recording: recording}
	text, err := json.MarshalIndent(c, "", "  ")
	path := filepath.Join(sv.options.RunDir, fmt.Sprintf("crash-%d-%d.json", c.Time.UnixMilli(), w.pid))
	if err == nil {
		err = atomicfile.Write(path, text, 0o600)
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
	line, _, _ := strings.Cut(c.Output, "\n")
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

// Crashes returns the reports of recent worker crashes, newest first, including crashes under earlier supervisors.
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

// CrashesSince counts the crash reports that are newer than a time, without reading them.
func (sv *Supervisor) CrashesSince(since time.Time) (count int) {
	for _, path := range sv.crashReports() {
		var at int64
		if _, err := fmt.Sscanf(filepath.Base(path), "crash-%d-", &at); err == nil && at > since.UnixMilli() {
			count++
		}
	}
	return count
}

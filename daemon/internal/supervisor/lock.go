package supervisor

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// LockedError reports that another lbd uses the run directory.
type LockedError struct {
	RunDir string
	PID    int // 0 if unknown
}

func (e *LockedError) Error() string {
	who := "another lbd"
	if e.PID > 0 {
		who += " (pid " + strconv.Itoa(e.PID) + ")"
	}
	return who + " is running with run_dir " + e.RunDir + "; stop it, or set a different node.run_dir"
}

// Lock locks the run directory for this process. The kernel releases the lock when the process ends, and workers do not
// inherit the lock.
func Lock(dir string) (*os.File, error) {
	if err := ensurePrivateDir(dir); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, fmt.Errorf("lock run_dir: %w", err)
	}
	if err := flock(f, dir); err != nil {
		f.Close()
		return nil, err
	}
	sweep(dir)
	// The pid is only for other processes' error messages. The flock is the actual lock.
	if err := f.Truncate(0); err == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
	return f, nil
}

// sweep removes the temporary files of a supervisor that was killed while it wrote them.
func sweep(dir string) {
	for _, name := range []string{crashFiles, recordFiles, configsFile, "totals.json", "drained.json",
		"epochs.json", "health.json", "events", ticketFile} {
		unfinished, _ := filepath.Glob(filepath.Join(dir, "."+name+"[0-9]*"))
		for _, path := range unfinished {
			_ = os.Remove(path)
		}
	}
}

// If a supervisor is killed while starting a worker, the forked child holds the lock until it executes the worker's
// binary. Locking is therefore retried for a moment.
const (
	lockTries = 50
	lockTick  = 20 * time.Millisecond
)

func flock(f *os.File, dir string) error {
	for range lockTries {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return nil
		}
		if err != unix.EWOULDBLOCK {
			return fmt.Errorf("lock run_dir %s: %w", dir, err)
		}
		if pid := holder(f); pid == 0 || unix.Kill(pid, 0) != unix.ESRCH {
			break // the holder is still running
		}
		time.Sleep(lockTick)
	}
	return &LockedError{dir, holder(f)}
}

// ensurePrivateDir creates the directory if it is missing. A directory that other users can write to is rejected,
// because those users could place their own workers there.
func ensurePrivateDir(dir string) error {
	mode := os.FileMode(0o700)
	if os.Geteuid() == 0 {
		mode = 0o755 // the group lbd-admin needs to reach the admin socket
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return fmt.Errorf("create run_dir: %w; set node.run_dir to a directory that this user can write", err)
	}
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return fmt.Errorf("check run_dir %s: %w", dir, err)
	}
	if int(st.Uid) != os.Geteuid() || st.Mode&0o022 != 0 {
		return fmt.Errorf("run_dir %s belongs to uid %d with mode %04o; it must belong to uid %d, "+
			"and other users must not have write permission: choose another node.run_dir",
			dir, st.Uid, st.Mode&0o7777, os.Geteuid())
	}
	return nil
}

// LockedBy returns the pid of the last process that locked the run directory, or 0 if that is unknown.
func LockedBy(dir string) int {
	f, err := os.Open(filepath.Join(dir, "lock"))
	if err != nil {
		return 0
	}
	defer f.Close()
	return holder(f)
}

func holder(f *os.File) int {
	text := make([]byte, 32)
	n, err := f.ReadAt(text, 0)
	if err != nil && err != io.EOF {
		return 0
	}
	text = text[:n]
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return pid
}

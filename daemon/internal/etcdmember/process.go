package etcdmember

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/privilege"
)

const (
	binaryName  = "lbd-store"
	stopTimeout = 5 * time.Second
	maxLog      = 1 << 20 // bytes
)

// A process is a running lbd-store, which this lbd or an earlier one has started.
type process struct {
	pidfd   *os.File
	tag     string // see Manager.tag
	since   time.Time
	life    context.Context // cancelled when the process exits
	crashed bool            // the process exited by itself; valid only after process.life is cancelled
}

// A launch holds what is needed to start a process.
type launch struct {
	program, runDir, dataDir, tag string
	credentials                   credentials
	args                          []string
}

// findBinary returns the path of lbd-store, searching dirs first and then PATH.
func findBinary(dirs []string) (string, error) {
	for _, dir := range dirs {
		if path, err := exec.LookPath(filepath.Join(dir, binaryName)); err == nil {
			return path, nil
		}
	}
	path, err := exec.LookPath(binaryName)
	if err != nil {
		return "", fmt.Errorf("%s is neither in %s nor in PATH: install it beside lbd (the packages have it, and `make build` builds it)",
			binaryName, strings.Join(dirs, ", "))
	}
	return path, nil
}

// digestOf returns the SHA-256 digest of a file, or "" if it is unreadable.
func digestOf(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return ""
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}

// start starts lbd-store, without privileges if lbd can drop them. Like a worker, the process runs in its own session
// and outlives lbd. The process receives descriptors instead of paths, because its user cannot enter data_dir.
func (l launch) start() (*process, error) {
	// The binary may be anywhere in PATH, so lbd starts it as root only if no other user can replace the file.
	trusted, _ := privilege.OpenBinary(l.program)
	files, err := l.open(trusted)
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	if err != nil {
		return nil, err
	}
	as, err := l.assignData()
	if err != nil {
		return nil, err
	}
	pidfd := -1
	cmd := &exec.Cmd{
		Path: "/proc/self/fd/3", Args: append([]string{binaryName, "-tag", l.tag, "-store", l.credentials.name}, l.args...),
		Env: []string{}, Dir: "/", Stderr: files[0], ExtraFiles: files[1:],
		SysProcAttr: &syscall.SysProcAttr{Setsid: true, PidFD: &pidfd},
	}
	if err := privilege.Start(cmd, trusted != nil, as, nil); err != nil {
		return nil, fmt.Errorf("start %s: %w", l.program, err)
	}
	_ = cmd.Process.Release() // watch() reaps the process instead of cmd.Wait
	return watch(pidfd, l.tag), nil
}

// assignData makes the store's user the owner of the data directory, and returns that user. It returns nil if the
// process must run as lbd's own user, for example because lbd may not chown the directory.
//
// A failure to chown a file inside the directory is an error instead. An earlier store process controlled those files,
// and must not be able to make its successor run as lbd's user.
func (l launch) assignData() (*privilege.User, error) {
	as := account()
	// Chown fails with EPERM in some containers.
	if as == nil || errors.Is(os.Chown(l.dataDir, int(as.UID), int(as.GID)), unix.EPERM) {
		return nil, nil
	}
	if err := chownAll(l.dataDir, int(as.UID), int(as.GID)); err != nil {
		return nil, fmt.Errorf("change the owner of the files in %s to %v: %w", l.dataDir, as, err)
	}
	return as, nil
}

// open returns the files for the new process: first stderr, and then the descriptors from 3 onwards. If program is nil,
// open also opens the binary.
func (l launch) open(program *os.File) (files []*os.File, err error) {
	keep := func(f *os.File, failed error) {
		files, err = append(files, f), errors.Join(err, failed)
	}
	// Keep the previous process's log. The error is ignored, because there is no such log at the first start.
	_ = os.Rename(logPath(l.runDir), logPath(l.runDir)+".1")
	keep(os.OpenFile(logPath(l.runDir), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
	if program != nil {
		keep(program, nil)
	} else {
		keep(os.Open(l.program))
	}
	keep(os.Open(l.dataDir))
	keep(memoryFile(l.credentials.own))
	keep(memoryFile(l.credentials.trusted))
	keep(os.OpenFile(lockPath(l.runDir), os.O_RDWR|os.O_CREATE, 0o600))
	return files, err
}

func logPath(runDir string) string  { return filepath.Join(runDir, "store.log") }
func lockPath(runDir string) string { return filepath.Join(runDir, "store.lock") }

// memoryFile returns an in-memory file with the given content, so that secrets stay off the disk.
func memoryFile(content []byte) (*os.File, error) {
	fd, err := unix.MemfdCreate(binaryName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("memfd_create: %w", err)
	}
	f := os.NewFile(uintptr(fd), binaryName)
	_, err = f.Write(content)
	return f, err
}

// account returns the user to run lbd-store as, or nil for lbd's own user.
func account() *privilege.User {
	if u := privilege.StoreUser(); os.Geteuid() == 0 && privilege.CanBecome(u) {
		return &u
	}
	return nil
}

// adopt returns the lbd-store process that holds the lock in runDir, or nil.
func adopt(runDir string) *process {
	f, err := os.Open(lockPath(runDir))
	if err != nil {
		return nil
	}
	defer f.Close()
	pid := holder(f)
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil
	}
	if holder(f) != pid { // check again, in case the pid has been reused
		unix.Close(pidfd)
		return nil
	}
	tag, _ := io.ReadAll(io.LimitReader(f, 1024)) // a read error yields a wrong tag, which only causes a restart
	return watch(pidfd, string(tag))
}

// holder returns the pid of the process that has locked f, or 0.
func holder(f *os.File) int {
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock) != nil || lock.Type == unix.F_UNLCK {
		return 0
	}
	return int(lock.Pid)
}

// watch returns a process value for a pidfd. It starts a goroutine that waits for the process to exit and then reaps
// it. An adopted process may need reaping too, because it remains lbd's child across an upgrade.
func watch(pidfd int, tag string) *process {
	_ = unix.SetNonblock(pidfd, true) // so that the Go runtime's poller can wait on the pidfd
	life, end := context.WithCancel(context.Background())
	p := &process{pidfd: os.NewFile(uintptr(pidfd), binaryName), tag: tag, since: time.Now(), life: life}
	raw, _ := p.pidfd.SyscallConn() // SyscallConn fails only for a nil file
	go func() {
		defer end()
		_ = raw.Read(func(fd uintptr) bool { // Read fails once release has been called
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0); n <= 0 {
				return false
			}
			const exitedByItself = 1 // CLD_EXITED
			var info unix.Siginfo
			p.crashed = unix.Waitid(unix.P_PIDFD, int(fd), &info, unix.WEXITED, nil) == nil && info.Code == exitedByItself
			return true
		})
	}()
	return p
}

func (p *process) gone() bool { return p.life.Err() != nil }

// stop ends the process. A leader transfers its leadership first.
func (p *process) stop() {
	defer p.release()
	raw, _ := p.pidfd.SyscallConn()
	for _, s := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		_ = raw.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), s, nil, 0) }) // the process may have ended already
		select {
		case <-p.life.Done():
			return
		case <-time.After(stopTimeout):
		}
	}
}

// release stops watching the process.
func (p *process) release() {
	p.pidfd.Close()
	<-p.life.Done()
}

// lastWords returns the log line that explains why the process exited.
func lastWords(runDir string) string {
	text, _ := os.ReadFile(logPath(runDir))
	last := "no message"
	for line := range bytes.Lines(text) {
		var entry struct{ Level, Msg, Error string }
		if json.Unmarshal(line, &entry) == nil && (entry.Level == "fatal" || entry.Level == "panic") {
			last = strings.TrimSuffix(entry.Msg+": "+entry.Error, ": ")
			break
		}
		for _, prefix := range []string{binaryName + ": ", "panic: ", "fatal error: "} {
			if rest, found := bytes.CutPrefix(line, []byte(prefix)); found {
				last = string(bytes.TrimSpace(rest))
			}
		}
	}
	return fmt.Sprintf("%.300s (see %s)", last, logPath(runDir))
}

// trimLog empties the log if the log exceeds maxLog. The process writes in append mode, so its next line goes to the
// start of the file.
func trimLog(runDir string) {
	if st, err := os.Stat(logPath(runDir)); err == nil && st.Size() > maxLog {
		_ = os.Truncate(logPath(runDir), 0) // the next call tries again
	}
}

package supervisor

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// With Options.InProcess, the only worker is a goroutine, so that a debugger and the race detector see the whole program.
// It gets the same requests as any other worker. It is never replaced: two workers would share the program's variables,
// and one that seems stuck has probably stopped at a breakpoint.

// goroutineWorker takes the place of a worker's process.
type goroutineWorker struct {
	signals chan os.Signal
	status  chan string
}

func (sv *Supervisor) isOneProcess() bool { return sv.options.InProcess != nil }

// spawnInProcess is like spawn, but starts a goroutine.
func (sv *Supervisor) spawnInProcess(set *workerSet) (_ *worker, err error) {
	g := &goroutineWorker{signals: make(chan os.Signal, 16), status: make(chan string, 1)}
	given := control.InProcess{Set: set.number, Threads: set.threads, Stderr: sv.stderr, Signals: g.signals}
	sv.mu.Lock()
	access := sv.access
	sv.mu.Unlock()
	if access != nil {
		fd, err := unix.FcntlInt(access.Fd(), unix.F_DUPFD_CLOEXEC, 10)
		if err != nil {
			return nil, fmt.Errorf("pass the access log to the worker: %w", err)
		}
		given.Access = os.NewFile(uintptr(fd), "access log")
	}
	path := socketPath(sv.options.RunDir, set.number, 0)
	given.Control, err = listenControl(path)
	if err != nil {
		given.Access.Close()
		return nil, err
	}
	var buffers spoolRecord
	given.Spool, buffers = sv.newSpool()
	go func() {
		code := sv.options.InProcess(given)
		given.Control.Close()
		given.Access.Close()
		given.Spool.Close()
		g.status <- fmt.Sprint("exit status ", code)
	}()
	w := &worker{
		set: set, pid: os.Getpid(), goroutine: g, socket: path, started: time.Now(), phase: starting,
		exited: make(chan struct{}), handled: make(chan struct{}), stateChanged: make(chan struct{}, 1),
	}
	w.record = newRecord(w)
	w.record.spoolRecord = buffers
	go sv.runWatch(w)
	return w, nil
}

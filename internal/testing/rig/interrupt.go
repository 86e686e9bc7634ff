package rig

import (
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// EndOnInterrupt makes SIGINT and SIGTERM end all descendants of this process, and then the
// process itself. Proxies have process groups of their own, and would continue. The functions
// in first run before, for processes that are no descendants any more. Temporary directories
// stay. Reports of failures are wrong once Interrupted returns true.
func EndOnInterrupt(first ...func()) {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		s := <-asked
		interrupted.Store(true)
		signal.Stop(asked) // the second signal ends the process immediately
		fmt.Fprintf(os.Stderr, "\n%v: ending what was started\n", s)
		for _, end := range first {
			end()
		}
		endFamily(3 * time.Second)
		os.Exit(128 + int(s.(syscall.Signal)))
	}()
}

var interrupted atomic.Bool

// Interrupted reports whether the process is ending after a signal.
func Interrupted() bool { return interrupted.Load() }

// endFamily sends SIGTERM to all descendants of this process, and SIGKILL after the timeout.
func endFamily(patience time.Duration) {
	started := Family(os.Getpid())[1:]
	for _, pid := range started {
		syscall.Kill(pid, syscall.SIGTERM)
	}
	poll.Until(patience, 20*time.Millisecond, func() bool { return len(Family(os.Getpid())) == 1 })
	for _, pid := range Family(os.Getpid())[1:] {
		syscall.Kill(pid, syscall.SIGKILL)
	}
}

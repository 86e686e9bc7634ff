// Package poll replaces fixed sleeps, which are too short on a busy machine and too long on an idle one. For a state that sends
// no event, call Until with a generous limit and the condition.
package poll

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// Until calls met once per interval until it returns true, and reports whether it did. The last call
// begins after the time limit, so that a pause of the whole machine causes no failure.
func Until(limit, interval time.Duration, met func() bool) bool {
	for end := time.Now().Add(limit); ; time.Sleep(interval) {
		last := !time.Now().Before(end)
		if met() {
			return true
		}
		if last {
			return false
		}
	}
}

// Sparingly is Until for a condition that is expensive to check. The interval is a quarter of the time that has passed,
// between 20 and 200 ms, so that a long wait leaves the processor to the program under test.
func Sparingly(limit time.Duration, met func() bool) bool {
	began := time.Now()
	return Until(limit, 0, func() bool {
		if met() {
			return true
		}
		time.Sleep(min(max(time.Since(began)/4, 20*time.Millisecond), 200*time.Millisecond))
		return false
	})
}

// Stop sends SIGSTOP to a process, and waits until all its threads have stopped. They continue for as long as the thread that
// the kernel has chosen for the signal waits for a disk or a processor.
func Stop(pid int) error {
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		return err
	}
	runs := func(path string) bool {
		status, err := os.ReadFile(path)
		return err == nil && !bytes.Contains(status, []byte("State:\tT")) && !bytes.Contains(status, []byte("State:\tZ"))
	}
	stopped := func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
		return !slices.ContainsFunc(threads, runs)
	}
	if !Until(time.Minute, time.Millisecond, stopped) {
		return fmt.Errorf("process %d does not stop", pid)
	}
	return nil
}

// OneProcessor runs a test that is not parallel on one processor. Tests with many goroutines in simulated time need
// it: otherwise the race detector crashes in rare runs.
func OneProcessor(t interface{ Cleanup(func()) }) {
	before := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(before) })
}

package rig

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// startTime is the timeout for a program to listen. A busy machine needs most of it.
const startTime = time.Minute

// AwaitListener returns when a TCP address accepts connections.
func AwaitListener(addr string) error { return awaitListener(addr, func() bool { return false }) }

// awaitListener fails at once if the program has ended, as it does with an invalid configuration.
func awaitListener(addr string, ended func() bool) error {
	var c net.Conn
	var err error
	if !poll.Until(startTime, 10*time.Millisecond, func() bool { c, err = net.Dial("tcp", addr); return err == nil || ended() }) {
		return fmt.Errorf("no listener within %v: %w", startTime, err)
	} else if err != nil {
		return fmt.Errorf("the program has ended: %w", err)
	}
	return c.Close()
}

// Pin returns a command that runs c on one core.
func Pin(core int, c *exec.Cmd) *exec.Cmd {
	words := onCore(core, c.Args)
	pinned := exec.Command(words[0], words[1:]...)
	pinned.Dir, pinned.Env = c.Dir, c.Env
	return pinned
}

func onCore(core int, command []string) []string {
	return append([]string{"taskset", "-c", strconv.Itoa(core)}, command...)
}

// Terminate sends SIGTERM to started programs and waits for their end. It kills each one that takes
// longer than grace.
func Terminate(grace time.Duration, programs ...*exec.Cmd) {
	for _, c := range programs {
		c.Process.Signal(syscall.SIGTERM)
	}
	for _, c := range programs {
		timer := time.AfterFunc(grace, func() { c.Process.Kill() })
		c.Wait()
		timer.Stop()
	}
}

// Family returns a process and its descendants.
func Family(pid int) []int {
	all := []int{pid}
	for _, child := range Children(pid) {
		all = append(all, Family(child)...)
	}
	return all
}

// Children lists the processes that a process started. It reads all threads, because a child belongs
// to the thread that started it.
func Children(pid int) (all []int) {
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, path := range tasks {
		text, _ := os.ReadFile(path)
		for _, word := range strings.Fields(string(text)) {
			if n, err := strconv.Atoi(word); err == nil {
				all = append(all, n)
			}
		}
	}
	return all
}

// Usage is CPU time.
type Usage struct{ Total, User time.Duration }

// UsageOf returns the CPU time of processes. The kernel scales user and system time to the exact run
// time of the scheduler.
func UsageOf(pids []int) (sum Usage) {
	const tick = 10 * time.Millisecond // USER_HZ is 100 on every Linux
	for _, pid := range pids {
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		// After the last ")", utime is the 12th field and stime the 13th.
		f := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		if len(f) < 13 {
			continue // the process has ended
		}
		user, _ := strconv.Atoi(f[11])
		system, _ := strconv.Atoi(f[12])
		sum.Total += time.Duration(user+system) * tick
		sum.User += time.Duration(user) * tick
	}
	return sum
}

// Resident returns the resident size of processes, in bytes.
func Resident(pids []int) (sum int64) {
	for _, pid := range pids {
		statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		var size, resident int64
		fmt.Sscan(string(statm), &size, &resident)
		sum += resident * int64(os.Getpagesize())
	}
	return sum
}

// ProcSize returns a size that a file of /proc gives in kB, such as "RssAnon" of a process's status, in bytes. It returns 0
// if the process has ended.
func ProcSize(file, field string) int64 {
	text, _ := os.ReadFile(file)
	_, value, _ := strings.Cut(string(text), "\n"+field+":")
	var kib int64
	fmt.Sscan(value, &kib)
	return kib << 10
}

// Until is poll.Until for a check that explains its failure. It repeats check every 100 ms until it
// returns nil. After the time limit, or the end of ctx, it returns the last error.
func Until(ctx context.Context, limit time.Duration, check func() error) (err error) {
	poll.Until(limit, 100*time.Millisecond, func() bool { err = check(); return err == nil || ctx.Err() != nil })
	if err != nil {
		return fmt.Errorf("not within %s: %w", limit, err)
	}
	return nil
}

// Sleep waits for d or until ctx ends, and reports whether ctx is still live.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

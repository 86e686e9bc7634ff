package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// counter counts the system calls of processes with perf (package linux-perf), which counts in
// the kernel without a delay for the process.
type counter struct {
	cmd *exec.Cmd
	out string
}

// count starts a counter. It returns nil if this machine has no perf.
func (b *bench) count(ctx context.Context, root int) *counter {
	var pids []string
	for _, pid := range rig.Family(root) {
		pids = append(pids, strconv.Itoa(pid))
	}
	c := &counter{out: filepath.Join(b.dir, "calls")}
	os.Remove(c.out)
	c.cmd = exec.CommandContext(ctx, "perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-o", c.out, "-p", strings.Join(pids, ","))
	if c.cmd.Start() != nil {
		return nil
	}
	time.Sleep(200 * time.Millisecond) // until perf has attached, which it does not report
	return c
}

// stop returns the number of system calls; 0 if it is unknown.
func (c *counter) stop() float64 {
	if c == nil {
		return 0
	}
	c.cmd.Process.Signal(syscall.SIGINT)
	c.cmd.Wait()
	text, _ := os.ReadFile(c.out)
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(line, ",")
		if n, err := strconv.ParseFloat(fields[0], 64); err == nil && strings.Contains(line, "sys_enter") {
			return n
		}
	}
	return 0
}

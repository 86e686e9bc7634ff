package rig

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// A Daemon is a program that runs in the background.
type Daemon struct {
	*exec.Cmd
	Ended <-chan struct{} // closed when it has exited
}

// StartDaemon starts a program whose output is appended to the file log. If that is "", its errors go to those of this process.
// The program has its own session, as under systemd, so that Ctrl-C reaches only the suite, which then cleans up.
func StartDaemon(c *exec.Cmd, log string) (*Daemon, error) {
	c.Stderr, c.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setsid: true}
	if log != "" {
		file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		c.Stdout, c.Stderr = file, file
	}
	if err := c.Start(); err != nil {
		return nil, err
	}
	ended := make(chan struct{})
	go func() {
		_ = c.Wait() // ProcessState has the result
		close(ended)
	}()
	return &Daemon{c, ended}, nil
}

// End sends a signal to the program, but not to its children, and waits for its exit. It fails if the program had exited before.
func (d *Daemon) End(signal syscall.Signal, timeout time.Duration) error {
	if err := d.Process.Signal(signal); err != nil {
		return fmt.Errorf("signal %s: %w", d.Cmd, err)
	}
	select {
	case <-d.Ended:
		return nil
	case <-time.After(timeout):
		return fmt.Errorf("%s has not ended %v after the signal %q", d.Cmd, timeout, signal)
	}
}

// HasEnded reports whether the program has exited.
func (d *Daemon) HasEnded() bool {
	select {
	case <-d.Ended:
		return true
	default:
		return false
	}
}

// Stop sends SIGTERM, and calls Kill if the program takes longer than grace.
func (d *Daemon) Stop(grace time.Duration) {
	if d.End(syscall.SIGTERM, grace) != nil {
		d.Kill()
	}
}

// Kill ends the program and its descendants at once. It also reaches the workers of lbd, which have their own process groups.
func (d *Daemon) Kill() {
	if d.HasEnded() {
		return // another process may have its ID by now
	}
	for _, pid := range Family(d.Process.Pid) {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	<-d.Ended
}

// LogTail returns the last 20 lines of a log, for an error message.
func LogTail(file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-20):], "\n")
}

// CopyLogs copies the files *.log of a directory to another one, which it creates.
func CopyLogs(to, from string) error {
	logs, _ := filepath.Glob(filepath.Join(from, "*.log"))
	err := os.MkdirAll(to, 0o755)
	for _, file := range logs {
		text, unread := os.ReadFile(file)
		err = errors.Join(err, unread, os.WriteFile(filepath.Join(to, filepath.Base(file)), text, 0o644))
	}
	return err
}

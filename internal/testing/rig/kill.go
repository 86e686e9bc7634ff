package rig

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// KillWorker ends a process with SIGKILL. Before that it calls lost with the client ports of the
// connections that end with the process.
func KillWorker(pid int, lost func(ports map[uint16]bool)) error {
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		return err
	}
	awaitStop(pid)
	ports, err := ClientPorts(pid)
	lost(ports)
	if gone := syscall.Kill(pid, syscall.SIGKILL); gone != nil {
		return gone
	}
	return err
}

// ClientPorts lists the client ports of the TCP connections of a process. It reads the process's
// own sockets, because a list of all sockets takes too long on a busy host.
func ClientPorts(pid int) (map[uint16]bool, error) {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(process)
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return nil, err
	}
	out := map[uint16]bool{}
	for _, entry := range fds {
		n, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		fd, err := unix.PidfdGetfd(process, n, 0)
		if err == unix.EPERM {
			return nil, fmt.Errorf("look into worker %d: %w", pid, err)
		}
		if err != nil {
			continue // closed meanwhile
		}
		peer, _ := unix.Getpeername(fd)
		unix.Close(fd)
		if a, is := peer.(*unix.SockaddrInet4); is {
			out[uint16(a.Port)] = true
		}
	}
	return out, nil
}

// stopTime is the timeout for SIGSTOP.
const stopTime = 2 * time.Second

// awaitStop returns when no thread of a process runs. The signal wakes one thread, which stops
// the others once it runs. Until then they accept connections.
func awaitStop(pid int) {
	poll.Until(stopTime, 100*time.Microsecond, func() bool { return stopped(pid) })
}

func stopped(pid int) bool {
	tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	for _, path := range tasks {
		text, _ := os.ReadFile(path)
		_, rest, _ := bytes.Cut(text, []byte(") "))
		if len(rest) > 0 && rest[0] != 'T' {
			return false
		}
	}
	return true
}

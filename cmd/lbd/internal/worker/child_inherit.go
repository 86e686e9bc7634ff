package worker

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/l7"
)

// controlListener opens the listening socket that the supervisor passed. listen(2) is
// called again, because the kernel reports the last caller as the peer.
func controlListener() (*net.UnixListener, error) {
	unix.CloseOnExec(fdControl)
	if err := unix.Listen(fdControl, 16); err != nil {
		return nil, fmt.Errorf("serve the control socket: %w", err)
	}
	f := os.NewFile(fdControl, "control")
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("serve the control socket: %w", err)
	}
	return l.(*net.UnixListener), nil
}

// inheritedCache returns the memory that the supervisor passed to this process; nil: none.
func inheritedCache() *os.File {
	if os.Getenv(cacheVariable) == "" {
		return nil
	}
	os.Unsetenv(cacheVariable)
	unix.CloseOnExec(fdCache)
	return os.NewFile(fdCache, "cache")
}

// inheritedDisks returns the disks that the supervisor passed to this process, and the value of
// disksVariable.
func inheritedDisks() (disks []l7.CacheDisk, description string) {
	description = os.Getenv(disksVariable)
	os.Unsetenv(disksVariable)
	for i, text := range strings.Fields(description) {
		fd := fdDisks + i
		unix.CloseOnExec(fd)
		name, _ := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
		if timeout, err := time.ParseDuration(text); err == nil {
			disks = append(disks, l7.CacheDisk{File: os.NewFile(uintptr(fd), name), Timeout: timeout})
		}
	}
	return disks, description
}

// inheritedLimits returns the memory that the supervisor passed to this process, and its
// descriptor; nil: none.
func inheritedLimits() (*os.File, int) {
	fd, err := strconv.Atoi(os.Getenv(limitsVariable))
	os.Unsetenv(limitsVariable)
	if err != nil {
		return nil, 0
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "limits"), fd
}

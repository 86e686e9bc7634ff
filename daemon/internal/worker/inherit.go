package worker

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/l7/proxy"
)

// controlListener opens the listening socket that the supervisor passed to this worker.
//
// A supervisor that connects to this socket asks the kernel for the pid at the other end. The kernel reports the last
// process that called listen(2). So controlListener calls listen again, to make the kernel report this worker.
func controlListener() (*net.UnixListener, error) {
	unix.CloseOnExec(control.FDControl)
	if err := unix.Listen(control.FDControl, 16); err != nil {
		return nil, fmt.Errorf("serve the control socket: %w", err)
	}
	f := os.NewFile(control.FDControl, "control")
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("serve the control socket: %w", err)
	}
	return l.(*net.UnixListener), nil
}

// inheritedCache returns the shared cache memory that the supervisor passed to this process, or nil.
func inheritedCache() *os.File {
	if os.Getenv(control.CacheVariable) == "" {
		return nil
	}
	os.Unsetenv(control.CacheVariable)
	unix.CloseOnExec(control.FDCache)
	return os.NewFile(control.FDCache, "cache")
}

// inheritedDisks returns the disks that the supervisor passed to this process, and the value of
// DisksVariable.
func inheritedDisks() (disks []proxy.CacheDisk, description string) {
	description = os.Getenv(control.DisksVariable)
	os.Unsetenv(control.DisksVariable)
	for i, text := range strings.Fields(description) {
		fd := control.FDDisks + i
		unix.CloseOnExec(fd)
		name, _ := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
		if timeout, err := time.ParseDuration(text); err == nil {
			disks = append(disks, proxy.CacheDisk{File: os.NewFile(uintptr(fd), name), Timeout: timeout})
		}
	}
	return disks, description
}

// inheritedFile returns the file whose descriptor the supervisor passed in an environment variable, and that descriptor.
// The file is nil if the variable is not set.
func inheritedFile(variable, name string) (*os.File, int) {
	fd, err := strconv.Atoi(os.Getenv(variable))
	os.Unsetenv(variable)
	if err != nil {
		return nil, 0
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), name), fd
}

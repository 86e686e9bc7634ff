package worker

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/seccomp"
)

// inOwnProcess runs the test again in a new process, because a confinement is permanent. There it
// returns a temporary directory, and in the first process "".
func inOwnProcess(t *testing.T) (dir string) {
	if dir := os.Getenv("LBD_TEST_CONFINED"); dir != "" {
		// Package testing would fail to write its coverage files.
		t.Cleanup(func() {
			if !t.Failed() {
				os.Exit(0)
			}
		})
		return dir
	}
	t.Parallel()
	var out strings.Builder
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "LBD_TEST_CONFINED="+t.TempDir()), &out, &out
	if err := privilege.Start(cmd, false, nil, nil); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, &out)
	}
	return ""
}

// The calls have an invalid descriptor, so the kernel returns EBADF for those that the filter permits.
func TestAWorkerCannotSignalByDescriptorsOrFilterSharedSockets(t *testing.T) {
	if !seccomp.IsSupported() {
		t.Skip("no seccomp filter for", runtime.GOARCH)
	}
	if inOwnProcess(t) == "" {
		return
	}
	if err := restrictCalls(Grants{}); err != nil {
		t.Fatal(err)
	}
	const fioSetOwn = 0x8901
	for name, c := range map[string]struct {
		call, first, second uintptr
		want                unix.Errno
	}{
		"F_SETOWN":         {unix.SYS_FCNTL, unix.F_SETOWN, 0, unix.EPERM},
		"F_SETOWN_EX":      {unix.SYS_FCNTL, unix.F_SETOWN_EX, 0, unix.EPERM},
		"F_SETSIG":         {unix.SYS_FCNTL, unix.F_SETSIG, 0, unix.EPERM},
		"F_SETLEASE":       {unix.SYS_FCNTL, unix.F_SETLEASE, 0, unix.EPERM},
		"F_OFD_SETLK":      {unix.SYS_FCNTL, unix.F_OFD_SETLK, 0, unix.EBADF},
		"FIOSETOWN":        {unix.SYS_IOCTL, fioSetOwn, 0, unix.EPERM},
		"SIOCSPGRP":        {unix.SYS_IOCTL, unix.SIOCSPGRP, 0, unix.EPERM},
		"TIOCSTI":          {unix.SYS_IOCTL, unix.TIOCSTI, 0, unix.EPERM},
		"TIOCSWINSZ":       {unix.SYS_IOCTL, unix.TIOCSWINSZ, 0, unix.EPERM},
		"TIOCOUTQ":         {unix.SYS_IOCTL, unix.TIOCOUTQ, 0, unix.EBADF},
		"SO_ATTACH_FILTER": {unix.SYS_SETSOCKOPT, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, unix.EPERM},
		"TCP_MD5SIG":       {unix.SYS_SETSOCKOPT, unix.SOL_TCP, unix.TCP_MD5SIG, unix.EPERM},
		"IPV6_MINHOPCOUNT": {unix.SYS_SETSOCKOPT, unix.SOL_IPV6, unix.IPV6_MINHOPCOUNT, unix.EPERM},
		"TCP_NODELAY":      {unix.SYS_SETSOCKOPT, unix.SOL_TCP, unix.TCP_NODELAY, unix.EBADF},
		"UDP_GRO":          {unix.SYS_SETSOCKOPT, unix.SOL_UDP, unix.UDP_GRO, unix.EBADF},
	} {
		if _, _, errno := unix.Syscall6(c.call, ^uintptr(0), c.first, c.second, 0, 0, 0); errno != c.want {
			t.Errorf("%s: got %v, want %v", name, errno, c.want)
		}
	}
}

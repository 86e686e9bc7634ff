package worker

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// The calls have an invalid descriptor, so the kernel returns EBADF for those that the filter permits.
func TestAWorkerCannotSignalByDescriptorsOrFilterSharedSockets(t *testing.T) {
	if auditArch == 0 {
		t.Skip("no seccomp filter for", runtime.GOARCH)
	}
	if os.Getenv("LBD_TEST_CONFINED") == "" { // a process cannot remove its filter
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "LBD_TEST_CONFINED=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	runtime.LockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	if err := confine(); err != nil {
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

package worker

import "golang.org/x/sys/unix"

// permittedArchCalls are older calls that the Go runtime and C libraries use on this architecture.
var permittedArchCalls = []uint32{
	unix.SYS_ARCH_PRCTL, unix.SYS_EPOLL_WAIT, unix.SYS_POLL, unix.SYS_SELECT, unix.SYS_OPEN, unix.SYS_STAT, unix.SYS_LSTAT,
	unix.SYS_ACCESS, unix.SYS_READLINK, unix.SYS_MKDIR, unix.SYS_RENAME, unix.SYS_UNLINK, unix.SYS_PIPE, unix.SYS_DUP2,
	unix.SYS_TIME,
}

package main

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/seccomp"
)

// confine leaves the process its descriptors, memory and threads. It can open no file or socket, and start no program.
func confine() error {
	f := seccomp.NewFilter()
	f.Allow(
		unix.SYS_READ, unix.SYS_WRITE, unix.SYS_PPOLL, unix.SYS_FUTEX, unix.SYS_GETRANDOM, unix.SYS_GETPID, unix.SYS_GETTID,
		// Memory.
		unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MREMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK,
		// Threads and signals.
		unix.SYS_EXIT, unix.SYS_EXIT_GROUP, unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY, unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST,
		unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK, unix.SYS_RESTART_SYSCALL,
		// Time, and the timers of the Go runtime.
		unix.SYS_CLOCK_GETTIME, unix.SYS_GETTIMEOFDAY, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_NANOSLEEP,
		unix.SYS_EPOLL_CREATE1, unix.SYS_EPOLL_CTL, unix.SYS_EPOLL_PWAIT, unix.SYS_EVENTFD2,
	)
	f.AllowThreads(uint32(os.Getpid()))
	return f.Install(seccomp.Reject)
}

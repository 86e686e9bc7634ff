package worker

import (
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// confine restricts this process's file access (Landlock) and system calls (seccomp), before the process reads any
// traffic. If the host lacks one of the two mechanisms, the other still applies.
func confine(g Grants, resolver *savedResolver) error {
	if len(g.Exec) > 0 {
		// Mark all descriptors above stderr close-on-exec, so that child programs do not inherit them. lbd's own
		// already are, but those inherited from a shell may not be.
		_ = unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)
	}
	abi, err := landlockABI()
	if err == nil {
		err = restrictFiles(abi, g)
	}
	if err != nil {
		err = fmt.Errorf("landlock: %w", err)
	} else if r := net.DefaultResolver; r.Dial == nil {
		// Force Go's own resolver, because Landlock would stop the C library's resolver from loading its modules.
		r.PreferGo, r.Dial = true, resolver.dial
	}
	return errors.Join(err, restrictCalls(g))
}

// restrictCalls installs a seccomp filter that lets the process use descriptors, sockets, memory and threads. Unless g
// has Exec, the process can neither start programs nor control other processes.
func restrictCalls(g Grants) error {
	if auditArch == 0 {
		return fmt.Errorf("lbd has no seccomp filter for %s", runtime.GOARCH)
	}
	program := seccompFilter(uint32(os.Getpid()), g)
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	// Installing a filter requires no_new_privs, which the supervisor has already set.
	//
	// Before version 5.16, Linux turns off speculative store bypass for a process with a filter, which slows down the
	// whole process. SPEC_ALLOW prevents that.
	const flags = unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&filter)))
	switch {
	case errno != 0:
		return fmt.Errorf("seccomp: %w", errno)
	case thread != 0:
		return fmt.Errorf("seccomp: thread %d has another filter", thread)
	}
	return nil
}

// Offsets in struct seccomp_data. Each argument has 64 bits, but the filter reads only the low 32, which come first on
// amd64 and arm64. That is safe, because the kernel also uses only the low 32 bits of the arguments in question.
const (
	seccompNumber = 0
	seccompArch   = 4
	seccompArg0   = 16
	seccompArg1   = 24
	seccompArg2   = 32
)

// These are the filter's verdicts. A rejected call returns an error instead of killing the process, because a library
// may only be probing for a feature.
const (
	allowCall  = unix.SECCOMP_RET_ALLOW
	rejectCall = unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)
	hideCall   = unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)
)

// seccompFilter returns the filter program for the process with this pid (seccomp(2)). Since Linux 5.11, system calls
// that are permitted regardless of their arguments do not have to run the program at all.
func seccompFilter(pid uint32, g Grants) []unix.SockFilter {
	p := []unix.SockFilter{load(seccompArch), jump(unix.BPF_JEQ, auditArch, 1, 0), result(rejectCall), load(seccompNumber)}
	on := func(call uint32, then ...unix.SockFilter) {
		p = append(append(p, jump(unix.BPF_JEQ, call, 0, len(then))), then...)
	}
	if len(g.Exec) > 0 {
		// The worker may start other programs, so allow every system call and restrict only setsockopt. Child programs
		// inherit the filter, and no allow list would suit them all.
		on(unix.SYS_SETSOCKOPT, socketOptions()...)
		return append(p, result(allowCall))
	}
	for _, call := range slices.Concat(permittedCalls, permittedArchCalls) {
		on(call, result(allowCall))
	}
	on(unix.SYS_CLONE, load(seccompArg0), jump(unix.BPF_JSET, unix.CLONE_THREAD, 0, 1), result(allowCall), result(rejectCall))
	// Pretend that clone3 does not exist, because the filter cannot read its flags. C libraries then fall back on
	// clone.
	on(unix.SYS_CLONE3, result(hideCall))
	only := func(values ...uint32) []unix.SockFilter {
		return byArgument(seccompArg0, values, allowCall, rejectCall)
	}
	on(unix.SYS_KILL, only(pid)...)
	on(unix.SYS_TGKILL, only(pid)...)
	on(unix.SYS_PRLIMIT64, only(0, pid)...)
	on(unix.SYS_SCHED_SETAFFINITY, only(0)...)
	on(unix.SYS_SOCKET, only(unix.AF_INET, unix.AF_INET6, unix.AF_UNIX, unix.AF_NETLINK)...)
	on(unix.SYS_SOCKETPAIR, only(unix.AF_UNIX)...)
	on(unix.SYS_PRCTL, only(unix.PR_SET_VMA, unix.PR_SET_NAME, unix.PR_GET_NAME, unix.PR_GET_DUMPABLE)...)
	on(unix.SYS_FCNTL, byArgument(seccompArg1, permittedFcntls, allowCall, rejectCall)...)
	on(unix.SYS_IOCTL, byArgument(seccompArg1, permittedIoctls, allowCall, rejectCall)...)
	on(unix.SYS_SETSOCKOPT, socketOptions()...)
	if len(g.Write) > 0 {
		for _, call := range writeCalls {
			on(call, result(allowCall))
		}
	}
	return append(p, result(rejectCall))
}

// socketOptions returns the instructions for setsockopt(2).
func socketOptions() []unix.SockFilter {
	p := []unix.SockFilter{load(seccompArg1)}
	for _, o := range rejectedOptions {
		then := byArgument(seccompArg2, o.names, rejectCall, allowCall)
		p = append(append(p, jump(unix.BPF_JEQ, o.level, 0, len(then))), then...)
	}
	return append(p, result(allowCall))
}

// The permitted commands of fcntl(2) and ioctl(2). Other commands could make the kernel send signals to another process
// (F_SETOWN, FIOSETOWN, SIOCSPGRP), or control root's terminal if the logs go there.
var (
	permittedFcntls = []uint32{
		unix.F_GETFL, unix.F_SETFL, unix.F_GETFD, unix.F_SETFD, unix.F_DUPFD, unix.F_DUPFD_CLOEXEC, unix.F_GETLK, unix.F_SETLK,
		unix.F_SETLKW, unix.F_OFD_GETLK, unix.F_OFD_SETLK, unix.F_OFD_SETLKW, unix.F_GET_SEALS, unix.F_ADD_SEALS,
		unix.F_GETPIPE_SZ, unix.F_SETPIPE_SZ,
	}
	permittedIoctls = []uint32{unix.SIOCINQ, unix.SIOCOUTQ, unix.SIOCOUTQNSD, unix.TCGETS, unix.TIOCGWINSZ}
)

// rejectedOptions are the socket options that could make a listening socket drop connections. All workers share the
// listening sockets, so such an option would stay in effect after the worker that set it has exited.
var rejectedOptions = []struct {
	level uint32
	names []uint32
}{
	{unix.SOL_SOCKET, []uint32{
		unix.SO_ATTACH_FILTER, unix.SO_ATTACH_BPF, unix.SO_LOCK_FILTER, unix.SO_BINDTODEVICE, unix.SO_BINDTOIFINDEX, unix.SO_DONTROUTE,
		unix.SO_ATTACH_REUSEPORT_CBPF, unix.SO_ATTACH_REUSEPORT_EBPF, unix.SO_DETACH_REUSEPORT_BPF,
	}},
	{unix.SOL_TCP, []uint32{unix.TCP_MD5SIG, unix.TCP_MD5SIG_EXT, tcpAOAddKey, tcpAOInfo}},
	{unix.SOL_IP, []uint32{unix.IP_TTL, unix.IP_MINTTL}},
	{unix.SOL_IPV6, []uint32{unix.IPV6_UNICAST_HOPS, unix.IPV6_MINHOPCOUNT}},
}

// Options of linux/tcp.h that package unix lacks.
const (
	tcpAOAddKey = 38
	tcpAOInfo   = 40
)

// byArgument returns instructions that compare the argument at offset with values. The verdict is `listed` if the
// argument equals one of the values, and `other` if not.
func byArgument(offset uint32, values []uint32, listed, other uint32) []unix.SockFilter {
	p := []unix.SockFilter{load(offset)}
	for i, v := range values {
		p = append(p, jump(unix.BPF_JEQ, v, len(values)-i, 0))
	}
	return append(p, result(other), result(listed))
}

func load(offset uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}
}

// jump returns an instruction that skips ifTrue instructions if the test succeeds, and ifFalse otherwise.
func jump(test uint16, value uint32, ifTrue, ifFalse int) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | test | unix.BPF_K, K: value, Jt: uint8(ifTrue), Jf: uint8(ifFalse)}
}

func result(action uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: action}
}

package worker

import (
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/seccomp"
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
	f, pid := seccomp.NewFilter(), uint32(os.Getpid())
	if len(g.Exec) > 0 {
		// The worker may start other programs, so allow every system call and restrict only setsockopt. Child programs
		// inherit the filter, and no allow list would suit them all.
		f.On(unix.SYS_SETSOCKOPT, socketOptions()...)
		return f.Install(seccomp.Allow)
	}
	f.Allow(slices.Concat(permittedCalls, permittedArchCalls)...)
	f.AllowThreads(pid)
	f.AllowOnly(unix.SYS_KILL, pid)
	f.AllowOnly(unix.SYS_PRLIMIT64, 0, pid)
	f.AllowOnly(unix.SYS_SCHED_SETAFFINITY, 0)
	f.AllowOnly(unix.SYS_SOCKET, unix.AF_INET, unix.AF_INET6, unix.AF_UNIX, unix.AF_NETLINK)
	f.AllowOnly(unix.SYS_SOCKETPAIR, unix.AF_UNIX)
	f.AllowOnly(unix.SYS_PRCTL, unix.PR_SET_VMA, unix.PR_SET_NAME, unix.PR_GET_NAME, unix.PR_GET_DUMPABLE)
	f.On(unix.SYS_FCNTL, seccomp.ByArgument(seccomp.Arg1, permittedFcntls, seccomp.Allow, seccomp.Reject)...)
	f.On(unix.SYS_IOCTL, seccomp.ByArgument(seccomp.Arg1, permittedIoctls, seccomp.Allow, seccomp.Reject)...)
	f.On(unix.SYS_SETSOCKOPT, socketOptions()...)
	if len(g.Write) > 0 {
		f.Allow(writeCalls...)
	}
	return f.Install(seccomp.Reject)
}

// socketOptions returns the instructions for setsockopt(2).
func socketOptions() seccomp.Filter {
	f := seccomp.Filter{seccomp.Load(seccomp.Arg1)}
	for _, o := range rejectedOptions {
		f.On(o.level, seccomp.ByArgument(seccomp.Arg2, o.names, seccomp.Reject, seccomp.Allow)...)
	}
	return append(f, seccomp.Result(seccomp.Allow))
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

// Package seccomp builds and installs filters for the system calls of this process (seccomp(2)). Start at NewFilter.
package seccomp

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Offsets in struct seccomp_data. Each argument has 64 bits, but a filter reads only the low 32, which come first on
// amd64 and arm64. That is safe, because the kernel also uses only the low 32 bits of the arguments in question.
const (
	number = 0
	arch   = 4
	Arg0   = 16
	Arg1   = 24
	Arg2   = 32
)

// These are the verdicts. A rejected call returns an error instead of killing the process, because a library may only be
// probing for a feature.
const (
	Allow  = unix.SECCOMP_RET_ALLOW
	Reject = unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)
	hide   = unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)
)

var auditArch = map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]

// IsSupported reports whether Install knows this architecture.
func IsSupported() bool { return auditArch != 0 }

// Filter is a program that tests its rules in order.
type Filter []unix.SockFilter

// NewFilter returns a filter that rejects the calls of other architectures.
func NewFilter() Filter {
	return Filter{Load(arch), jump(unix.BPF_JEQ, auditArch, 1, 0), Result(Reject), Load(number)}
}

// On adds a rule: if the loaded value equals this one, the instructions run. They must end with a verdict.
// In the result of NewFilter, the loaded value is the number of the call.
func (f *Filter) On(value uint32, then ...unix.SockFilter) {
	*f = append(append(*f, jump(unix.BPF_JEQ, value, 0, len(then))), then...)
}

// Allow permits calls with any arguments. Since Linux 5.11, such calls do not have to run the program at all.
func (f *Filter) Allow(calls ...uint32) {
	for _, call := range calls {
		f.On(call, Result(Allow))
	}
}

// AllowOnly permits a call if its first argument is among the values.
func (f *Filter) AllowOnly(call uint32, values ...uint32) {
	f.On(call, ByArgument(Arg0, values, Allow, Reject)...)
}

// AllowThreads lets the process with this pid start and signal its own threads.
func (f *Filter) AllowThreads(pid uint32) {
	f.On(unix.SYS_CLONE, Load(Arg0), jump(unix.BPF_JSET, unix.CLONE_THREAD, 0, 1), Result(Allow), Result(Reject))
	// Pretend that clone3 does not exist, because the filter cannot read its flags. C libraries then fall back on clone.
	f.On(unix.SYS_CLONE3, Result(hide))
	f.AllowOnly(unix.SYS_TGKILL, pid)
}

// Install applies the filter to all threads, with a verdict for the calls that no rule names. It requires no_new_privs,
// which privilege.Start sets.
func (f Filter) Install(otherwise uint32) error {
	if !IsSupported() {
		return fmt.Errorf("lbd has no seccomp filter for %s", runtime.GOARCH)
	}
	f = append(f, Result(otherwise))
	program := unix.SockFprog{Len: uint16(len(f)), Filter: &f[0]}
	// Before version 5.16, Linux turns off speculative store bypass for a process with a filter, which slows down the
	// whole process. SPEC_ALLOW prevents that.
	const flags = unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	switch {
	case errno != 0:
		return fmt.Errorf("seccomp: %w", errno)
	case thread != 0:
		return fmt.Errorf("seccomp: thread %d has another filter", thread)
	}
	return nil
}

// ByArgument returns instructions that compare the argument at offset with values. The verdict is `listed` if the
// argument equals one of the values, and `other` if not.
func ByArgument(offset uint32, values []uint32, listed, other uint32) Filter {
	f := Filter{Load(offset)}
	for i, v := range values {
		f = append(f, jump(unix.BPF_JEQ, v, len(values)-i, 0))
	}
	return append(f, Result(other), Result(listed))
}

// Load returns an instruction that loads the value at an offset, such as Arg0.
func Load(offset uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}
}

// Result returns an instruction that ends the program with a verdict.
func Result(verdict uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: verdict}
}

// jump returns an instruction that skips ifTrue instructions if the test succeeds, and ifFalse otherwise.
func jump(test uint16, value uint32, ifTrue, ifFalse int) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | test | unix.BPF_K, K: value, Jt: uint8(ifTrue), Jf: uint8(ifFalse)}
}

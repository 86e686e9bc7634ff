//go:build !amd64 && !arm64

package worker

// auditArch is 0 on architectures without a seccomp filter.
const auditArch = 0

var permittedCalls, permittedArchCalls, writeCalls []uint32

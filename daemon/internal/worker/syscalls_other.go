//go:build !amd64 && !arm64

package worker

// These architectures have no seccomp filter.
var permittedCalls, permittedArchCalls, writeCalls []uint32

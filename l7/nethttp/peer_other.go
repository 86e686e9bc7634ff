//go:build !linux

package nethttp

import "net"

// isFromThisProcess always returns false. It exists only so that the package compiles, as the proxy runs only on Linux.
func isFromThisProcess(*net.UnixConn) bool { return false }

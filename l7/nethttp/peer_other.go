//go:build !linux

package nethttp

import "net"

// isFromThisProcess trusts no connection, because the proxy runs only on Linux.
func isFromThisProcess(*net.UnixConn) bool { return false }
